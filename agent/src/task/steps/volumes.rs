//! The wait for the managers' word that a task's pinned volumes are the newest.

use crate::task::actor::Actor;

impl Actor {
    /// Returns false if the task is cancelled meanwhile.
    pub(super) async fn may_use_volumes(&mut self) -> bool {
        if !self.assignment().awaits_volumes {
            return true;
        }
        self.reporter
            .hindered("waits until the nodes have reported their volumes".to_owned());
        let (mut stop, mut orders) = (self.stop_signal(), self.orders.clone());
        let may_use = tokio::select! {
            biased;
            () = stop.given() => false,
            order = orders.wait_for(|order| !order.assignment.awaits_volumes) => order.is_ok(),
        };
        self.reporter.recovered();
        may_use
    }
}
