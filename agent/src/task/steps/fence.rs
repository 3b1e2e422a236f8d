//! The part that the [fence](crate::fence) of a standby copy has in a task's start.

use std::time::Duration;

use crate::{executor::ContainerId, fence::StartPermission, task::actor::Actor};

/// Interval between two checks of a task that waits for its lease.
const INTERVAL: Duration = Duration::from_millis(50);

impl Actor {
    /// Waits until the fence lets the task start. Returns false if a stop is requested instead.
    pub(super) async fn holds_standby_lease(&mut self, container: &ContainerId) -> bool {
        let mut stop = self.stop_signal();
        let mut is_hindered = false;
        loop {
            match self.context.fence.may_start(self.task(), container) {
                StartPermission::Given => break,
                StartPermission::Pending => {}
                StartPermission::Denied(reason) => {
                    self.reporter.hindered(reason);
                    self.permit = None;
                    is_hindered = true;
                }
            }
            if stop.is_given_within(INTERVAL).await {
                return false;
            }
        }
        if is_hindered {
            self.reporter.recovered();
        }
        true
    }
}
