//! The result of `muster cluster check`.

use std::{cmp::Reverse, ops::Range, time::Duration};

use maud::{Markup, html};
use muster_cli::commands::cluster::check::{LossVerdict, summary};
use muster_proto::v1::{self, loss_effect::Outcome};

use crate::{
    parts::{self, Tone},
    table::{Cell, table},
    view::View,
};

/// A check runs the scheduler once for each node.
const INTERVAL: Range<Duration> = Duration::from_mins(1)..Duration::from_mins(10);

fn outcome(effect: &v1::LossEffect) -> (Tone, &'static str) {
    let (tone, word) = match effect.outcome() {
        Outcome::Continues => (Tone::Good, "continues"),
        Outcome::Restarts if effect.failover.is_some() => (Tone::Good, "fails over"),
        Outcome::Restarts => (Tone::Good, "restarts"),
        Outcome::Fewer => (Tone::Busy, "fewer replicas"),
        Outcome::DataUnavailable => (Tone::Busy, "data unavailable"),
        Outcome::Impaired => (Tone::Busy, "impaired"),
        Outcome::Unknown | Outcome::Unspecified => (Tone::Bad, "unknown"),
        Outcome::Overloads => (Tone::Bad, "overloads"),
        Outcome::Stops => (Tone::Bad, "stops"),
    };
    (if effect.may_stop { Tone::Idle } else { tone }, word)
}

pub(super) fn result(view: &View<'_>) -> Markup {
    let losses = view.load(
        v1::CheckClusterRequest::default(),
        INTERVAL,
        |daemon, request| async move {
            Ok(daemon
                .control()
                .check_cluster(request)
                .await?
                .into_inner()
                .losses)
        },
    );
    let body = losses.show(|losses| {
        let verdicts = losses.iter().map(|loss| {
            let verdict = LossVerdict::of(loss);
            let tone = if verdict == LossVerdict::Survives { Tone::Good } else { Tone::Bad };
            vec![Cell::Link("nodes", &loss.name), Cell::status((tone, verdict.as_str()))]
        });
        let effects = losses.iter().flat_map(|loss| loss.effects.iter().map(move |one| (loss, one)));
let mut effects: Vec<_> = effects.into_iter().collect();
        effects.sort_by_key(|(_, effect)| (effect.may_stop, Reverse(effect.outcome)));
        let effects = effects.into_iter().map(|(loss, effect)| {
            vec![
                match (effect.service.as_str(), effect.volume.as_str()) {
                    ("", "") if effect.stack.is_some() => Cell::Link("stacks", effect.stack()),
                    ("", "") => Cell::text("cluster"),
                    ("", volume) => Cell::Link("volumes", volume),
                    (service, _) => Cell::Link("services", service),
                },
                Cell::status(outcome(effect)),
                Cell::Link("nodes", &loss.name),
                Cell::Message((&effect.summary).into()),
                Cell::Message((&effect.next_step).into()),
            ]
        });
        let columns = ["Name", "Outcome", "Without", "Reason", "Next step"];
        html! {
            h2 { (parts::sentence(&summary(losses, "node"))) }
            (table(view, "Nodes", &["Without", "The cluster"], "No node is up.", verdicts.collect()))
            (table(view, "Effects", &columns, "No loss affects a service.", effects.collect()))
        }
    });
    let subtitle = "What the loss of each node would do, from `muster cluster check`. It lags by up to a minute.";
    html! { (parts::header("Host loss", None, parts::message(subtitle), "")) (body) }
}
