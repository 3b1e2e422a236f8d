//! Metrics about the problems of `muster status`, and about the sites that suffer from them.

use std::collections::{BTreeMap, BTreeSet};

use muster_types::problem::{Problem, SiteState};

use super::exposition::Exposition;

/// Maximum number of sites with time series.
const SITES_MAX: usize = 1_000;

pub(super) fn write(out: &mut Exposition, problems: &[Problem]) {
    let mut counts: BTreeMap<&str, u64> = BTreeMap::new();
    for problem in problems {
        *counts.entry(problem.cause.kind()).or_default() += 1;
    }
    let mut by_kind = out.gauge("muster_problems", "Problems of the cluster, by their kind.");
    for (kind, count) in counts {
        by_kind.add(&[("kind", kind)], count);
    }
    let sites: BTreeSet<&String> = problems
        .iter()
        .flat_map(|problem| problem.offline.iter().chain(&problem.impaired))
        .collect();
    let mut troubled = out.gauge(
        "muster_site_troubled",
        "1 for each site that is offline, failing or impaired.",
    );
    for site in sites.into_iter().take(SITES_MAX) {
        let state = SiteState::of(site, problems);
        troubled.add(&[("site", site.as_str()), ("state", state.as_str())], 1_u64);
    }
}
