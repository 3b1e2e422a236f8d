//! The binary under test.

use std::{env, sync::LazyLock};

/// Returns the absolute path in `MUSTER_TEST_BINARY`, or else the binary that was built with the tests.
#[must_use]
pub fn binary() -> &'static str {
    static PATH: LazyLock<String> = LazyLock::new(|| {
        env::var("MUSTER_TEST_BINARY").unwrap_or_else(|_| {
            let executable = env::current_exe().expect("a process has an executable");
            // Cargo puts tests into `deps`, below the binaries.
            let dir = executable
                .ancestors()
                .skip(1)
                .find(|dir| !dir.ends_with("deps"));
            format!("{}/muster-under-test", dir.expect("a directory").display())
        })
    });
    &PATH
}
