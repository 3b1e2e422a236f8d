//! Lets the removal of a container wait until its log is in the buffer.

use std::{collections::BTreeSet, time::Duration};

use tokio::{
    sync::{Notify, watch},
    time::{Instant, timeout},
};

use crate::executor::{ContainerId, ContainerState, Executor};

const REMOVAL_DELAY_MAX: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
enum SinkState {
    #[default]
    Off,
    /// This node has not received the setting yet. Removals wait for it until this time.
    Unknown { until: Instant },
    /// Has the containers whose whole log is in the buffer.
    On(BTreeSet<String>),
}

#[derive(Debug, Default)]
pub(crate) struct SinkReaders {
    state: watch::Sender<SinkState>,
    pub(super) is_awaited: Notify,
}

impl SinkReaders {
    /// Call this when an agent or a session starts, because either can remove a task before the setting arrives.
    pub(crate) fn expect_setting(&self) {
        self.state.send_modify(|state| {
            if !matches!(state, SinkState::On(_)) {
                let until = Instant::now() + REMOVAL_DELAY_MAX;
                *state = SinkState::Unknown { until };
            }
        });
    }

    pub(crate) fn note_setting(&self, has_sink: bool) {
        self.state.send_modify(|state| match (has_sink, &state) {
            (true, SinkState::On(_)) => {}
            (true, _) => *state = SinkState::On(BTreeSet::new()),
            (false, _) => *state = SinkState::Off,
        });
    }

    pub(super) fn note_complete(&self, containers: BTreeSet<String>) {
        self.state.send_replace(SinkState::On(containers));
    }

    pub(crate) async fn finish(&self, executor: &dyn Executor, container: &ContainerId) {
        let is_done = |state: &SinkState| match state {
            SinkState::Off => true,
            SinkState::Unknown { until } => *until <= Instant::now(),
            SinkState::On(complete) => complete.contains(&container.0),
        };
        let was_done = is_done(&self.state.borrow());
        if !was_done
            && matches!(
                executor.inspect(container).await,
                Ok(ContainerState::Exited(_))
            )
        {
            self.is_awaited.notify_one();
            let mut state = self.state.subscribe();
            drop(timeout(REMOVAL_DELAY_MAX, state.wait_for(is_done)).await);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use muster_types::id::{ClusterId, NodeId};

    use super::*;
    use crate::{
        executor::{Identity, sim::Sim},
        task::fixture,
    };

    #[tokio::test(start_paused = true)]
    async fn a_removal_waits_for_the_setting_and_then_for_the_log() {
        let sim = Sim::new(Identity {
            cluster_id: ClusterId::from_bits(1),
            node_id: NodeId::from_bits(1),
        });
        let prepared = sim.prepare(&fixture::assignment(1), &|_| {}).await;
        let container = prepared.unwrap().container;
        sim.start(&container).await.unwrap();
        sim.stop(&container, Duration::ZERO).await.unwrap();
        let readers = SinkReaders::default();
        let waits = || readers.finish(&sim, &container).now_or_never().is_none();

        readers.expect_setting();
        assert!(waits());
        readers.note_setting(false);
        assert!(!waits());

        readers.expect_setting();
        tokio::time::advance(REMOVAL_DELAY_MAX).await;
        assert!(!waits(), "the leader sends no setting");

        readers.note_setting(true);
        assert!(waits());
        readers.note_complete([container.0.clone()].into());
        readers.expect_setting();
        readers.note_setting(true);
        assert!(!waits(), "a new session keeps what was read");
    }
}
