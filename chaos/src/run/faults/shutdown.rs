//! A host shuts down in order, and boots again.

use anyhow::Result;

use super::{Fault, Strike, Undo, Victim, undo};

pub(in crate::run) const FAULT: Fault = Fault {
    name: "shutdown",
    victim: Victim::Any,
    restarts: true,
    inject,
};

fn inject<'a>(strike: &'a Strike<'a>) -> Result<Option<Undo<'a>>> {
    strike.host.shut_down()?;
    undo(|| strike.host.power_on())
}
