//! The registry is unreachable while services get a new image.

use anyhow::Result;

use super::{Fault, Strike, Undo, Victim, undo};
use crate::lab::HOSTS;

pub(in crate::run) const FAULT: Fault = Fault {
    name: "registry-away",
    victim: Victim::Registry,
    restarts: false,
    inject,
};

fn inject<'a>(strike: &'a Strike<'a>) -> Result<Option<Undo<'a>>> {
    let hosts = &strike.run.lab.hosts;
    hosts.cut(HOSTS);
    undo(|| {
        hosts.heal(HOSTS);
        Ok(())
    })
}
