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

fn verdict_status<'a>(verdict: LossVerdict) -> Cell<'a> {
    let tone = match verdict {
        LossVerdict::Survives => Tone::Good,
        LossVerdict::Accepted => Tone::Busy,
        LossVerdict::Unknown | LossVerdict::Fails => Tone::Bad,
    };
    Cell::status((tone, verdict.as_str()))
}

fn sites_table(view: &View<'_>, losses: &[v1::HostLoss]) -> Markup {
    let mut sites: Vec<_> = losses
        .iter()
        .flat_map(|loss| loss.sites.iter().map(move |site| (loss, site)))
        .collect();
    sites.sort_by_key(|(_, site)| Reverse(LossVerdict::of_site(site)));
    let rows = sites.into_iter().map(|(loss, site)| {
        vec![
            Cell::text(&site.name),
            verdict_status(LossVerdict::of_site(site)),
            Cell::Link("nodes", &loss.name),
            Cell::Message((&site.summary).into()),
        ]
    });
    let columns = ["Site", "Result", "Without", "What visitors see"];
    table(
        view,
        "Sites",
        &columns,
        "No loss interrupts a site.",
        rows.collect(),
    )
}

fn verdicts_table(view: &View<'_>, losses: &[v1::HostLoss]) -> Markup {
    let rows = losses.iter().map(|loss| {
        vec![
            Cell::Link("nodes", &loss.name),
            verdict_status(LossVerdict::of(loss)),
        ]
    });
    table(
        view,
        "Nodes",
        &["Without", "Result"],
        "No node is up.",
        rows.collect(),
    )
}

fn effects_table(view: &View<'_>, losses: &[v1::HostLoss]) -> Markup {
    let mut effects: Vec<_> = losses
        .iter()
        .flat_map(|loss| loss.effects.iter().map(move |effect| (loss, effect)))
        .collect();
    effects.sort_by_key(|(_, effect)| (effect.may_stop, Reverse(effect.outcome)));
    let rows = effects.into_iter().map(|(loss, effect)| {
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
    table(
        view,
        "Effects",
        &columns,
        "No loss affects a service.",
        rows.collect(),
    )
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
        html! {
            h2 { (parts::sentence(&summary(losses, "node"))) }
            (sites_table(view, losses))
            (verdicts_table(view, losses))
            (effects_table(view, losses))
        }
    });
    let subtitle = "What the loss of each node would do, from `muster cluster check`. It lags by up to a minute.";
    html! { (parts::header("Host loss", None, parts::message(subtitle), "")) (body) }
}
