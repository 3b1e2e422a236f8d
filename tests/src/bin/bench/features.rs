//! Each feature once through each interface, on three hosts. `tests/browser/features.py` takes the figures.

use muster_lab::docker::DockerEngine;
use muster_tests::{
    daemon::Engine,
    laptop::{Laptop, NODES, PYTHON},
};

const INTERFACES: [&str; 6] = ["host", "ssh", "tls", "api", "dashboard", "compose"];

#[derive(Debug, clap::Args)]
pub(crate) struct FeaturesOptions {
    /// The interfaces to time (default: all). `api` is Docker's API, and `compose` is Docker Engine without Muster
    #[arg(value_parser = INTERFACES)]
    interfaces: Vec<String>,
    /// Number of services of the small project
    #[arg(long, default_value_t = 2, value_parser = crate::bounded(2, 20))]
    services: u64,
}

pub(crate) fn run(binary: &str, options: &FeaturesOptions) -> anyhow::Result<()> {
    let interfaces = if options.interfaces.is_empty() {
        INTERFACES.join(" ")
    } else {
        options.interfaces.join(" ")
    };
    let laptop = Laptop::new(binary, &Engine::Embedded, 1);
    laptop.load_busybox(&["app:1"]);
    let script = format!(
        "exec {PYTHON} -uB '{}/browser/features.py' {} {interfaces}",
        env!("CARGO_MANIFEST_DIR"),
        options.services
    );
    let peer = interfaces
        .contains("compose")
        .then(|| DockerEngine::start(&laptop.hosts, NODES));
    let script = match &peer {
        Some(engine) => format!("export PEER='{}'; {script}", engine.socket().display()),
        None => script,
    };
    let mut python = laptop.spawn(NODES, &script);
    let status = python.0.wait()?;
    anyhow::ensure!(status.success(), "not every feature was timed; see above");
    Ok(())
}
