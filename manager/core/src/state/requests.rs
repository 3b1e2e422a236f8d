//! Outcomes of recent user requests. A client repeats a request if its response was lost with a
//! leader. The repetition gets the first outcome and is not executed again.

use std::collections::{BTreeMap, VecDeque};

use muster_types::id::RequestId;
use serde::{Deserialize, Serialize};

use crate::command::CommandOutcome;

/// Maximum number of remembered requests. A repetition arrives within 10 s, because a request is
/// retried for that long (`manager/src/api/forward.rs`). The limit thus covers 6,500 requests a
/// second, several times what one leader's disk can take. Each costs about 100 bytes.
const REMEMBERED_MAX: usize = 65_536;

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Requests {
    outcomes: BTreeMap<RequestId, CommandOutcome>,
    /// Oldest first.
    order: VecDeque<RequestId>,
}

/// Serialized form.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(transparent)]
pub(super) struct RequestRows(Vec<(RequestId, CommandOutcome)>);

impl Requests {
    pub(crate) fn outcome(&self, id: RequestId) -> Option<&CommandOutcome> {
        self.outcomes.get(&id)
    }

    pub(crate) fn remember(&mut self, id: RequestId, outcome: CommandOutcome) {
        if self.outcomes.insert(id, outcome).is_none() {
            self.order.push_back(id);
        }
        while self.order.len() > REMEMBERED_MAX {
            if let Some(oldest) = self.order.pop_front() {
                self.outcomes.remove(&oldest);
            }
        }
    }
}

impl From<&Requests> for RequestRows {
    fn from(requests: &Requests) -> Self {
        let row = |id: &RequestId| {
            requests
                .outcomes
                .get(id)
                .map(|outcome| (*id, outcome.clone()))
        };
        Self(requests.order.iter().filter_map(row).collect())
    }
}

impl From<RequestRows> for Requests {
    fn from(rows: RequestRows) -> Self {
        let mut requests = Self::default();
        rows.0
            .into_iter()
            .for_each(|(id, outcome)| requests.remember(id, outcome));
        requests
    }
}

#[cfg(test)]
mod tests {
    use muster_types::version::Version;

    use super::*;

    fn done(version: u64) -> CommandOutcome {
        CommandOutcome::Done {
            version: Version(version),
        }
    }

    #[test]
    fn the_oldest_is_forgotten_first_and_rows_read_back() {
        let id = |number: usize| RequestId::from_bits(number as u128);
        let mut requests = Requests::default();
        for number in 0..=REMEMBERED_MAX {
            requests.remember(id(number), done(number as u64));
        }
        assert_eq!(requests.outcome(id(0)), None);
        assert_eq!(requests.outcome(id(1)), Some(&done(1)));
        assert_eq!(
            requests.outcome(id(REMEMBERED_MAX)),
            Some(&done(REMEMBERED_MAX as u64))
        );
        assert_eq!(Requests::from(RequestRows::from(&requests)), requests);
    }
}
