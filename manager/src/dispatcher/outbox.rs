//! Messages that a session has yet to send. If only the latest message of a kind matters, it
//! replaces the one before. A slow connection therefore gets newer messages, but not more. Pure.

use std::collections::VecDeque;

use muster_proto::v1::{
    self, NodeOrders,
    manager_message::{Assignments, HeartbeatAck, Message, ReportsAck, Welcome},
};
use muster_types::{node, route::table::RouteTableDelta};

use super::diff::Delta;

/// Maximum requests about logs and volumes that wait to be sent.
const LOG_MAX: usize = 64;

#[derive(Debug, Default)]
pub(super) struct Outbox {
    welcome: Option<Welcome>,
    heartbeat_ack: Option<HeartbeatAck>,
    /// Every sequence number is acknowledged. There are at most as many as the session accepts
    /// unsettled messages.
    reports_acks: VecDeque<u64>,
    /// Only the latest orders matter.
    orders: Option<NodeOrders>,
    delta: Option<Delta>,
    routes: Option<v1::FileContent>,
    log: VecDeque<Message>,
}

impl Outbox {
    pub(super) fn new(welcome: Welcome) -> Self {
        Self {
            welcome: Some(welcome),
            ..Self::default()
        }
    }

    /// Only the latest acknowledgement matters.
    pub(super) fn ack_heartbeat(&mut self, ack: HeartbeatAck) {
        self.heartbeat_ack = Some(ack);
    }

    pub(super) fn ack_reports(&mut self, sequence: u64) {
        self.reports_acks.push_back(sequence);
    }

    pub(super) fn reports_acks(&self) -> usize {
        self.reports_acks.len()
    }

    pub(super) fn put_orders(&mut self, orders: &node::NodeOrders) {
        self.orders = Some(orders.into());
    }

    pub(super) fn put_delta(&mut self, delta: Delta) {
        debug_assert!(self.delta.is_none(), "the one before is not sent");
        self.delta = Some(delta);
    }

    /// The next difference is made once the previous one has been sent. It then covers everything
    /// that happened meanwhile.
    pub(super) fn may_take_delta(&self) -> bool {
        self.delta.is_none() && self.routes.is_none()
    }

    /// It is sent before the assignments, so a node knows that a task is a canary when it gets it as a backend.
    pub(super) fn put_routes(&mut self, delta: &RouteTableDelta) {
        self.routes = serde_json::to_vec(delta)
            .ok()
            .map(|bytes| v1::FileContent { bytes });
    }

    /// Above the limit, only replies to the agent's own messages are added, and the agent can stop
    /// those.
    pub(super) fn put_log(&mut self, message: Message) {
        self.log.push_back(message);
    }

    pub(super) fn may_take_log(&self) -> bool {
        self.log.len() < LOG_MAX
    }

    pub(super) fn is_empty(&self) -> bool {
        self.welcome.is_none()
            && self.heartbeat_ack.is_none()
            && self.reports_acks.is_empty()
            && self.orders.is_none()
            && self.may_take_delta()
            && self.log.is_empty()
    }

    /// Returns the next message. The welcome opens the session. Assignments come before log
    /// requests, which may refer to them.
    pub(super) fn next(&mut self) -> Option<v1::ManagerMessage> {
        let message = (self.welcome.take().map(Message::Welcome))
            .or_else(|| self.heartbeat_ack.take().map(Message::HeartbeatAck))
            .or_else(|| {
                self.reports_acks
                    .pop_front()
                    .map(|sequence| Message::ReportsAck(ReportsAck { sequence }))
            })
            .or_else(|| self.orders.take().map(Message::Orders))
            .or_else(|| self.routes.take().map(Message::Routes))
            .or_else(|| {
                self.delta
                    .take()
                    .map(|delta| Message::Assignments(on_the_wire(&delta)))
            })
            .or_else(|| self.log.pop_front())?;
        Some(v1::ManagerMessage {
            message: Some(message),
        })
    }
}

fn on_the_wire(delta: &Delta) -> Assignments {
    Assignments {
        complete: delta.complete,
        assign: delta.assign.iter().map(Into::into).collect(),
        forget: delta.forget.iter().map(ToString::to_string).collect(),
        running: delta.running.iter().map(ToString::to_string).collect(),
        ingress: delta
            .ingress
            .iter()
            .map(|service| service.as_ref().into())
            .collect(),
        ingress_gone: delta.ingress_gone.iter().map(ToString::to_string).collect(),
        networks: delta.networks.iter().map(Into::into).collect(),
        networks_gone: delta
            .networks_gone
            .iter()
            .map(ToString::to_string)
            .collect(),
        network_services: delta.network_services.iter().map(Into::into).collect(),
        network_services_gone: delta
            .network_services_gone
            .iter()
            .map(|(network, service)| v1::NetworkServiceKey {
                network_id: network.to_string(),
                service_id: service.to_string(),
            })
            .collect(),
    }
}

#[cfg(test)]
mod tests {
    use muster_proto::v1::manager_message::CloseLog;

    use super::*;

    fn drain(outbox: &mut Outbox) -> Vec<Message> {
        std::iter::from_fn(|| outbox.next())
            .map(|message| message.message.expect("never empty"))
            .collect()
    }

    #[test]
    fn the_welcome_is_first_and_log_requests_are_last() {
        let mut outbox = Outbox::new(Welcome::default());
        outbox.put_log(Message::CloseLog(CloseLog { stream: 1 }));
        outbox.put_delta(Delta::default());
        outbox.ack_heartbeat(HeartbeatAck {
            sequence: 1,
            ..HeartbeatAck::default()
        });
        let sent = drain(&mut outbox);
        assert!(matches!(sent.first(), Some(Message::Welcome(_))));
        assert_eq!(
            sent.last(),
            Some(&Message::CloseLog(CloseLog { stream: 1 }))
        );
        assert_eq!(sent.len(), 4);
        assert!(outbox.is_empty());
    }

    #[test]
    fn a_slow_connection_gets_the_latest_heartbeat_and_every_report_acknowledged() {
        let mut outbox = Outbox::default();
        for sequence in 1..=3 {
            outbox.ack_heartbeat(HeartbeatAck {
                sequence,
                ..HeartbeatAck::default()
            });
            outbox.ack_reports(sequence);
        }
        let reports = (1..=3).map(|sequence| Message::ReportsAck(ReportsAck { sequence }));
        let latest = HeartbeatAck {
            sequence: 3,
            ..HeartbeatAck::default()
        };
        let expected: Vec<_> = std::iter::once(Message::HeartbeatAck(latest))
            .chain(reports)
            .collect();
        assert_eq!(drain(&mut outbox), expected);
    }
}
