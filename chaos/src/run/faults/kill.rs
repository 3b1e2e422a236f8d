//! SIGKILL for a process. The host restarts the daemon, and Muster must restart or replace the others.

use anyhow::Result;

use super::{Fault, Strike, Undo, Victim, undo};
use crate::lab::ProcessKind;

pub(super) const fn fault(name: &'static str, kind: ProcessKind) -> Fault {
    Fault {
        name,
        victim: Victim::With(kind),
        restarts: true,
        inject,
    }
}

fn inject<'a>(strike: &'a Strike<'a>) -> Result<Option<Undo<'a>>> {
    if strike.signal("KILL")?.is_none() {
        return Ok(None);
    }
    undo(|| strike.host.wait_ready())
}
