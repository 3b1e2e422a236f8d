//! A host exchanges no packet with the other hosts. Clients still reach it.

use anyhow::Result;

use super::{Fault, Strike, Undo, Victim};
use crate::lab::HOSTS;

pub(in crate::run) const FAULT: Fault = Fault {
    name: "partition",
    victim: Victim::Any,
    restarts: false,
    inject,
};

fn inject<'a>(strike: &'a Strike<'a>) -> Result<Option<Undo<'a>>> {
    let others = strike.others(HOSTS - 1);
    strike.drop_packets(&[
        ("prerouting", format!("ip saddr {others}")),
        ("postrouting", format!("ip daddr {others}")),
    ])
}
