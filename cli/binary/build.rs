//! Sets `MUSTER_COMMIT` for `muster version`, unless the environment has set it. Sources without
//! a Git repository have no commit.
//!
//! Also packs the relocations of the binary where the toolchain supports it.

use std::{env, fs, path::Path, process::Command};

const REPOSITORY: &str = "../..";

/// Stores relocations as a bitmap instead of 24 bytes each. Every process reads all of them when it starts, and
/// each container has such a process.
const PACK_RELOCATIONS: &str = "-Wl,-z,pack-relative-relocs";

fn git(args: &[&str]) -> Option<String> {
    let output = Command::new("git")
        .args(["-C", REPOSITORY])
        .args(args)
        .output()
        .ok()?;
    let line = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| line.trim().to_owned())
}

/// Links a program with packed relocations, and returns whether it runs. A new linker accepts the option
/// even if the C library, such as glibc before 2.36, cannot apply them. Returns `None` if it cannot be tried.
fn try_packed_relocations() -> Option<bool> {
    if env::var_os("HOST")? != env::var_os("TARGET")? {
        return None;
    }
    let program = Path::new(&env::var_os("OUT_DIR")?).join("probe");
    let source = program.with_extension("rs");
    fs::write(&source, r#"fn main() { print!("relocated") }"#).ok()?;
    let flags = env::var("CARGO_ENCODED_RUSTFLAGS").unwrap_or_default();
    let linker = env::var("RUSTC_LINKER").map(|linker| format!("-Clinker={linker}"));
    let linked = Command::new(env::var_os("RUSTC")?)
        .args(flags.split_terminator('\x1f'))
        .args(linker.ok())
        .arg(format!("-Clink-arg={PACK_RELOCATIONS}"))
        .arg("-o")
        .args([&program, &source])
        .output()
        .ok()?;
    Some(linked.status.success() && Command::new(program).output().ok()?.stdout == b"relocated")
}

fn main() {
    if try_packed_relocations() == Some(true) {
        println!("cargo::rustc-link-arg-bins={PACK_RELOCATIONS}");
    }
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
