//! The contents of one Raft entry: the commands that were waiting when the log was free, in the
//! order of their arrival. Openraft 0.9 syncs the log once for each entry of a leader, so batching
//! has to happen here. The commands are applied one after the other under one lock. Each command
//! has its own number: the log index of `muster_core` counts commands.
//!
//! The log, the messages to the followers and the state machine share one batch, which is never
//! copied. The manager that creates a batch applies its commands as they are. All others apply the
//! commands that they decode. Both must be equal (`docs/adr/0007-log-formats.md`).

use std::sync::{Arc, OnceLock};

use muster_core::command::{Entry, LOG_FORMAT};
use openraft::EntryPayload;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::raft::{TypeConfig, proposer};

/// Maximum size of a log id. A batch that is proposed again gets another one.
const LOG_ID_BYTES_MAX: usize = 64;

#[derive(Clone)]
pub(crate) struct Batch(Arc<Inner>);

#[derive(Serialize, Deserialize)]
#[serde(rename = "Batch")]
struct Inner {
    entries: Vec<Entry>,
    /// The batch as it arrived, if its format is newer than this version. It is encoded in place of
    /// `entries`, which lack the fields that this version does not know.
    #[serde(skip)]
    original: Option<rmpv::Value>,
    /// Encoded size of the Raft entry with this batch. The log sets it, so that the cache and the
    /// messages need not encode the entry to learn it.
    #[serde(skip)]
    entry_bytes: OnceLock<usize>,
}

impl Batch {
    pub(crate) fn new(entries: Vec<Entry>) -> Self {
        Self(Arc::new(Inner {
            entries,
            original: None,
            entry_bytes: OnceLock::new(),
        }))
    }

    pub(crate) fn entries(&self) -> &[Entry] {
        &self.0.entries
    }

    /// Returns whether a command has a format that this version cannot apply.
    pub(crate) fn is_of_newer_format(&self) -> bool {
        self.entries().iter().any(|entry| entry.format > LOG_FORMAT)
    }

    /// Returns the same batch, which is encoded as `original` from now on.
    pub(crate) fn with_original(&self, original: rmpv::Value) -> Self {
        Self(Arc::new(Inner {
            entries: self.entries().to_vec(),
            original: Some(original),
            entry_bytes: OnceLock::new(),
        }))
    }

    /// Returns whether other managers decode the same commands as this batch holds.
    pub(crate) fn survives_encoding(&self) -> bool {
        rmp_serde::to_vec_named(self).is_ok_and(|bytes| {
            rmp_serde::from_slice::<Self>(&bytes).is_ok_and(|read| read == *self)
        })
    }
}

impl std::fmt::Debug for Batch {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("Batch")
            .field("entries", &self.0.entries)
            .finish()
    }
}

impl PartialEq for Batch {
    fn eq(&self, other: &Self) -> bool {
        self.0.entries == other.0.entries
    }
}

impl Serialize for Batch {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        match &self.0.original {
            Some(original) => original.serialize(out),
            None => Inner::serialize(&self.0, out),
        }
    }
}

impl<'de> Deserialize<'de> for Batch {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        Inner::deserialize(from).map(|inner| Self(Arc::new(inner)))
    }
}

/// Encodes an entry for the log, and remembers its size.
pub(crate) fn encode_entry(
    entry: &openraft::Entry<TypeConfig>,
) -> Result<Vec<u8>, rmp_serde::encode::Error> {
    let mut bytes = Vec::new();
    rmp_serde::encode::write_named(&mut bytes, entry)?;
    remember_size(entry, bytes.len());
    Ok(bytes)
}

/// Decodes an entry of the log, and remembers its size.
pub(crate) fn decode_entry(bytes: &[u8]) -> Option<openraft::Entry<TypeConfig>> {
    let entry = rmp_serde::from_slice(bytes).ok()?;
    remember_size(&entry, bytes.len());
    Some(entry)
}

fn remember_size(entry: &openraft::Entry<TypeConfig>, bytes: usize) {
    if let EntryPayload::Normal(batch) = &entry.payload {
        batch.0.entry_bytes.get_or_init(|| bytes);
    }
}

