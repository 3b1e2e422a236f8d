//! A process hangs, and later continues.

use anyhow::Result;

use super::{Fault, Strike, Undo, Victim, undo};
use crate::lab::ProcessKind;

pub(super) const fn fault(name: &'static str, kind: ProcessKind) -> Fault {
    Fault {
        name,
        victim: Victim::With(kind),
        restarts: false,
        inject,
    }
}

fn inject<'a>(strike: &'a Strike<'a>) -> Result<Option<Undo<'a>>> {
    let Some(paused) = strike.signal("STOP")? else {
        return Ok(None);
    };
    undo(move || strike.host.signal("CONT", &paused).map(drop))
}
