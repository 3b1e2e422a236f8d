//! A reload of a host's firewall removes all nftables rules. Muster must restore its own.

use anyhow::Result;

use super::{Fault, Strike, Undo, Victim, undo};
use crate::lab::ProcessKind;

pub(in crate::run) const FAULT: Fault = Fault {
    name: "flushed-rules",
    victim: Victim::Any,
    restarts: false,
    inject,
};

fn inject<'a>(strike: &'a Strike<'a>) -> Result<Option<Undo<'a>>> {
    strike.host.sh("nft flush ruleset")?;
    // Docker Engine restores its rules only when it starts.
    undo(|| {
        strike.host.stop(ProcessKind::DockerEngine)?;
        strike.host.start()
    })
}