/// Returns an upper bound of the encoded size of an entry.
pub(crate) fn encoded_len(entry: &openraft::Entry<TypeConfig>) -> usize {
    let count = || proposer::encoded_len(entry);
    match &entry.payload {
        EntryPayload::Normal(batch) => {
            let bytes = batch.0.entry_bytes.get_or_init(count);
            bytes.saturating_add(LOG_ID_BYTES_MAX)
        }
        EntryPayload::Blank | EntryPayload::Membership(_) => count(),
    }
}

#[cfg(test)]
mod tests {
    use muster_core::command::{self, Command};
    use muster_types::{
        id::{RequestId, ServiceId},
        service::ServiceSpec,
        time::Timestamp,
    };
    use openraft::testing::{blank_ent, log_id};

    use super::*;

    fn batch(count: u128) -> Batch {
        let entry = |number: u128| {
            let request = number
                .is_multiple_of(2)
                .then_some(RequestId::from_bits(number));
            let spec = Box::new(ServiceSpec::new(format!("web{number}"), "app:1"));
            let command = Command::CreateService {
                id: ServiceId::from_bits(number),
                spec,
            };
            command::Entry::new(Timestamp::from_millis(7), request, command)
        };
        Batch::new((0..count).map(entry).collect())
    }

    /// Entries from the log of a manager of the first release.
    const RELEASED: [&[u8]; 3] = [
        b"\x82\xa6log_id\x82\xa9leader_id\x82\xa4term\x01\xa7node_id\x01\xa5index\x07\
          \xa7payload\x81\xa6Normal\x81\xa7entries\x91\
          \x84\xa6format\x02\xa2at\xcf\x00\x00\x01\xa2\x89\xbe\xa8\xfd\
          \xa7request\xb9eoobe1cqyrqjfgthjqnp3fiej\
          \xa7command\x81\xaaUpdateNode\x83\xa2id\xb93tag0kxaxowxkbwftqo0itrpg\xa7version\x02\
          \xa4spec\x83\xa4role\xa7Manager\xacavailability\xa6Active\xa6labels\x81\xa4zone\xa1a",
        b"\x82\xa6log_id\x82\xa9leader_id\x82\xa4term\x01\xa7node_id\x01\xa5index5\
          \xa7payload\x81\xa6Normal\x81\xa7entries\x91\
          \x83\xa6format\x01\xa2at\xcf\x00\x00\x01\xa2\x89\xbfn\x12\
          \xa7command\x81\xa7Execute\x82\xa4term\xce\x00\x10\x00\x01\xa7actions\x91\x81\xaaSetDesired\
          \x83\xa2id\xb90hvljsvdg2un830ogi2lbf18a\xa7version3\xa7desired\xa7Running",
        b"\x82\xa6log_id\x82\xa9leader_id\x82\xa4term\x00\xa7node_id\x00\xa5index\x00\
          \xa7payload\x81\xaaMembership\x82\xa7configs\x91\x91\x01\xa5nodes\x81\x01\
          \x82\xa7node_id\xb93tag0kxaxowxkbwftqo0itrpg\xa7address\xae127.0.3.1:7377",
    ];

    #[test]
    fn entries_are_written_as_by_the_first_release() {
        for released in RELEASED {
            let entry = decode_entry(released).expect("an entry");
            assert_eq!(encode_entry(&entry).unwrap(), released);
        }
    }

    #[test]
    fn the_remembered_size_holds_for_any_log_id() {
        for count in [0, 1, 2, 15, 16, 256] {
            let mut entry = openraft::Entry {
                log_id: log_id(1, 2, 3),
                payload: EntryPayload::Normal(batch(count)),
            };
            encode_entry(&entry).unwrap();
            entry.log_id = log_id(u64::MAX, u64::MAX, u64::MAX);
            let bytes = encode_entry(&entry).unwrap();
            assert!(bytes.len() <= encoded_len(&entry));
            assert_eq!(decode_entry(&bytes), Some(entry));
        }
    }

    #[test]
    fn entries_of_openraft_s_own_come_back_too() {
        let blank = blank_ent::<TypeConfig>(1, 2, 3);
        let bytes = encode_entry(&blank).unwrap();
        assert_eq!(decode_entry(&bytes), Some(blank));
        assert_eq!(decode_entry(&bytes[1..]), None);
    }
}
