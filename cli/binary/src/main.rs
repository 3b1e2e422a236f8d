//! The binary `muster`. It is a package of its own because it names the commit: a new commit
//! rebuilds only this file.

use std::process::ExitCode;

fn main() -> ExitCode {
    muster::main(option_env!("MUSTER_COMMIT"))
}
