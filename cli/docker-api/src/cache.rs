//! Cache of responses, which are valid as long as the state has not changed.
//!
//! Clients such as Traefik and the docker command send the same request every few seconds, and often
//! several times a second. The response depends on the replicated state alone, whose position shows whether
//! it is still the same. After a change, a long list takes over the objects that have not changed.

use std::{
    collections::{HashMap, VecDeque},
    hash::{DefaultHasher, Hash, Hasher},
    mem,
    ops::Range,
    sync::{Arc, Mutex},
};

use bytes::Bytes;
use http::StatusCode;
use muster_core::state::{LogPosition, State};
use muster_types::{file::FileKind, id::ClusterId, lock::MutexExt, version::Version};
use serde::Serialize;

use crate::{
    call::Call,
    error::ApiError,
    response::{self, Outcome},
};

/// Maximum number of responses. A client sends few distinct requests.
const RESPONSES_MAX: usize = 16;
/// Maximum size of all responses together. It has room for a list of some 10,000 tasks.
const BYTES_MAX: usize = 8 << 20;
/// Responses of this size take long to write, so the number of short ones does not push them out.
const LONG_BYTES: usize = 256 << 10;

/// Distinguishes one state from every other. This host may leave its cluster and begin another one, or restore
/// the same backup again.
type Position = (Option<(ClusterId, u64)>, LogPosition);

fn position(state: &State) -> Position {
    let cluster = state.cluster();
    let cluster = cluster.map(|cluster| (cluster.id, cluster.incarnation));
    (cluster, state.applied())
}

#[derive(Debug)]
struct CacheEntry {
    target: String,
    position: Position,
    body: Bytes,
    /// For a list.
    objects: Arc<Objects>,
}

/// Objects of a list by their ids: a hash of what each was written from, and its place in the body.
type Objects = HashMap<u128, (u64, Range<usize>)>;

impl CacheEntry {
    fn bytes(&self) -> usize {
        self.body.len() + self.objects.len() * mem::size_of::<(u128, u64, Range<usize>)>()
    }
}

/// The latest responses, the newest one last.
#[derive(Debug, Default)]
pub(crate) struct ResponseCache(Mutex<VecDeque<CacheEntry>>);

impl ResponseCache {
    /// Responds with the value that `make` returns, or with the cached response to the same call. `make` may
    /// depend on the call and the state alone.
    pub(crate) fn respond<T: Serialize>(
        &self,
        call: &Call,
        state: &State,
        make: impl FnOnce() -> Result<T, ApiError>,
    ) -> Outcome {
        let position = position(state);
        if let Some(body) = self.find(&call.target, position) {
            return Ok(response::of_json(StatusCode::OK, body));
        }
        let body = response::to_json(&make()?)?;
        self.keep(CacheEntry {
            target: call.target.clone(),
            position,
            body: body.clone(),
            objects: Arc::default(),
        });
        Ok(response::of_json(StatusCode::OK, body))
    }

    /// Like [`ResponseCache::respond`], for a list that `fill` puts together.
    pub(crate) fn list(
        &self,
        call: &Call,
        state: &State,
        fill: impl FnOnce(&mut ListBuilder) -> Result<(), ApiError>,
    ) -> Outcome {
        let position = position(state);
        if let Some(body) = self.find(&call.target, position) {
            return Ok(response::of_json(StatusCode::OK, body));
        }
        let mut list = ListBuilder::after(self.earlier(&call.target, position));
        let (bytes, objects) = self.size(&call.target);
        // There may be some more objects than before.
        list.body.reserve(bytes + bytes / 16);
        list.objects.reserve(objects);
        fill(&mut list)?;
        let (body, objects) = list.finish();
        self.keep(CacheEntry {
            target: call.target.clone(),
            position,
            body: body.clone(),
            objects: objects.into(),
        });
        Ok(response::of_json(StatusCode::OK, body))
    }

