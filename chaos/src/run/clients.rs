//! The clients that use and observe the cluster during a whole run.

pub(super) mod database;
mod observer;
mod register;
pub(super) mod requests;
pub(super) mod witness;

use anyhow::Result;

use super::{Run, driver::Client};
use crate::lab::{HOSTS, MANAGERS};

pub(super) fn all(run: &Run) -> Result<Vec<Client<'_>>> {
    let mut clients: Vec<Client<'_>> = Vec::new();
    for host in 0..HOSTS {
        for entry in requests::Entry::ALL {
            clients.push((1_000, Box::new(requests::client(run, entry, host)?)));
        }
    }
    for manager in 0..MANAGERS {
        clients.push((1_000, Box::new(register::client(run, manager))));
    }
    clients.push((100, Box::new(database::client(run))));
    clients.push((50, Box::new(witness::server(run)?)));
    clients.push((200, Box::new(|| observer::tasks(run))));
    clients.push((2_000, Box::new(|| observer::leader(run))));
    clients.push((2_000, Box::new(|| observer::status(run))));
    clients.push((10_000, Box::new(|| observer::usage(run))));
    Ok(clients)
}
