//! A host's wall clock jumps by seconds or hours in either direction, and is corrected.

use anyhow::Result;

use super::{Fault, Strike, Undo, Victim, undo};

pub(in crate::run) const FAULT: Fault = Fault {
    name: "clock-jump",
    victim: Victim::Any,
    restarts: true,
    inject,
};

fn inject<'a>(strike: &'a Strike<'a>) -> Result<Option<Undo<'a>>> {
    strike
        .host
        .set_clock([40, -40, 4 * 3_600, -4 * 3_600][strike.choice % 4])?;
    undo(|| strike.host.set_clock(0))
}
