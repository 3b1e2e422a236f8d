//! Decides what an import, a switch and an undo do. The input is a survey of both clusters, and nothing here does I/O.
//!
//! `service` and `data` convert one service of Swarm and collect the findings about it. A *difference* is something
//! that will work differently in Muster, and is only reported. An *obstacle* prevents the switch. `copy`, `switch` and
//! `undo` build the plans of the three commands from those services.

pub(super) mod copy;
mod data;
pub(super) mod service;
pub(super) mod switch;
#[cfg(test)]
mod tests;
pub(super) mod undo;

use std::collections::BTreeSet;

use self::service::{ImportedService, ServiceLink};
use super::{journal::stack_names, survey::SwarmSurvey};
use crate::format::text::one_line;

/// Whether a switch may delete volumes without a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AnonymousVolumes {
    /// Such a volume is an obstacle.
    Protect,
    /// Its loss is only reported.
    Discard,
}

/// Returns Swarm's services in groups that are connected by a stack, a network or a volume.
fn groups(survey: &SwarmSurvey, anonymous: AnonymousVolumes) -> Vec<Vec<ImportedService>> {
    let mut groups: Vec<(BTreeSet<ServiceLink>, Vec<ImportedService>)> = Vec::new();
    for swarm_service in &survey.services {
        let service = ImportedService::live(survey, swarm_service, anonymous);
        // The service joins all groups with which it shares a link, and so merges them into one.
        let linked_groups = groups.extract_if(.., |(links, _)| !links.is_disjoint(&service.links));
        let mut links = service.links.clone();
        let mut members = Vec::new();
        for (mut group_links, mut group_members) in linked_groups {
            links.append(&mut group_links);
            members.append(&mut group_members);
        }
        members.push(service);
        groups.push((links, members));
    }
    groups.into_iter().map(|(_, members)| members).collect()
}

/// Returns the lines with the findings about a group.
fn report(survey: &SwarmSurvey, group: &[ImportedService]) -> Vec<String> {
    let names = stack_names(group.iter().map(|service| &service.saved));
    let mut lines = vec![format!("group {}", one_line(&names))];
    for service in group {
        lines.push(format!("  service {}", one_line(&service.spec.name)));
        let mut findings = Vec::new();
        for (volume, node) in &service.volumes {
            findings.push(format!(
                "volume {volume} stays on host {}",
                survey.hostname(node)
            ));
        }
        for difference in &service.differences {
            findings.push(format!("differs: {difference}"));
        }
        for obstacle in &service.obstacles {
            findings.push(format!("obstacle: {obstacle}"));
        }
        for finding in findings {
            lines.push(format!("    {}", one_line(&finding)));
        }
    }
    lines
}
