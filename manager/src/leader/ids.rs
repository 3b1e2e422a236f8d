//! Random ids for new tasks.

use std::sync::Arc;

use muster_core::plan::IdSource;
use muster_raft::platform::Random;
use muster_types::id::TaskId;

#[derive(Clone, Debug)]
pub(crate) struct RandomIds(pub(crate) Arc<dyn Random>);

impl IdSource for RandomIds {
    fn task_id(&mut self) -> TaskId {
        TaskId::from_bits(self.0.wide_bits())
    }
}
