//! A host loses 10 to 40 % of the packets that it receives.

use anyhow::Result;

use super::{Fault, Strike, Undo, Victim};

pub(in crate::run) const FAULT: Fault = Fault {
    name: "packet-loss",
    victim: Victim::Any,
    restarts: false,
    inject,
};

fn inject<'a>(strike: &'a Strike<'a>) -> Result<Option<Undo<'a>>> {
    let percent = 10 + strike.choice % 31;
    strike.drop_packets(&[(
        "prerouting",
        format!("iifname eth0 numgen random mod 100 < {percent}"),
    )])
}
