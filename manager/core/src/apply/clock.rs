//! Sets the state's time back after a clock that was ahead, together with every stored time that is later.
//!
//! Stored times are compared with each other, and some identify a rollout or a push. So equal times stay equal, and
//! different ones keep their order. They end up just before the new time, so nothing becomes old enough to expire.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use muster_types::{access::TokenKind, time::Timestamp};

use super::TouchedObjects;
use crate::{
    plan::DirtySet,
    state::{
        State,
        times::{self, TimeVisitor},
    },
};

pub(super) fn set_back(
    state: &mut State,
    to: Timestamp,
    has_witness: bool,
    touched: &mut TouchedObjects,
) {
    if to >= state.stamped {
        return;
    }
    let mut collector = PastTimes::default();
    times::visit(state, &mut collector);
    let mut correction = TimeCorrection {
        from: state.stamped,
        to,
        replacements: replacements(&collector.0, to),
    };
    let former_access = Arc::clone(&state.access);
    times::visit(state, &mut correction);
    if !has_witness {
        let tokens = Arc::make_mut(&mut state.access).tokens.values_mut();
        for (token, former) in tokens.zip(former_access.tokens.values()) {
            if token.kind == TokenKind::Token {
                token.expires_at = former.expires_at;
            }
        }
    }
    state.stamped = to;

    touched.services.extend(state.services.keys().copied());
    touched.nodes.extend(state.nodes.keys().copied());
    touched.dirty = DirtySet::Everything;
    touched.ingress = true;
    touched.orders = true;
    touched.stacks = true;
}

/// Returns the new value of each time that has to change so that none is later than `latest`.
fn replacements(times: &BTreeSet<Timestamp>, latest: Timestamp) -> BTreeMap<Timestamp, Timestamp> {
    let mut replacements = BTreeMap::new();
    let mut limit = latest;
    for time in times.iter().rev() {
        if *time <= limit {
            break;
        }
        replacements.insert(*time, limit);
        limit = limit.minus(Duration::from_millis(1));
    }
    replacements
}

#[derive(Default)]
struct PastTimes(BTreeSet<Timestamp>);

impl TimeVisitor for PastTimes {
    fn past(&mut self, time: &mut Timestamp) {
        self.0.insert(*time);
    }

    fn delay_end(&mut self, _time: &mut Timestamp) {}
}

struct TimeCorrection {
    from: Timestamp,
    to: Timestamp,
    replacements: BTreeMap<Timestamp, Timestamp>,
}

impl TimeVisitor for TimeCorrection {
    fn past(&mut self, time: &mut Timestamp) {
        if let Some(replacement) = self.replacements.get(time) {
            *time = *replacement;
        }
    }

    /// The delay keeps the time that it had left.
    fn delay_end(&mut self, time: &mut Timestamp) {
        *time = (*time).min(self.to + time.since(self.from));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_keep_their_order_and_earlier_ones_their_value() {
        let at = Timestamp::from_millis;
        let times = [10, 99, 5_000, 9_000].map(at).into();
        let expected = [(99, 98), (5_000, 99), (9_000, 100)].map(|(old, new)| (at(old), at(new)));
        assert_eq!(replacements(&times, at(100)), BTreeMap::from(expected));
    }
}
