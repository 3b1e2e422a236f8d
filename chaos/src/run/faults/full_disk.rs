//! A host's disk has no free block.

use anyhow::Result;

use super::{Fault, Strike, Undo, Victim, undo};

pub(in crate::run) const FAULT: Fault = Fault {
    name: "full-disk",
    victim: Victim::Any,
    restarts: true,
    inject,
};

fn inject<'a>(strike: &'a Strike<'a>) -> Result<Option<Undo<'a>>> {
    strike
        .host
        .sh("cd /var/lib; ! fallocate -l 5G filler; ! cat /dev/zero >>filler")?;
    undo(|| {
        strike
            .host
            .sh("rm /var/lib/filler; sync -f /var/lib")
            .map(drop)
    })
}
