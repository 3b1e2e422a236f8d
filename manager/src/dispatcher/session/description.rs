//! The agent's description of its node, on its way to the log.

use futures_util::FutureExt;
use muster_core::command::Command;
use muster_proto::v1;
use muster_types::{
    network::{Networking, Subnet},
    node::NodeDescription,
};
use prost::Message as _;
use tonic::Status;

use super::{CommittedMessage, Session};
use crate::status;

/// Maximum size of a node's description, which goes into the log. A valid description is smaller.
const DESCRIPTION_BYTES_MAX: usize = 64 << 10;

impl Session {
    /// Takes a description that the agent has sent, if it has sent one.
    pub(super) fn describe(
        &mut self,
        description: Option<v1::NodeDescription>,
    ) -> Result<(), Status> {
        let Some(description) = description else {
            if let Some(unwritten) = self.unwritten.take() {
                self.propose_description(unwritten);
            }
            return Ok(());
        };
        if description.encoded_len() > DESCRIPTION_BYTES_MAX {
            return Err(Status::invalid_argument(format!(
                "the node's description takes more than {}KiB; remove labels from its engine",
                DESCRIPTION_BYTES_MAX >> 10
            )));
        }
        let mut description =
            NodeDescription::try_from(description).map_err(|error| status::malformed(&error))?;
        add_address(&mut description.networking, &self.address);
        self.seated.set_networking(description.networking.clone());
        self.propose_description(description);
        Ok(())
    }

    /// Proposes a description that differs from the known one. A heartbeat that contains nothing
    /// new costs no log entry.
    fn propose_description(&mut self, description: NodeDescription) {
        self.unwritten = None;
        if self.described.as_ref() == Some(&description) {
            return;
        }
        self.described = Some(description.clone());
        let replica = self.replica.clone();
        let id = self.node;
        let address = self.address.clone();
        self.unsettled.push_back(
            async move {
                let command = Command::DescribeNode {
                    id,
                    description: Box::new(description),
                    address,
                };
                replica
                    .propose(command)
                    .await
                    .map(CommittedMessage::Description)
            }
            .boxed(),
        );
    }
}

/// Adds the address at which other nodes reach this one, unless the host has it itself. A network that
/// contains it would cut them off.
fn add_address(networking: &mut Networking, address: &str) {
    let host = address.rsplit_once(':').map(|(host, _)| host.parse());
    let Some(Ok(host)) = host else { return };
    let is_known = networking.subnets.iter().any(|used| used.contains(host));
    if !is_known && !networking.is_default() {
        networking.subnets.truncate(Networking::SUBNETS_MAX - 1);
        networking.subnets.push(Subnet::around(host, 32));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn networks_avoid_the_address_of_a_node_behind_a_router() {
        let used = |subnets: &[&str], address: &str| {
            let mut networking = Networking {
                unavailable: None,
                subnets: subnets
                    .iter()
                    .map(|used| used.parse().expect(used))
                    .collect(),
            };
            add_address(&mut networking, address);
            let subnets = networking.subnets.iter().map(ToString::to_string);
            subnets.collect::<Vec<_>>().join(" ")
        };
        assert_eq!(used(&["10.0.0.0/24"], "10.0.0.7:7377"), "10.0.0.0/24");
        assert_eq!(
            used(&["10.0.0.0/24"], "10.64.0.7:7377"),
            "10.0.0.0/24 10.64.0.7/32"
        );
        assert_eq!(used(&[], "host1.example:7377"), "");
        assert_eq!(used(&[], "[fd00::1]:7377"), "");
        let mut older = Networking::default();
        add_address(&mut older, "10.0.0.7:7377");
        assert!(older.is_default());
    }
}
