//! A host's wall clock jumps by seconds or hours in either direction, and is corrected.

use std::{fs::File, io::Write};

use anyhow::Result;

use super::{Fault, Strike, Undo, Victim, undo};

pub(in crate::run) const FAULT: Fault = Fault {
    name: "clock-jump",
    victim: Victim::Any,
    restarts: true,
    inject,
};

fn inject<'a>(strike: &'a Strike<'a>) -> Result<Option<Undo<'a>>> {
    set(strike, [40, -40, 4 * 3_600, -4 * 3_600][strike.choice % 4])?;
    undo(|| set(strike, 0))
}

fn set(strike: &Strike<'_>, seconds: i64) -> Result<()> {
    // Processes have mapped the file, so it must not be truncated.
    let mut file = File::options()
        .write(true)
        .open(strike.host.path("/run/clock-offset"))?;
    Ok(file.write_all(&seconds.to_ne_bytes())?)
}
