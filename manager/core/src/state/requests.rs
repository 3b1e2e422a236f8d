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
const SHARD_BITS: u32 = 6;

/// Copies of the state share the pages and the shards. A new request changes at most two of each.
#[derive(Clone, Debug, Deserialize)]
#[serde(from = "Vec<(RequestId, CommandOutcome)>")]
pub(crate) struct Requests {
    /// The ids, oldest first.
    pages: VecDeque<Arc<VecDeque<RequestId>>>,
    /// The outcomes, by [`shard_of`]. Every write searches them several times, nearly always in vain.
    shards: Vec<Arc<BTreeMap<RequestId, CompactOutcome>>>,
    len: usize,
}

/// A rejection is many times as large as the usual outcome.
#[derive(Clone, Debug)]
enum CompactOutcome {
    Done(Version),
    Other(Arc<CommandOutcome>),
}

/// Fibonacci hashing, because a client need not choose its ids at random.
fn shard_of(id: RequestId) -> usize {
    let mixed = id
        .bits()
        .wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835);
    (mixed >> (u128::BITS - SHARD_BITS)) as usize
}

impl Default for Requests {
    fn default() -> Self {
        Self {
            pages: VecDeque::new(),
            shards: std::iter::repeat_n(Arc::default(), 1 << SHARD_BITS).collect(),
            len: 0,
        }
    }
}

impl Requests {
    pub(crate) fn outcome(&self, id: RequestId) -> Option<CommandOutcome> {
        Some(match self.shards[shard_of(id)].get(&id)? {
            CompactOutcome::Done(version) => CommandOutcome::Done { version: *version },
            CompactOutcome::Other(outcome) => CommandOutcome::clone(outcome),
        })
    }

    /// Adds a request that has no outcome yet.
    pub(crate) fn remember(&mut self, id: RequestId, outcome: CommandOutcome) {
        if self.pages.back().is_none_or(|page| page.len() == PAGE_MAX) {
            self.pages.push_back(Arc::default());
        }
        if let Some(page) = self.pages.back_mut().map(Arc::make_mut) {
            let outcome = match outcome {
                CommandOutcome::Done { version } => CompactOutcome::Done(version),
                other @ (CommandOutcome::Rejected(_) | CommandOutcome::Partly { .. }) => {
                    CompactOutcome::Other(Arc::new(other))
                }
            };
            Arc::make_mut(&mut self.shards[shard_of(id)]).insert(id, outcome);
            page.push_back(id);
            self.len += 1;
        }
        if self.len > REMEMBERED_MAX
            && let Some(page) = self.pages.front_mut().map(Arc::make_mut)
            && let Some(oldest) = page.pop_front()
        {
            Arc::make_mut(&mut self.shards[shard_of(oldest)]).remove(&oldest);
            self.len -= 1;
            if page.is_empty() {
                self.pages.pop_front();
            }
        }
    }

    fn rows(&self) -> impl Iterator<Item = (RequestId, CommandOutcome)> {
        let ids = self.pages.iter().flat_map(|page| page.iter());
        ids.filter_map(|id| Some((*id, self.outcome(*id)?)))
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
    fn a_copy_shares_all_that_a_new_request_does_not_change() {
        let rows = (0..70_000).map(|number| (RequestId::from_bits(number), done(1)));
        let copy = Requests::from(rows.collect::<Vec<_>>());
        let mut requests = copy.clone();
        requests.remember(RequestId::from_bits(70_000), done(2));
        let own = requests
            .pages
            .iter()
            .filter(|page| Arc::strong_count(page) == 1);
        assert_eq!(own.count(), 2);
        let own = requests
            .shards
            .iter()
            .filter(|shard| Arc::strong_count(shard) == 1);
        assert!(own.count() <= 2);
        assert_eq!(requests.rows().count(), REMEMBERED_MAX);
        assert_eq!(copy.outcome(RequestId::from_bits(70_000)), None);
    }

    #[test]
    fn counted_ids_fill_the_shards_evenly() {
        for shift in [0, 64] {
            let rows = (0..65_536).map(|number| (RequestId::from_bits(number << shift), done(1)));
            let requests = Requests::from(rows.collect::<Vec<_>>());
            let largest = requests.shards.iter().map(|shard| shard.len()).max();
            assert!(largest < Some(2 * (REMEMBERED_MAX >> SHARD_BITS)));
        }
    }
}
