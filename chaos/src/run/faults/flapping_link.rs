//! A host's link goes down and up, again and again.

use std::time::Duration;

use anyhow::Result;

use super::{Fault, Strike, Undo, Victim, undo};

pub(in crate::run) const FAULT: Fault = Fault {
    name: "flapping-link",
    victim: Victim::Any,
    restarts: false,
    inject,
};

fn inject<'a>(strike: &'a Strike<'a>) -> Result<Option<Undo<'a>>> {
    let hosts = strike.run.lab.hosts.clone();
    let host = strike.host.index;
    let period = Duration::from_millis(300 + strike.choice as u64 % 1_200);
    undo(super::repeat(period, move || hosts.cut_for(host, period)))
}
