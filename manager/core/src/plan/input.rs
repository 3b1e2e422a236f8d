//! Input of the planner. A plan depends on nothing else.

use muster_types::{id::TaskId, time::Timestamp};

use super::dirty::DirtySet;
use crate::{cluster::liveness::Liveness, state::State};

/// Source of new ids. The leader draws them at random, a simulation from its seed.
pub trait IdSource {
    fn task_id(&mut self) -> TaskId;
}

#[derive(Clone, Copy, Debug)]
pub struct PlanInput<'a> {
    pub state: &'a State,
    pub liveness: &'a Liveness,
    pub now: Timestamp,
    pub dirty: &'a DirtySet,
}
