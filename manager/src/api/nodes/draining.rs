//! Warning for a user who drains a node whose tasks fit on no other node. Pure.

use muster_core::{
    plan::drain_check::{InterimTreatment, UnplaceableTask},
    state::State,
};
use muster_types::waiting::WaitingReason;

/// Maximum task names shown for one reason. Further names add no information.
const NAMES_SHOWN_MAX: usize = 5;
/// Maximum reasons shown. Tasks with other reasons are only counted.
const REASONS_SHOWN_MAX: usize = 3;

/// Returns the warning as one line, or None if every task finds a node.
pub(super) fn warning(
    state: &State,
    node: &str,
    unplaceable: &[UnplaceableTask],
) -> Option<String> {
    let mut by_reason: Vec<(String, Vec<String>)> = Vec::new();
    for task in unplaceable {
        let service = state
            .service(task.service)
            .map(|service| service.spec.name.as_str())
            .unwrap_or_default();
        let why = task.why.to_string();
        let name = format!("{service}.{}", task.slot);
        match by_reason.iter_mut().find(|(known, _)| *known == why) {
            Some((_, names)) => names.push(name),
            None => by_reason.push((why, vec![name])),
        }
    }
    let shown: Vec<String> = by_reason
        .iter()
        .take(REASONS_SHOWN_MAX)
        .map(|(why, names)| format!("{} ({why})", listed(names)))
        .collect();
    let others: usize = by_reason
        .iter()
        .skip(REASONS_SHOWN_MAX)
        .map(|(_, names)| names.len())
        .sum();
    let others = if others == 0 {
        String::new()
    } else {
        format!(", and {others} more")
    };
    let stay = unplaceable
        .iter()
        .filter(|task| task.meanwhile == InterimTreatment::Stays)
        .count();
    let what = match (stay, unplaceable.len() - stay) {
        (0, 0) => return None,
        (1, 0) => format!("1 task stays on {node}, because no other node can run it"),
        (stay, 0) => format!("{stay} tasks stay on {node}, because no other node can run them"),
        (0, 1) => format!("1 task of {node} waits, because no other node can run it"),
        (0, wait) => format!("{wait} tasks of {node} wait, because no other node can run them"),
        (stay, wait) => format!(
            "no other node can run {} tasks of {node} ({stay} still running there, {wait} waiting)",
            stay + wait
        ),
    };
    // The reasons about volumes have their own next step.
    let lacks_room = unplaceable
        .iter()
        .any(|task| task.why.reason() != WaitingReason::Volume);
    let next = if lacks_room {
        "; add a node or make room, and the drain continues"
    } else {
        ""
    };
    Some(format!("{what}: {}{others}{next}", shown.join(", ")))
}

fn listed(names: &[String]) -> String {
    let shown = names
        .iter()
        .take(NAMES_SHOWN_MAX)
        .cloned()
        .collect::<Vec<_>>()
        .join(", ");
    match names.len().saturating_sub(NAMES_SHOWN_MAX) {
        0 => shown,
        more => format!("{shown} and {more} more"),
    }
}

#[cfg(test)]
mod tests {
    use muster_types::{id::ServiceId, task::Slot, waiting::WaitingOn};

    use super::*;

    fn unplaceable(count: u32, why: &WaitingOn) -> Vec<UnplaceableTask> {
        let one = |number| UnplaceableTask {
            service: ServiceId::from_bits(1),
            slot: Slot::Number(number),
            meanwhile: InterimTreatment::Stays,
            why: why.clone(),
        };
        (1..=count).map(one).collect()
    }

    #[test]
    fn pending_tasks_are_not_reported_as_staying() {
        let state = State::default();
        let stays = unplaceable(2, &WaitingOn::NoNodes);
        let waits: Vec<UnplaceableTask> = stays
            .iter()
            .map(|task| UnplaceableTask {
                meanwhile: InterimTreatment::Waits,
                ..task.clone()
            })
            .collect();
        let mixed = [&stays[..1], &waits[1..]].concat();
        let cases = [
            (
                &stays,
                "2 tasks stay on host1, because no other node can run them: ",
            ),
            (
                &waits,
                "2 tasks of host1 wait, because no other node can run them: ",
            ),
            (
                &mixed,
                "no other node can run 2 tasks of host1 (1 still running there, 1 waiting): ",
            ),
        ];
        for (unplaceable, words) in cases {
            let said = warning(&state, "host1", unplaceable).expect("it is said");
            assert!(said.contains(words), "{said}");
        }
    }

    #[test]
    fn the_warning_has_a_maximum_length() {
        let state = State::default();
        assert_eq!(warning(&state, "host1", &[]), None);
        let mut all: Vec<UnplaceableTask> = Vec::new();
        for max_attempts in 0..5 {
            all.extend(unplaceable(7, &WaitingOn::RestartsUsedUp { max_attempts }));
        }
        let said = warning(&state, "host1", &all).expect("it is said");
        assert!(said.contains("35 tasks stay on host1"), "{said}");
        assert_eq!(
            (
                said.matches("and 2 more").count(),
                said.matches(", and 14 more").count()
            ),
            (3, 1),
            "{said}"
        );
    }
}
