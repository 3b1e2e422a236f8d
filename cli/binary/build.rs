//! Sets `MUSTER_COMMIT` for `muster version`, unless the environment has set it. Sources without
//! a Git repository have no commit.

use std::{env, path::Path, process::Command};

const REPOSITORY: &str = "../..";

fn git(args: &[&str]) -> Option<String> {
    let output = Command::new("git")
        .args(["-C", REPOSITORY])
        .args(args)
        .output()
        .ok()?;
    let line = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| line.trim().to_owned())
}

fn main() {
    println!("cargo::rerun-if-env-changed=MUSTER_COMMIT");
    // Git would otherwise report the commit of a repository that contains the unpacked sources.
    if env::var_os("MUSTER_COMMIT").is_some() || !Path::new(REPOSITORY).join(".git").exists() {
        return;
    }
    // Cargo runs this script at every build if a watched path is missing.
    for name in ["HEAD", "refs/heads", "reftable"] {
        let path = git(&["rev-parse", "--git-path", name]);
        let path = path.map(|path| Path::new(REPOSITORY).join(path));
        if let Some(path) = path.filter(|path| path.exists()) {
            println!("cargo::rerun-if-changed={}", path.display());
        }
    }
    if let Some(commit) = git(&["rev-parse", "--short=12", "HEAD"]) {
        println!("cargo::rustc-env=MUSTER_COMMIT={commit}");
    }
}
