//! Interprets the journals that releases before 0.3.0 have left in a Swarm.
//!
//! Those journals have no labels, and only `ID` and `Spec` of each service. The functions here supply what is missing.

use muster_types::service::Mode;

use super::{journal::SwitchJournal, survey::SwarmSurvey};

/// Returns whether a journal without labels counts as finished. It does while Muster runs one of its services.
pub(super) fn has_finished(survey: &SwarmSurvey, journal: &SwitchJournal) -> bool {
    let mut names = journal.services.iter().map(|saved| saved.spec.name());
    names.any(|name| survey.active_service(name).is_some())
}

/// Returns the number of tasks that must run after the switch, if the journal does not say how many Swarm ran.
///
/// A replicated service needs all of its replicas. For a global service the result is `None`, which stands for all
/// tasks that Muster gives it.
pub(super) fn needed_tasks(mode: Mode) -> Option<usize> {
    match mode {
        Mode::Replicated { replicas } => Some(replicas as usize),
        Mode::Global => None,
        Mode::ReplicatedJob { .. } | Mode::GlobalJob => Some(0),
    }
}
