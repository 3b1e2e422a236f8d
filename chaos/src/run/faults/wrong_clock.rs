//! A host's wall clock is wrong by months, in half of the cases through a restart of its daemon, and is corrected.

use std::{thread, time::Duration};

use anyhow::Result;

use super::{Fault, Strike, Undo, Victim, undo};
use crate::lab::ProcessKind;

pub(in crate::run) const FAULT: Fault = Fault {
    name: "wrong-clock",
    victim: Victim::Any,
    restarts: true,
    inject,
};

/// A certificate is due for renewal at the first offset, has expired at the second, and is not valid yet at the third.
const OFFSET_DAYS: [i64; 3] = [70, 365, -70];
/// Time in which the host can store values of the wrong clock. The duration of the fault comes on top.
const LASTS_MIN: Duration = Duration::from_secs(8);

fn inject<'a>(strike: &'a Strike<'a>) -> Result<Option<Undo<'a>>> {
    let host = strike.host;
    let days = OFFSET_DAYS[strike.choice % OFFSET_DAYS.len()];
    let restarts = (strike.choice / OFFSET_DAYS.len()).is_multiple_of(2);
    host.set_clock(days * 86_400)?;
    if restarts {
        host.stop(ProcessKind::Daemon)?;
        host.start()?;
    }
    thread::sleep(LASTS_MIN);
    undo(|| host.set_clock(0))
}
