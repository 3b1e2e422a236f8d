//! Settings of containers that only the engines act on.

use muster_types::engine_options::EngineOptions;

use super::{joined, pairs};
use crate::format::lines::Lines;

pub(super) fn show(lines: &mut Lines, options: &EngineOptions) {
    let EngineOptions {
        sysctls,
        log,
        tty,
        stdin_open,
        groups,
        oom_score_adj,
        privileges,
        // It is shown with the networks.
        host_network: _,
        no_network: _,
        network_of: _,
    } = options;
    let score = *oom_score_adj;
    let log: Vec<String> = Some(log.name.clone())
        .filter(|name| !name.is_empty())
        .into_iter()
        .chain(pairs(&log.options))
        .collect();
    lines
        .under("Groups", groups.join(", "))
        .under("Host access", privileges.to_string())
        .under("Sysctls", joined(&pairs(sysctls).collect::<Vec<_>>()))
        .under("Log driver", log.join(", "))
        .under("Terminal", if *tty { "true" } else { "" })
        .under("Stdin open", if *stdin_open { "true" } else { "" });
    lines.under(
        "OOM score adj",
        if score == 0 {
            String::new()
        } else {
            score.to_string()
        },
    );
}
