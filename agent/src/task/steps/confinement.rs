//! The wait of a task that must reach nothing outside, until its host ensures that.

use std::time::Duration;

use muster_types::assignment::Assignment;

use crate::task::actor::Actor;

/// Interval between two attempts.
const INTERVAL: Duration = Duration::from_secs(1);

impl Actor {
    /// Returns false if the task is cancelled meanwhile.
    pub(super) async fn is_confined_as_ordered(&mut self) -> bool {
        // Simulated containers have no network.
        if self.context.executor.volumes().is_none() {
            return true;
        }
        let mut stop = self.stop_signal();
        let mut is_hindered = false;
        while let Some(obstacle) = self.confine(&self.assignment()).await {
            self.reporter.hindered(format!(
                "waits, because the cluster was restored and the task would reach the outside: {obstacle}; if the \
                 original is gone for good, run `muster cluster update --replace-original`"
            ));
            self.permit = None;
            is_hindered = true;
            if stop.is_given_within(INTERVAL).await {
                return false;
            }
        }
        if is_hindered {
            self.reporter.recovered();
        }
        true
    }

    /// Returns why the task would not be confined. For any other task, it lifts rules that are no longer needed.
    async fn confine(&self, assignment: &Assignment) -> Option<String> {
        let enforced = self.context.confinement.enforce().await;
        if !assignment.is_confined {
            return None;
        }
        if assignment.template.spec.container.options.host_network {
            return Some("it has the network of its node".to_owned());
        }
        let confined = self.context.executor.check_confinement(assignment).await;
        let of_engine = confined.err().map(|error| error.to_string());
        of_engine.or(enforced.err().map(|error| error.to_string()))
    }
}
