//! One card for each incident: who suffers and why, and the ways out of it.
//!
//! The ways are the next steps that `muster status` prints. A way whose command is a [`Repair`] has a button. The
//! problems that only follow from the root are folded away, but their repairs are not.

use maud::{Markup, html};
use muster_types::{
    next_step::{NextStep, Repair, RepairKind, Step},
    problem::{Incident, Problem, ProblemCause, ProblemSubject},
    show,
};

use crate::{
    actions::repair_button,
    parts::{self, Tone},
    view::View,
};

/// Maximum number of incidents in a list, and of ways and problems in each, unless the user wants all.
const SHOWN_MAX: usize = 10;

/// One line of a card: steps that the user can take, in their order.
#[derive(Debug)]
struct WayOut<'a> {
    /// The subject of the steps, unless the card has only one.
    subject: Option<&'a ProblemSubject>,
    text: String,
    repair: Option<Repair>,
}

impl<'a> WayOut<'a> {
    fn all_of(next_step: &NextStep, subject: Option<&'a ProblemSubject>) -> Vec<Self> {
        let mut ways = Vec::new();
        for steps in next_step.ways() {
            let repair = next_step
                .repairs()
                .find(|(repairing, _)| steps.contains(repairing))
                .map(|(_, repair)| repair.clone());
            let sentences: Vec<String> = steps.iter().map(Step::to_string).collect();
            ways.push(Self {
                subject,
                text: sentences.join(", then "),
                repair,
            });
        }
        ways
    }

    fn restores_backup(&self) -> bool {
        self.repair.as_ref().is_some_and(|repair| {
            matches!(
                repair.kind,
                RepairKind::RestoreVolume | RepairKind::RestoreStack
            )
        })
    }
}

/// Returns the root's best way, then the repairs of the effects, and last the root's other ways. A restore loses more
/// than any other repair, so it follows them.
fn ways_out<'a>(
    root: Option<&NextStep>,
    effects: impl IntoIterator<Item = (&'a ProblemSubject, NextStep)>,
) -> Vec<WayOut<'a>> {
    let mut ways = root.map_or_else(Vec::new, |next_step| WayOut::all_of(next_step, None));
    let mut repairs: Vec<WayOut<'a>> = Vec::new();
    for (subject, next_step) in effects {
        for way in WayOut::all_of(&next_step, Some(subject)) {
            let is_known = ways
                .iter()
                .chain(&repairs)
                .any(|known| known.repair == way.repair);
            if way.repair.is_some() && !is_known {
                repairs.push(way);
            }
        }
    }
    repairs.sort_by_key(WayOut::restores_backup);
    let others = ways.split_off(ways.len().min(1));
    ways.extend(repairs);
    ways.extend(others);
    ways
}

/// Renders each incident in which a problem concerns the page.
pub(super) fn cards(view: &View<'_>, concerns: impl Fn(&Problem) -> bool) -> Markup {
    let mut incidents = Incident::group(&view.problems);
    incidents.retain(|incident| incident.problems().any(&concerns));
    for incident in &mut incidents {
        incident.effects.sort_by_key(|effect| !concerns(effect));
    }
    let shown_max = if view.location.get("problems") == "all" {
        usize::MAX
    } else {
        SHOWN_MAX
    };
    let is_cut = incidents.len() > shown_max
        || incidents
            .iter()
            .any(|incident| incident.effects.len() >= shown_max);
    html! { div.problems {
        @for incident in incidents.iter().take(shown_max) { (card(view, incident, shown_max)) }
        @if is_cut { p { a href=(view.location.with("problems", "all")) { "Show all problems" } } }
    } }
}

fn card(view: &View<'_>, incident: &Incident<'_>, shown_max: usize) -> Markup {
    let root = incident.root;
    let mut entries = incident.entries();
    let Some((_, root_reason, root_step)) = entries.next() else {
        return Markup::default();
    };
    let effects: Vec<_> = entries.collect();
    let steps_of_effects = effects
        .iter()
        .filter_map(|(problem, _, next_step)| Some((&problem.subject, next_step.clone()?)));
    let mut ways = ways_out(root_step.as_ref(), steps_of_effects);
    // Below the line of a volume, "give it up" would seem to be about that volume.
    if !effects.is_empty() {
        for way in &mut ways {
            way.subject = way.subject.or(Some(&root.subject));
        }
    }
    // The headline says all that is known about a node that is down.
    let is_node_down = root.cause == ProblemCause::NodeDown;
    let has_headline = is_node_down || incident.needs_headline();
    html! { article.card.incident data-key=(root.id()) {
        header {
            @if has_headline {
                h2 { (incident.headline()) }
            } @else {
                h2 { (subject_link(&root.subject)) }
                (kind(root))
            }
            @if let Some(since) = root.since { (parts::ago(view, since.millis())) }
        }
        @if !has_headline {
            p { (parts::sentence(&root_reason)) }
        } @else if !is_node_down {
            p { (subject_link(&root.subject)) ": " (parts::message(&root_reason)) }
        }
        ul.ways aria-label="Next steps" { @for way in ways.iter().take(shown_max) { (way_out(view, way)) } }
        @if !effects.is_empty() { details {
            summary { (show::counted(incident.effects.len(), "effect")) }
            @for (problem, reason, next_step) in effects.iter().take(shown_max) { div {
                header { strong { (subject_link(&problem.subject)) } (kind(problem)) }
                p { (parts::sentence(reason)) }
                @if let Some(next_step) = next_step { p.muted { "Next: " (parts::message(&next_step.to_string())) } }
            } }
        } }
    } }
}

fn way_out(view: &View<'_>, way: &WayOut<'_>) -> Markup {
    html! { li {
        p {
            @if let Some(subject) = way.subject {
                (subject_link(subject)) ": " (parts::message(&way.text))
            } @else {
                (parts::sentence(&way.text))
            }
        }
        @if let Some(repair) = &way.repair { (repair_button(view, repair)) }
    } }
}

fn subject_link(subject: &ProblemSubject) -> Markup {
    let kind = subject.kind.as_str();
    html! {
        (parts::sentence(kind))
        @if !subject.name.is_empty() { " " (parts::link(&format!("{kind}s"), &subject.name)) }
    }
}

fn kind(problem: &Problem) -> Markup {
    parts::status((Tone::Bad, problem.cause.kind().replace('-', " ")))
}

#[cfg(test)]
mod tests {
    use muster_types::{next_step::muster, problem::SubjectKind};

    use super::*;

    #[test]
    fn the_repairs_of_effects_follow_the_best_way_of_the_root_and_appear_once() {
        let root = Step::outside("start its host")
            .or(Step::run("give it up with", muster("node rm").arg("host2")));
        let restore = Step::run("run", RepairKind::RestoreVolume.of("files"));
        let reset = Step::run("run", muster("volume reset").arg("files"));
        let promote = Step::run("run", RepairKind::PromoteVolume.of("db"));
        let subject = ProblemSubject {
            kind: SubjectKind::Stack,
            name: "shop".to_owned(),
        };
        let effects = [
            Step::outside("start that host").or(restore).or(reset),
            NextStep::from(promote.clone()),
            NextStep::from(promote),
        ];
        let ways = ways_out(Some(&root), effects.map(|next_step| (&subject, next_step)));
        let shown: Vec<_> = ways
            .iter()
            .map(|way| (way.text.as_str(), way.repair.is_some()))
            .collect();
        assert_eq!(
            shown,
            [
                ("start its host", false),
                ("run `muster volume promote db`", true),
                ("run `muster volume restore files`", true),
                ("give it up with `muster node rm host2`", false),
            ]
        );
    }
}