    fn find(&self, target: &str, position: Position) -> Option<Bytes> {
        let mut entries = self.0.locked();
        // Only the objects of a response to an earlier state are of use.
        entries.retain(|entry| entry.position == position || !entry.objects.is_empty());
        let is_same = |entry: &&CacheEntry| entry.target == target && entry.position == position;
        entries.iter().find(is_same).map(|entry| entry.body.clone())
    }

    /// Returns the bytes and the objects of the last response to the same request.
    fn size(&self, target: &str) -> (usize, usize) {
        let entries = self.0.locked();
        let last = entries.iter().find(|entry| entry.target == target);
        last.map_or((0, 0), |last| (last.body.len(), last.objects.len()))
    }

    /// Returns the longest list of this kind, also with other filters, that was written in an earlier state
    /// of the same cluster.
    fn earlier(&self, target: &str, position: Position) -> Option<(Bytes, Arc<Objects>)> {
        let path = |target: &str| target.find('?').unwrap_or(target.len());
        let wanted = &target[..path(target)];
        let entries = self.0.locked();
        let usable = entries.iter().filter(|entry| {
            entry.target[..path(&entry.target)] == *wanted
                && entry.position.0 == position.0
                && entry.position.1 <= position.1
        });
        let longest = usable.max_by_key(|entry| entry.objects.len())?;
        Some((longest.body.clone(), Arc::clone(&longest.objects)))
    }

    fn keep(&self, entry: CacheEntry) {
        let mut entries = self.0.locked();
        entries.retain(|other| other.target != entry.target);
        entries.push_back(entry);
        let bytes = |entries: &VecDeque<CacheEntry>| -> usize {
            entries.iter().map(CacheEntry::bytes).sum()
        };
        while entries.len() > RESPONSES_MAX || bytes(&entries) > BYTES_MAX {
            let is_long = |entry: &CacheEntry| entry.body.len() >= LONG_BYTES;
            let long = entries.iter().filter(|entry| is_long(entry)).count();
            let spares_long = entries.len() > RESPONSES_MAX && long <= RESPONSES_MAX / 2;
            let first = entries
                .iter()
                .position(|entry| !(spares_long && is_long(entry)));
            entries.remove(first.unwrap_or_default());
        }
    }
}

/// Number and newest version of all networks, and of all secrets and configs.
pub(crate) type Named = [(usize, Version); 2];

/// Summarizes the objects that services name. Every change of one of them changes the result.
pub(crate) fn named_objects(state: &State) -> Named {
    let of = |versions: &mut dyn Iterator<Item = Version>| {
        versions.fold(
            Default::default(),
            |(count, newest): (usize, Version), version| (count + 1, newest.max(version)),
        )
    };
    let files = [FileKind::Secret, FileKind::Config].into_iter();
    [
        of(&mut state.networks().map(|network| network.version)),
        of(&mut files
            .flat_map(|kind| state.files_of(kind))
            .map(|file| file.version)),
    ]
}

/// A list that is being written.
#[derive(Debug)]
pub(crate) struct ListBuilder {
    earlier: (Bytes, Arc<Objects>),
    body: Vec<u8>,
    objects: Objects,
}

impl ListBuilder {
    fn after(earlier: Option<(Bytes, Arc<Objects>)>) -> Self {
        Self {
            earlier: earlier.unwrap_or_default(),
            body: vec![b'['],
            objects: Objects::new(),
        }
    }

    /// Adds an object. `from` has the versions of everything that the object is written from. Calls
    /// `write` if they differ from those of the earlier response.
    pub(crate) fn push(
        &mut self,
        id: u128,
        from: impl Hash,
        write: impl FnOnce(&mut Vec<u8>) -> Result<(), ApiError>,
    ) -> Result<(), ApiError> {
        let mut hasher = DefaultHasher::new();
        from.hash(&mut hasher);
        let from = hasher.finish();
        if !self.objects.is_empty() {
            self.body.push(b',');
        }
        let start = self.body.len();
        let (before, places) = &self.earlier;
        let place = places.get(&id).filter(|(before, _)| *before == from);
        match place.and_then(|(_, place)| before.get(place.clone())) {
            Some(written) => self.body.extend_from_slice(written),
            None => write(&mut self.body)?,
        }
        self.objects.insert(id, (from, start..self.body.len()));
        Ok(())
    }

