//! Finds or builds the binary under test.

use std::{
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::ensure;

/// Returns the absolute path of the chosen binary, or of `muster` beside this program. Under `cargo run`, builds
/// that first with the same profile, so a run never tests stale code.
pub(crate) fn binary(chosen: Option<&Path>) -> anyhow::Result<PathBuf> {
    let beside = std::env::current_exe()?.with_file_name("muster");
    if chosen.is_none() && std::env::var_os("CARGO").is_some() {
        let dir = beside.parent().and_then(Path::file_name);
        let profile = dir.filter(|dir| *dir != "debug").unwrap_or("dev".as_ref());
        let built = cargo()
            .args(["build", "-p", "muster", "--profile"])
            .arg(profile)
            .status()?;
        ensure!(built.success(), "cannot build muster");
    }
    let binary = chosen.unwrap_or(&beside);
    ensure!(
        binary.is_file(),
        "there is no {}; build it with `cargo build`, or name it with --muster",
        binary.display()
    );
    Ok(binary.canonicalize()?)
}

/// Returns Cargo without the variables of `cargo run`. Build scripts watch some of them, and would run again.
pub(crate) fn cargo() -> Command {
    let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or("cargo".into()));
    for (name, _) in std::env::vars_os() {
        if ["CARGO_PKG_", "CARGO_MANIFEST_"]
            .iter()
            .any(|prefix| name.to_string_lossy().starts_with(prefix))
        {
            cargo.env_remove(name);
        }
    }
    cargo
}
