//! Each feature once through each interface, on three hosts. `tests/browser/features.py` takes the figures.

use muster_tests::{
    daemon::Engine,
    laptop::{Laptop, NODES, PYTHON},
};

pub(crate) fn run(binary: &str, interfaces: &[String]) -> anyhow::Result<()> {
    let laptop = Laptop::new(binary, &Engine::Embedded, 1);
    laptop.load_busybox(&["app:1"]);
    let script = format!(
        "exec {PYTHON} -uB '{}/browser/features.py' {}",
        env!("CARGO_MANIFEST_DIR"),
        interfaces.join(" ")
    );
    let mut python = laptop.spawn(NODES, &script);
    let status = python.0.wait()?;
    anyhow::ensure!(status.success(), "not every feature was timed; see above");
    Ok(())
}
