//! Data that is kept for one service while its tasks are placed.

use std::sync::Arc;

use muster_types::{
    id::{NodeId, ServiceId},
    task::Template,
};

use super::{ranking::Ranking, seats::NodeSeats, service_use::ServiceUse};

#[derive(Debug)]
pub(super) struct ServiceCache<'a> {
    pub(super) service: ServiceId,
    pub(super) in_use: ServiceUse<'a>,
    /// One ranking per template. A rollout has two templates.
    pub(super) rankings: Vec<Ranking>,
    /// Number of nodes that may still be examined in the common order. A service that needs more
    /// gets a ranking of its own, which costs as much.
    checks_left: usize,
}

impl<'a> ServiceCache<'a> {
    pub(super) fn new(service: ServiceId, in_use: ServiceUse<'a>, seats: &NodeSeats<'_>) -> Self {
        Self {
            service,
            in_use,
            rankings: Vec::new(),
            checks_left: seats.len(),
        }
    }

    /// Returns the best node if the common order of the nodes determines it. It does while there are
    /// nodes without a task of the service.
    pub(super) fn best_unused(
        &mut self,
        common: &mut Option<Ranking>,
        template: &Arc<Template>,
        seats: &NodeSeats<'_>,
    ) -> Option<NodeId> {
        let has_preferences = !template.spec.placement.preferences.is_empty();
        let has_ranking = || self.rankings.iter().any(|ranking| ranking.is_for(template));
        if has_preferences || self.checks_left == 0 || has_ranking() {
            return None;
        }
        let common = common.get_or_insert_with(|| Ranking::common(seats));
        common.best_unused(template, seats, &self.in_use, &mut self.checks_left)
    }

    /// Returns the index of this template's ranking, which is created if it does not exist.
    pub(super) fn ranking(&mut self, template: &Arc<Template>, seats: &NodeSeats<'_>) -> usize {
        let known = self
            .rankings
            .iter()
            .position(|ranking| ranking.is_for(template));
        known.unwrap_or_else(|| {
            self.rankings
                .push(Ranking::new(template, seats, &self.in_use));
            self.rankings.len() - 1
        })
    }
}
