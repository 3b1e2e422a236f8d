//! Compiles the demo app into one static executable that the binary carries: an image made of it holds
//! nothing else, so the demo needs no registry and no network. The app is compressed, because it is
//! mostly the C library.

use std::{env, fs, io::Read, path::Path, process::Command};

use flate2::{Compression, bufread::DeflateEncoder};

const SOURCE: &str = "../../deploy/demo-app/src/main.rs";
/// The best ratio of size to time. Higher levels gain one percent.
const COMPRESSION: Compression = Compression::new(6);

fn main() {
    println!("cargo::rerun-if-changed={SOURCE}");
    let variable = |name: &str| {
        env::var(name).unwrap_or_else(|_| panic!("cargo sets {name} for build scripts"))
    };
    let output = Path::new(&variable("OUT_DIR")).join("demo-app");
    // Set in a build for another architecture.
    let linker = env::var("RUSTC_LINKER").map(|linker| format!("-Clinker={linker}"));
    let status = Command::new(variable("RUSTC"))
        .args(linker.ok())
        .args([
            "--edition",
            "2024",
            "--crate-name",
            "demo_app",
            "--crate-type",
            "bin",
        ])
        .args([
            "-C",
            "opt-level=2",
            "-C",
            "panic=abort",
            "-C",
            "strip=symbols",
            "-C",
            "target-feature=+crt-static",
        ])
        .arg("--target")
        .arg(variable("TARGET"))
        .arg("-o")
        .arg(&output)
        .arg(SOURCE)
        .status();
    match status {
        Ok(status) if status.success() => {
            let program = fs::read(&output).expect("rustc has written the executable");
            let mut compressed = Vec::new();
            DeflateEncoder::new(program.as_slice(), COMPRESSION)
                .read_to_end(&mut compressed)
                .expect("compression in memory does not fail");
            fs::write(output.with_extension("deflate"), compressed)
                .expect("the directory takes another file");
        }
        Ok(status) => panic!(
            "rustc could not link {SOURCE} statically ({status}); on Debian the static C library is in libc6-dev, on \
             Fedora in glibc-static"
        ),
        Err(error) => panic!("cannot run rustc for {SOURCE}: {error}"),
    }
}
