//! The contents of one Raft entry: the commands that were waiting when the log was free, in the
//! order of their arrival. Openraft 0.9 syncs the log once for each entry of a leader, so batching
//! has to happen here. The commands are applied one after the other under one lock. Each command
//! has its own number: the log index of `muster_core` counts commands.
//!
//! The log, the messages to the followers and the state machine share one batch, which is never
//! copied. The manager that creates a batch applies its commands as they are. All others apply the
//! commands that they decode. Both must be equal (`docs/adr/0007-log-formats.md`).

use std::sync::{Arc, OnceLock};

use muster_core::{command::CommandEntry, formats::LOG_FORMAT};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

#[derive(Clone)]
pub struct Batch(Arc<Inner>);

#[derive(Serialize, Deserialize)]
#[serde(rename = "Batch")]
struct Inner {
    entries: Vec<CommandEntry>,
    /// The batch as it arrived, if its format is newer than this version. It is encoded in place of
    /// `entries`, which lack the fields that this version does not know.
    #[serde(skip)]
    original: Option<rmpv::Value>,
    /// Encoded size of the Raft entry with this batch. The log sets it so that the cache and the
    /// messages need not encode the entry to learn it.
    #[serde(skip)]
    entry_bytes: OnceLock<usize>,
}

impl Batch {
    pub fn new(entries: Vec<CommandEntry>) -> Self {
        Self(Arc::new(Inner {
            entries,
            original: None,
            entry_bytes: OnceLock::new(),
        }))
    }

    pub(crate) fn entries(&self) -> &[CommandEntry] {
        &self.0.entries
    }

    /// Returns the encoded size of the Raft entry with this batch. Only the first call measures it.
    pub(crate) fn entry_bytes(&self, measure: impl FnOnce() -> usize) -> usize {
        *self.0.entry_bytes.get_or_init(measure)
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
        muster_codec::encode_commands(self.entries()).is_ok_and(|bytes| {
            muster_codec::decode_commands(&bytes).is_ok_and(|decoded| decoded == self.entries())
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
