//! Controls the randomness that no trait reaches. Tokio draws the branch at which a `select!`
//! begins and the order in which the watchers of a channel wake. It seeds these draws from the
//! process's hash maps, which query the kernel. Tokio's own way to set a seed is not part of its
//! stable interface. This binary therefore stands in for the kernel: the function below replaces
//! that of the C library.
//!
//! Tokio also mixes in a number that counts the runtimes of the process. Each process therefore has
//! only one run and one runtime.

use std::sync::atomic::{AtomicU64, Ordering};

static DRAWN: AtomicU64 = AtomicU64::new(0);

/// Makes all later random draws of the process follow from the seed alone.
pub fn begin(seed: u64) {
    DRAWN.store(seed, Ordering::SeqCst);
}

/// Fills the whole buffer and never fails.
// The linker must find this function by its C name, and Rust has no safe way to declare that.
#[allow(unsafe_code)]
#[unsafe(no_mangle)]
extern "C" fn getrandom(buffer: *mut u8, bytes: usize, _flags: u32) -> isize {
    for place in 0..bytes {
        let drawn = DRAWN.fetch_add(0x9e37_79b9_7f4a_7c15, Ordering::SeqCst);
        // SAFETY: the caller of getrandom(2) provides a buffer of this many bytes.
        unsafe {
            buffer
                .add(place)
                .write((drawn >> 56) as u8 ^ (drawn >> 24) as u8)
        };
    }
    isize::try_from(bytes).unwrap_or(isize::MAX)
}