    fn finish(mut self) -> (Bytes, Objects) {
        self.body.extend_from_slice(b"]\n");
        // The limit of cached responses counts their lengths. A buffer of about the right size stays as it is,
        // because the allocator can then use it for the next list, which saves a third of the time.
        if self.body.capacity() > self.body.len() + self.body.len() / 8 {
            self.body.shrink_to_fit();
        }
        self.objects.shrink_to_fit();
        (self.body.into(), self.objects)
    }
}

#[cfg(test)]
mod tests {
    use http::{HeaderMap, Method};
    use muster_core::{
        apply::apply,
        command::{Command, CommandEntry as LogEntry},
    };
    use muster_types::{id::ServiceId, service::ServiceSpec, time::Timestamp};

    use super::*;
    use crate::services::tests::state;

    #[test]
    fn a_response_is_rebuilt_for_another_request_or_state() {
        let kept = ResponseCache::default();
        let mut made = 0;
        let first = state(ServiceSpec::new("web", "web:1"));
        let mut second = first.clone();
        let next = LogPosition {
            index: first.applied().index + 1,
            ..first.applied()
        };
        let id = ServiceId::from_bits(2);
        let remove = LogEntry::new(Timestamp::EPOCH, None, Command::RemoveService { id });
        apply(&mut second, next, &remove);
        for (target, state, expected) in [
            ("/tasks", &first, 1),
            ("/tasks", &first, 1),
            ("/tasks?a=b", &first, 2),
            ("/tasks", &first, 2),
            ("/tasks", &second, 3),
            ("/tasks", &second, 3),
            ("/tasks", &first, 4),
        ] {
            let uri = target.parse().unwrap();
            let call = Call::new(Method::GET, &uri, HeaderMap::new()).unwrap();
            let response = kept.respond(&call, state, || {
                made += 1;
                Ok(made)
            });
            assert!(response.is_ok());
            assert_eq!(made, expected, "{target}");
        }
    }

    #[test]
    fn a_list_takes_over_what_has_not_changed() {
        let mut last = None;
        for (objects, expected_made) in [
            (&[(1, 1_u64), (2, 1), (3, 1)][..], 3),
            (&[(1, 1), (2, 2), (3, 1)], 1),
            (&[(0, 9), (3, 1), (1, 1)], 1),
            (&[], 0),
            (&[(7, 1)], 1),
        ] {
            let mut made = 0;
            let mut list = ListBuilder::after(last);
            for (id, version) in objects {
                let value = |out: &mut Vec<u8>| {
                    made += 1;
                    response::write_json(out, &[*id, u128::from(*version)])
                };
                assert!(list.push(*id, version, value).is_ok());
            }
            let (body, places) = list.finish();
            let values: Vec<_> = objects
                .iter()
                .map(|(id, version)| [*id, u128::from(*version)])
                .collect();
            let whole = response::to_json(&values);
            assert_eq!(whole.ok().as_ref(), Some(&body));
            assert_eq!(made, expected_made, "{objects:?}");
            last = Some((body, Arc::new(places)));
        }
    }

    #[test]
    fn long_responses_outlast_short_ones_within_the_limit() {
        let kept = ResponseCache::default();
        let position = (None, LogPosition::default());
        let entry = |bytes: usize| CacheEntry {
            target: bytes.to_string(),
            position,
            body: vec![0; bytes].into(),
            objects: Arc::default(),
        };
        kept.keep(entry(BYTES_MAX));
        kept.keep(entry(1));
        assert!(kept.find("1", position).is_some());
        kept.keep(entry(LONG_BYTES));
        (2..2 * RESPONSES_MAX).for_each(|bytes| kept.keep(entry(bytes)));
        assert!(kept.find(&LONG_BYTES.to_string(), position).is_some());
        assert!(kept.find("2", position).is_none());
        kept.keep(entry(BYTES_MAX + 1));
        assert!(kept.0.lock().unwrap().is_empty());
    }
}
