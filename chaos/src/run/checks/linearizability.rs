//! Decides whether the history of a compare-and-swap register is linearizable.
//!
//! The general problem needs a search. Here each value is written once and names its predecessor, so the writes
//! that took effect must form one chain from 0. That fixes the order of all calls, except among the reads of one
//! value. The history is linearizable if this order agrees with real time. A swap may be rejected without a
//! conflict, because the planner also changes the version of a service.

use std::collections::{BTreeMap, BTreeSet};

use crate::run::record::{Call, CallEffect};

pub(super) fn check(calls: &[Call]) -> Result<(), String> {
    let mut reads = BTreeMap::<u64, Vec<&Call>>::new();
    for call in calls {
        if let CallEffect::Read(value) = call.effect {
            reads.entry(value).or_default().push(call);
        }
    }
    let mut successors = BTreeMap::new();
    for call in calls {
        let CallEffect::Swap { from, to, applied } = call.effect else {
            continue;
        };
        let ended = match (applied, reads.contains_key(&to)) {
            (Some(true), _) => call.ended,
            // A write without a response can take effect at any later time.
            (None, true) => f64::INFINITY,
            (Some(false), true) => {
                return Err(format!(
                    "{to} was read, but its write at {:.1} s was rejected",
                    call.began
                ));
            }
            (None | Some(false), false) => continue,
        };
        if let Some((other, _)) = successors.insert(from, (to, Call { ended, ..*call })) {
            return Err(format!(
                "{from} was replaced by both {other} and {to}, at {:.1} s",
                call.began
            ));
        }
    }
    // No call may be over before one that precedes it in the chain has begun.
    let mut value = 0;
    let mut latest_start = 0.0_f64;
    let mut follow = |calls: &[&Call], value: u64| {
        if let Some(early) = calls.iter().find(|call| call.ended < latest_start) {
            return Err(format!(
                "the register held {value} by {:.3} s, and an older value after {latest_start:.3} s",
                early.ended
            ));
        }
        latest_start = calls
            .iter()
            .map(|call| call.began)
            .fold(latest_start, f64::max);
        Ok(())
    };
    loop {
        follow(&reads.remove(&value).unwrap_or_default(), value)?;
        let Some((next, write)) = successors.remove(&value) else {
            break;
        };
        follow(&[&write], next)?;
        value = next;
    }
    let unreached: BTreeSet<_> = reads.keys().chain(successors.keys()).collect();
    unreached.first().map_or(Ok(()), |value| {
        Err(format!("no chain of writes leads to {value}"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use CallEffect::Read;

    fn swap(from: u64, to: u64, applied: Option<bool>) -> CallEffect {
        CallEffect::Swap { from, to, applied }
    }

    /// Call N begins at second N.
    fn passes(effects: &[CallEffect], seconds: f64) -> bool {
        let call = |(at, effect): (u32, &CallEffect)| Call {
            began: at.into(),
            ended: f64::from(at) + seconds,
            effect: *effect,
        };
        check(&(0..).zip(effects).map(call).collect::<Vec<_>>()).is_ok()
    }

    #[test]
    fn a_write_without_a_response_happens_late_or_never() {
        assert!(passes(&[swap(0, 1, None), Read(0), Read(1)], 0.5));
        assert!(passes(
            &[swap(0, 1, None), swap(0, 2, Some(true)), Read(2)],
            0.5
        ));
    }

    #[test]
    fn only_overlapping_calls_may_change_their_order() {
        for history in [
            &[swap(0, 1, Some(true)), Read(0)][..],
            &[swap(0, 1, None), Read(1), Read(0)],
            &[Read(1), swap(0, 1, Some(true))],
        ] {
            assert!(passes(history, 1.5) && !passes(history, 0.5), "{history:?}");
        }
    }

    #[test]
    fn lost_updates_and_values_that_nobody_wrote_are_found() {
        assert!(!passes(
            &[swap(0, 1, Some(true)), swap(0, 2, Some(true))],
            9.0
        ));
        assert!(!passes(&[swap(0, 1, Some(false)), Read(1)], 9.0));
        assert!(!passes(&[Read(7)], 9.0));
    }
}
