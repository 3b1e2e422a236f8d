//! Docker Engine stops, and so do its containers.

use anyhow::Result;

use super::{Fault, Strike, Undo, Victim, undo};
use crate::lab::ProcessKind;

pub(in crate::run) const FAULT: Fault = Fault {
    name: "stopped-docker",
    victim: Victim::With(ProcessKind::DockerEngine),
    restarts: true,
    inject,
};

fn inject<'a>(strike: &'a Strike<'a>) -> Result<Option<Undo<'a>>> {
    strike.host.stop(ProcessKind::DockerEngine)?;
    undo(|| strike.host.start())
}
