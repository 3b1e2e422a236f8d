//! The threads that use and observe the cluster during a whole run.

pub(super) mod database;
mod observer;
mod register;
pub(super) mod requests;
pub(super) mod witness;

use std::{
    sync::atomic::Ordering,
    thread::{self, Scope},
    time::Duration,
};

use anyhow::Result;

use super::Run;
use crate::lab::{HOSTS, MANAGERS};

pub(super) fn start<'scope>(run: &'scope Run, scope: &'scope Scope<'scope, '_>) -> Result<()> {
    let every = |interval_ms: u64, mut step: Box<dyn FnMut() + Send + 'scope>| {
        scope.spawn(move || {
            while !run.stopped.load(Ordering::Relaxed) {
                step();
                // The jitter keeps the clients from sending at the same moments.
                thread::sleep(Duration::from_millis(rand::random_range(
                    interval_ms / 2..interval_ms * 3 / 2,
                )));
            }
        });
    };
    for host in 0..HOSTS {
        for entry in requests::Entry::ALL {
            every(1_000, Box::new(requests::client(run, entry, host)?));
        }
    }
    for manager in 0..MANAGERS {
        every(1_000, Box::new(register::client(run, manager)));
    }
    every(100, Box::new(database::client(run)));
    every(50, Box::new(witness::server(run)?));
    every(200, Box::new(|| observer::tasks(run)));
    every(2_000, Box::new(|| observer::leader(run)));
    every(10_000, Box::new(|| observer::usage(run)));
    Ok(())
}
