//! What the leader knows about the commands that would repair a problem.

/// Decides which commands the next step has. A leader of the previous release sends the defaults.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StepFacts {
    /// The node that is down has no vote and no data, so its removal needs no `--force`.
    pub is_dispensable: bool,
    /// The node that is down has data of volumes. They have no names here, because every stack sees the problem.
    pub has_data: bool,
    /// The stack or the service has no version to which a rollback could return.
    pub lacks_earlier_version: bool,
    /// The tasks of the service were updated a short time before, and can be rolled back.
    pub is_after_update: bool,
    /// A setting of the service for which nodes that are up reject its tasks.
    pub unmet_setting: Option<UnmetSetting>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum UnmetSetting {
    /// Has the constraint as `--constraint-rm` takes it.
    Constraint(String),
    ReservedMemory,
    ReservedCpu,
    ReplicasPerNode,
}
