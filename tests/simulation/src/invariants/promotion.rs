//! No former primary acknowledges a write after a task has started on a later generation, and a failover loses no more
//! than `max_loss`.
//!
//! Both are judged by the nodes' disks and by real time, not by the replicated state or the nodes' reports.

use std::time::Duration;

use muster_types::id::NodeId;
use tokio::time::Instant;

/// What has happened to the volume of a stack with a standby.
#[derive(Debug, Default)]
pub struct PromotionHistory {
    /// The latest generation on which a task has started.
    generation: u64,
    /// The time of the last write to that generation.
    written_at: Option<Instant>,
    pub promotions: u64,
}

impl PromotionHistory {
    /// Records the first task of a generation whose data is from `moment`. `max_loss` is `None` if a user has asked for
    /// the promotion.
    pub fn starts_on_copy(
        &mut self,
        generation: u64,
        moment: Instant,
        max_loss: Option<Duration>,
    ) -> Result<(), String> {
        self.generation = self.generation.max(generation);
        self.promotions += 1;
        let written_at = self.written_at.take().unwrap_or(moment);
        let loss = written_at.saturating_duration_since(moment);
        match max_loss {
            Some(max_loss) if loss > max_loss => Err(format!(
                "a failover loses the writes of {} ms, which is more than max_loss",
                loss.as_millis()
            )),
            Some(_) | None => Ok(()),
        }
    }

    pub fn write(&mut self, node: NodeId, generation: u64) -> Result<(), String> {
        if generation < self.generation {
            return Err(format!(
                "node {node} acknowledges a write to generation {generation} after generation {} has started",
                self.generation
            ));
        }
        self.written_at = Some(Instant::now());
        Ok(())
    }
}
