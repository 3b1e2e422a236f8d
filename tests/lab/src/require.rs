//! Skips a test that this machine cannot run. Rust's test harness counts it as passed, so each skip is printed, and
//! so is their total.

use std::{
    env,
    fmt::Display,
    fs::{self, File},
    io::{self, Write},
    process::Command,
    sync::{
        LazyLock,
        atomic::{AtomicUsize, Ordering},
    },
    thread,
};

use nix::unistd::{AccessFlags, access, geteuid};

/// Names a file to which skips are appended, for the summary of a whole run.
pub(crate) const SKIP_LOG: &str = "MUSTER_TEST_SKIP_LOG";

static SKIPS: AtomicUsize = AtomicUsize::new(0);

/// Evaluates to the value of a `Result`. If it is an error, which names what is missing, the test returns.
#[macro_export]
macro_rules! require {
    ($check:expr) => {
        match $check {
            Ok(value) => value,
            Err(why) => return $crate::require::skip(&why),
        }
    };
}

/// Reports that the current test cannot run.
pub fn skip(why: &dyn Display) {
    if crate::sandbox::record_skip(why) {
        return;
    }
    let thread = thread::current();
    let line = format!("SKIPPED {}: {why}\n", thread.name().unwrap_or("a test"));
    print_uncaptured(&line);
    if let Some(path) = env::var_os(SKIP_LOG) {
        let log = File::options().create(true).append(true).open(path);
        log.and_then(|mut log| log.write_all(line.as_bytes()))
            .expect("the log of skips is writable");
    }
    if SKIPS.fetch_add(1, Ordering::Relaxed) == 0 {
        #[expect(unsafe_code, reason = "the test harness has no hook for its end")]
        // SAFETY: The handler uses only statics, and does not exit the process.
        unsafe {
            nix::libc::atexit(print_total);
        }
    }
}

extern "C" fn print_total() {
    let skips = SKIPS.load(Ordering::Relaxed);
    print_uncaptured(&format!(
        "note: {skips} of the passed tests did not run; see SKIPPED above\n\n"
    ));
}

/// The test harness captures `eprintln!`, and shows it only for tests that fail.
fn print_uncaptured(text: &str) {
    let _ = io::stderr().write_all(text.as_bytes());
}

/// Checks that the command can be run, and succeeds.
pub fn command(words: &[&str]) -> Result<(), String> {
    match Command::new(words[0]).args(&words[1..]).output() {
        Ok(output) if output.status.success() => Ok(()),
        Ok(_) => Err(format!("`{}` fails", words.join(" "))),
        Err(_) => Err(format!("it needs `{}`", words[0])),
    }
}

/// Checks that this process can create the namespaces and cgroups of a sandbox. Root in an ordinary container cannot.
pub fn root() -> Result<(), String> {
    static RESULT: LazyLock<Result<(), String>> = LazyLock::new(|| {
        if !geteuid().is_root() {
            return Err("it needs root".to_owned());
        }
        command(&["ip", "-V"])?;
        command(&[
            "unshare", "--net", "--mount", "ip", "link", "set", "lo", "up",
        ])
        .map_err(|_| "it needs the right to create namespaces")?;
        if !has_cgroups() {
            return Err("it needs the right to create cgroups with limits".to_owned());
        }
        for path in [env::current_exe().unwrap_or_default(), env::temp_dir()] {
            if let Some(own) = ["/run", "/dev/shm"]
                .iter()
                .find(|own| path.starts_with(own))
            {
                return Err(format!("it needs the build and TMPDIR outside of {own}"));
            }
        }
        Ok(())
    });
    RESULT.clone()
}

fn has_cgroups() -> bool {
    let is_writable = |path: &str| access(path, AccessFlags::W_OK).is_ok();
    match fs::read_to_string("/sys/fs/cgroup/cgroup.subtree_control") {
        Ok(controllers) => controllers.contains("memory") && is_writable("/sys/fs/cgroup"),
        Err(_version_1) => is_writable("/sys/fs/cgroup/memory"),
    }
}

/// Checks that `/bin/busybox` runs in a container without libraries. Many machines have one that does not.
pub fn static_busybox() -> Result<(), String> {
    let is_static =
        command(&["/bin/busybox", "true"]).is_ok() && command(&["ldd", "/bin/busybox"]).is_err();
    is_static
        .then_some(())
        .ok_or_else(|| "it needs the package busybox-static".to_owned())
}
