//! The `muster` binary for the tests.

use std::process::ExitCode;

fn main() -> ExitCode {
    muster::main(None)
}
