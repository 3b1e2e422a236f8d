//! Packets between a host and some or all others are lost in one direction.

use anyhow::Result;

use super::{Fault, Strike, Undo, Victim};
use crate::lab::HOSTS;

pub(in crate::run) const FAULT: Fault = Fault {
    name: "one-way-partition",
    victim: Victim::Any,
    restarts: false,
    inject,
};

fn inject<'a>(strike: &'a Strike<'a>) -> Result<Option<Undo<'a>>> {
    let others = strike.others(1 + strike.choice / 2 % (HOSTS - 1));
    let (hook, field) = [("prerouting", "saddr"), ("postrouting", "daddr")][strike.choice % 2];
    strike.drop_packets(&[(hook, format!("ip {field} {others}"))])
}
