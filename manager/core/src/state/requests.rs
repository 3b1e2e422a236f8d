//! Outcomes of recent user requests. A client repeats a request if its response was lost with a
//! leader. The repetition gets the first outcome and is not executed again.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

use muster_types::{id::RequestId, version::Version};
use serde::{Deserialize, Serialize, Serializer, ser::SerializeSeq};

use crate::rejection::Rejection;

/// Result of a command.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum CommandOutcome {
    /// Applied. The version is that of the object that the command was about, or else the log
    /// index.
    Done { version: Version },
    /// Rejected without any change.
    Rejected(Rejection),
    /// Applied except for the stale items. The list has their positions and the reasons.
    Partly {
        version: Version,
        stale: Vec<(u32, Rejection)>,
    },
}

/// Maximum number of remembered requests. A repetition arrives within 10 s, because a request is
/// retried for that long (`manager/src/api/forward.rs`). The limit thus covers 6,500 requests a
/// second, several times what one leader's disk can take. Each costs about 70 bytes.
const REMEMBERED_MAX: usize = 65_536;
const PAGE_MAX: usize = 1_024;

/// Copies of the state share the pages. Only the oldest and the newest page change.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(from = "Vec<(RequestId, CommandOutcome)>")]
pub(crate) struct Requests {
    pages: VecDeque<Arc<Page>>,
    len: usize,
}

#[derive(Clone, Debug, Default)]
struct Page {
    outcomes: BTreeMap<RequestId, CompactOutcome>,
    /// Oldest first.
    order: VecDeque<RequestId>,
}

/// A rejection is many times as large as the usual outcome.
#[derive(Clone, Debug)]
enum CompactOutcome {
    Done(Version),
    Other(Arc<CommandOutcome>),
}

impl Page {
    fn outcome(&self, id: RequestId) -> Option<CommandOutcome> {
        Some(match self.outcomes.get(&id)? {
            CompactOutcome::Done(version) => CommandOutcome::Done { version: *version },
            CompactOutcome::Other(outcome) => CommandOutcome::clone(outcome),
        })
    }
}

impl Requests {
    pub(crate) fn outcome(&self, id: RequestId) -> Option<CommandOutcome> {
        self.pages.iter().rev().find_map(|page| page.outcome(id))
    }

    /// Adds a request that has no outcome yet.
    pub(crate) fn remember(&mut self, id: RequestId, outcome: CommandOutcome) {
        if self
            .pages
            .back()
            .is_none_or(|page| page.order.len() == PAGE_MAX)
        {
            self.pages.push_back(Arc::default());
        }
        if let Some(page) = self.pages.back_mut().map(Arc::make_mut) {
            let outcome = match outcome {
                CommandOutcome::Done { version } => CompactOutcome::Done(version),
                other @ (CommandOutcome::Rejected(_) | CommandOutcome::Partly { .. }) => {
                    CompactOutcome::Other(Arc::new(other))
                }
            };
            page.outcomes.insert(id, outcome);
            page.order.push_back(id);
            self.len += 1;
        }
        if self.len > REMEMBERED_MAX
            && let Some(page) = self.pages.front_mut().map(Arc::make_mut)
            && let Some(oldest) = page.order.pop_front()
        {
            page.outcomes.remove(&oldest);
            self.len -= 1;
            if page.order.is_empty() {
                self.pages.pop_front();
            }
        }
    }

    fn rows(&self) -> impl Iterator<Item = (RequestId, CommandOutcome)> {
        self.pages.iter().flat_map(|page| {
            page.order
                .iter()
                .filter_map(|id| Some((*id, page.outcome(*id)?)))
        })
    }
}

/// A manager that has read a snapshot has the same rows on other pages.
impl PartialEq for Requests {
    fn eq(&self, other: &Self) -> bool {
        self.rows().eq(other.rows())
    }
}

impl Serialize for Requests {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut rows = serializer.serialize_seq(Some(self.len))?;
        self.rows()
            .try_for_each(|row| rows.serialize_element(&row))?;
        rows.end()
    }
}

impl From<Vec<(RequestId, CommandOutcome)>> for Requests {
    fn from(rows: Vec<(RequestId, CommandOutcome)>) -> Self {
        let mut requests = Self::default();
        for (id, outcome) in rows {
            requests.remember(id, outcome);
        }
        requests
    }
}

#[cfg(test)]
mod tests {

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
        assert_eq!(requests.outcome(id(1)), Some(done(1)));
        assert_eq!(
            requests.outcome(id(REMEMBERED_MAX)),
            Some(done(REMEMBERED_MAX as u64))
        );
        assert_eq!(
            Requests::from(requests.rows().collect::<Vec<_>>()),
            requests
        );
    }

    #[test]
    fn a_copy_shares_all_pages_but_the_oldest_and_the_newest() {
        let rows = (0..70_000).map(|number| (RequestId::from_bits(number), done(1)));
        let copy = Requests::from(rows.collect::<Vec<_>>());
        let mut requests = copy.clone();
        requests.remember(RequestId::from_bits(70_000), done(2));
        let own = requests
            .pages
            .iter()
            .filter(|page| Arc::strong_count(page) == 1);
        assert_eq!(own.count(), 2);
        assert_eq!(requests.rows().count(), REMEMBERED_MAX);
        assert_eq!(copy.outcome(RequestId::from_bits(70_000)), None);
    }
}
