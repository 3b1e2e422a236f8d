//! Addresses of this node's managers, as far as the node knows them. They have two sources: the
//! list that managers last sent to the agent, which stores it on disk, and the list that came with
//! the certificate, which may be months old.
//!
//! The value follows the agent, so its holder always reads the latest list.

use std::path::Path;

use tokio::sync::watch;

use crate::identity::record::Record;

#[derive(Clone, Debug)]
pub(crate) struct ManagerAddresses {
    /// `host:port` each, like `granted`. Empty until a manager has sent the list.
    received: watch::Receiver<Vec<String>>,
    granted: Vec<String>,
}

impl ManagerAddresses {
    pub(crate) fn of(agent: &muster_agent::Handle, record: &Record) -> Self {
        Self {
            received: agent.managers(),
            granted: record.managers.clone(),
        }
    }

    /// Reads the list from the agent's directory, for a node whose agent does not run. Blocking.
    pub(crate) fn remembered(agent: &Path, record: &Record) -> Self {
        let (_, received) = watch::channel(muster_agent::known_managers(agent));
        Self {
            received,
            granted: record.managers.clone(),
        }
    }

    /// Returns the addresses to show to users. Former addresses of managers are of no use to them.
    pub(crate) fn latest(&self) -> Vec<String> {
        let received = self.received.borrow().clone();
        if received.is_empty() {
            self.granted.clone()
        } else {
            received
        }
    }

    /// Returns all addresses to try one after another, the most likely one first.
    pub(crate) fn all(&self) -> Vec<String> {
        let mut all = self.received.borrow().clone();
        for address in &self.granted {
            if !all.contains(address) {
                all.push(address.clone());
            }
        }
        all
    }
}

#[cfg(test)]
impl ManagerAddresses {
    pub(crate) fn new(received: watch::Receiver<Vec<String>>, granted: &[&str]) -> Self {
        Self {
            received,
            granted: granted
                .iter()
                .map(|address| (*address).to_owned())
                .collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_latest_list_of_managers_comes_first() {
        let (sender, received) = watch::channel(Vec::new());
        let managers = ManagerAddresses::new(received, &["a", "b"]);
        assert_eq!(
            (managers.latest(), managers.all()),
            (strings(&["a", "b"]), strings(&["a", "b"]))
        );
        sender.send_replace(strings(&["c", "b"]));
        assert_eq!(
            (managers.latest(), managers.all()),
            (strings(&["c", "b"]), strings(&["c", "b", "a"]))
        );
    }

    fn strings(addresses: &[&str]) -> Vec<String> {
        addresses
            .iter()
            .map(|address| (*address).to_owned())
            .collect()
    }
}
