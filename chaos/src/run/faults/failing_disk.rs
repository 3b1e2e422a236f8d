//! A host's disk fails with I/O errors while its processes keep running. A power cycle repairs it.

use anyhow::Result;

use super::{Fault, Strike, Undo, Victim, undo};

pub(in crate::run) const FAULT: Fault = Fault {
    name: "failing-disk",
    victim: Victim::Any,
    restarts: true,
    inject,
};

fn inject<'a>(strike: &'a Strike<'a>) -> Result<Option<Undo<'a>>> {
    strike.host.fail_disk()?;
    undo(|| {
        strike.host.power_off()?;
        strike.host.power_on()
    })
}
