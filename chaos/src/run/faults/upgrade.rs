//! The upgrade from the released binary, one host at a time while clients work. It has no undo, so it is the
//! first fault of a run.

use std::path::Path;

use anyhow::{Result, ensure};

use crate::{
    lab::{HOSTS, ProcessKind, until},
    run::{Run, checks::convergence, record::SpanKind},
};

pub(in crate::run) const NAME: &str = "upgrade";

/// Extends the lease, so a node whose restart is slow keeps its tasks.
pub(in crate::run) fn prepare(run: &Run) -> Result<()> {
    run.lab.machines[0]
        .sh("muster cluster update --lease 12s")
        .map(drop)
}

pub(in crate::run) fn upgrade(run: &Run, binary: &Path) -> Result<()> {
    for host in run.lab.machines.iter().rev() {
        let began = run.recorder.now();
        run.recorder.print(&format!("fault: {NAME} {}", host.name));
        host.install(host.software(), binary)?;
        host.stop(ProcessKind::Daemon)?;
        host.start()?;
        until(250, || {
            let nodes = run.lab.machines[0].sh("muster node ls")?;
            ensure!(
                nodes.matches("Ready").count() == HOSTS && !nodes.contains("Unreachable"),
                "{nodes}"
            );
            Ok(())
        })?;
        run.recorder
            .span(SpanKind::Fault, NAME, Some(host.index), began);
    }
    run.lab.machines[0].sh("muster cluster update --lease 3s")?;
    until(250, || convergence::reality(run))
}
