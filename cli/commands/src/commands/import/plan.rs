//! Decides what an import, a switch and an undo do, from a survey of both clusters. It does no IO.

pub(super) mod copy;
mod data;
pub(super) mod service;
pub(super) mod switch;
#[cfg(test)]
mod tests;
pub(super) mod undo;

use std::collections::BTreeSet;

use self::service::{ImportedService, ServiceLink};
use super::{journal::stacks, survey::SwarmSurvey};
use crate::format::text::one_line;

/// Whether a switch may delete volumes without a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AnonymousVolumes {
    Protect,
    Discard,
}

/// Returns Swarm's services in groups that are connected by a stack, a network or a volume.
fn groups(survey: &SwarmSurvey, anonymous: AnonymousVolumes) -> Vec<Vec<ImportedService>> {
    let mut groups: Vec<(BTreeSet<ServiceLink>, Vec<ImportedService>)> = Vec::new();
    for found in &survey.services {
        let service = ImportedService::live(survey, found, anonymous);
        let mut links = service.links.clone();
        let mut members = Vec::new();
        for (mut more, mut others) in
            groups.extract_if(.., |(known, _)| !known.is_disjoint(&service.links))
        {
            links.append(&mut more);
            members.append(&mut others);
        }
        members.push(service);
        groups.push((links, members));
    }
    groups.into_iter().map(|(_, members)| members).collect()
}

/// Returns the lines with the findings about a group.
fn report(survey: &SwarmSurvey, group: &[ImportedService]) -> Vec<String> {
    let names = stacks(group.iter().map(|service| &service.saved));
    let mut lines = vec![format!("group {}", one_line(&names))];
    for service in group {
        lines.push(format!("  service {}", one_line(&service.spec.name)));
        let volumes = service.volumes.iter();
        let volumes = volumes
            .map(|(name, node)| format!("volume {name} stays on host {}", survey.hostname(node)));
        let differences = service.differences.iter();
        let obstacles = service.obstacles.iter();
        let findings = volumes
            .chain(differences.map(|text| format!("differs: {text}")))
            .chain(obstacles.map(|text| format!("obstacle: {text}")));
        lines.extend(findings.map(|line| format!("    {}", one_line(&line))));
    }
    lines
}
