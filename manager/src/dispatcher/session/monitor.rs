//! Takes the observations of a node, and sends it the peers to probe, the memory for its tasks and the log sink.

use std::sync::Arc;

use muster_core::assign;
use muster_proto::v1::manager_message::Message;
use muster_types::{
    log_sink::LogSinkOrders,
    observation::{MonitorOrders, NodeObservation},
    route::table::SecretString,
};
use tonic::Status;

use super::Session;
use crate::status;

#[derive(Default)]
pub(super) struct NodeMonitor {
    observation: Arc<NodeObservation>,
    sent: Option<MonitorOrders>,
}

impl Session {
    pub(super) fn observe(&mut self, json: &[u8]) -> Result<(), Status> {
        let observation =
            serde_json::from_slice(json).map_err(|error| status::malformed(&error))?;
        self.monitor.get_or_insert_default().observation = Arc::new(observation);
        self.update_monitor();
        Ok(())
    }

    /// Runs at each heartbeat, because a session can begin before the leases of a new leader do.
    pub(super) fn update_monitor(&mut self) {
        let Some(monitor) = &mut self.monitor else {
            return;
        };
        self.leases.observe(self.node, &monitor.observation);
        let down = self.leases.down_now();
        let orders = self.replica.read(|state| MonitorOrders {
            log_sink: state
                .access()
                .settings
                .log_sink
                .as_ref()
                .map(|sink| LogSinkOrders {
                    url: SecretString(
                        self.route_tables
                            .sink_url(state, &sink.address)
                            .unwrap_or_default(),
                    ),
                    set_at: sink.set_at,
                    since: sink.since,
                }),
            ..assign::monitor_orders(state, self.node, &down)
        });
        if monitor.sent.as_ref() != Some(&orders)
            && self.outbox.may_take_log()
            && let Ok(json) = serde_json::to_vec(&orders)
        {
            self.outbox.put_log(Message::Monitor(json));
            monitor.sent = Some(orders);
        }
    }
}
