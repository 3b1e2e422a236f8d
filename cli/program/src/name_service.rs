//! Keeps a static binary from loading the host's NSS modules.
//!
//! A static glibc follows `/etc/nsswitch.conf` and loads modules such as `libnss_systemd.so`. They
//! are built for the host's glibc, and crash beside another one. The sources `files` and `dns` are
//! part of glibc 2.34 and newer.

#[cfg(target_env = "gnu")]
#[allow(unsafe_code)]
pub(crate) fn use_built_in_sources() {
    use std::ffi::{c_char, c_int};

    unsafe extern "C" {
        fn __nss_configure_lookup(database: *const c_char, sources: *const c_char) -> c_int;
    }

    if !cfg!(target_feature = "crt-static") {
        return;
    }
    for (database, sources) in [
        (c"hosts", c"files dns"),
        (c"services", c"files"),
        (c"passwd", c"files"),
        (c"group", c"files"),
    ] {
        // SAFETY: both strings are terminated and static, and no other thread runs yet. The call
        // fails only for an unknown database.
        unsafe { __nss_configure_lookup(database.as_ptr(), sources.as_ptr()) };
    }
}

/// Other C libraries have no modules.
#[cfg(not(target_env = "gnu"))]
pub(crate) fn use_built_in_sources() {}
