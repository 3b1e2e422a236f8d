//! Converts log entries to records and back. The encoding is MessagePack with field names. A
//! version that does not know a field skips it, if the entry's format allows that.

use muster_codec::EncodeError;
use muster_core::formats::LOG_FORMAT;
use openraft::EntryPayload;
use serde::{Serialize, de::DeserializeOwned};

use crate::{
    platform::store::{Pair, Write},
    raft_types::{TypeConfig, entry},
    storage::record::{self, PAYLOAD_BYTES_MAX, Record},
};

pub(crate) type Entry = openraft::Entry<TypeConfig>;

/// First letters of the keys. Entries sort by index, then by part.
const ENTRY: u8 = b'l';
pub(super) const VOTE: &[u8] = b"v";
pub(super) const COMMITTED: &[u8] = b"c";
pub(super) const PURGED: &[u8] = b"p";

/// Reasons for which a record could not be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum DecodeError {
    #[error("{0}")]
    Damaged(String),
    #[error(
        "the log has an entry of format {0}, this muster reads {LOG_FORMAT}; run the muster version that wrote it"
    )]
    Format(u16),
}

pub(super) fn key(index: u64, part: u16) -> Vec<u8> {
    let mut key = vec![ENTRY];
    key.extend(index.to_be_bytes());
    key.extend(part.to_be_bytes());
    key
}

pub(super) fn index_of(key: &[u8]) -> Option<(u64, u16)> {
    let (index, part) = key.strip_prefix(&[ENTRY])?.split_first_chunk::<8>()?;
    Some((
        u64::from_be_bytes(*index),
        u16::from_be_bytes(part.try_into().ok()?),
    ))
}

/// Returns the newest format among the entry's commands. Zero if it has none.
fn format_of(entry: &Entry) -> u16 {
    match &entry.payload {
        EntryPayload::Normal(batch) => batch
            .entries()
            .iter()
            .map(|entry| entry.format)
            .max()
            .unwrap_or(0),
        EntryPayload::Blank | EntryPayload::Membership(_) => 0,
    }
}

pub(super) fn encode_entry(entry: &Entry) -> Result<Vec<Write>, EncodeError> {
    let payload = entry::encode_entry(entry)?;
    let format = format_of(entry);
    let pieces: Vec<_> = payload.chunks(PAYLOAD_BYTES_MAX).collect();
    let parts = u16::try_from(pieces.len()).expect("an entry is bounded far below 65,535 parts");
    let numbered = (0..parts).zip(pieces);
    Ok(numbered
        .map(|(part, payload)| {
            let key = key(entry.log_id.index, part);
            let value = record::seal(
                &key,
                Record {
                    format,
                    parts,
                    payload,
                },
            );
            Write::Put { key, value }
        })
        .collect())
}

pub(super) fn encode_single<T: Serialize>(key: &[u8], value: &T) -> Result<Write, EncodeError> {
    let payload = muster_codec::encode(value)?;
    let value = record::seal(
        key,
        Record {
            format: 0,
            parts: 1,
            payload: &payload,
        },
    );
    Ok(Write::Put {
        key: key.to_vec(),
        value,
    })
}

pub(super) fn decode_single<T: DeserializeOwned>(
    what: &str,
    key: &[u8],
    sealed: &[u8],
) -> Result<T, DecodeError> {
    let record = record::open(key, sealed)
        .ok_or_else(|| DecodeError::Damaged(format!("{what} has a wrong checksum")))?;
    muster_codec::decode(record.payload)
        .map_err(|_| DecodeError::Damaged(format!("{what} cannot be read")))
}

/// Reassembles entries from their records, which must be in order and complete.
#[derive(Debug)]
pub(super) struct Assembler {
    /// Index that must come next. None accepts any index.
    next: Option<u64>,
    parts_read: u16,
    payload: Vec<u8>,
}

impl Assembler {
    /// `first` is the index to begin with. None accepts any.
    pub(super) fn new(first: Option<u64>) -> Self {
        Self {
            next: first,
            parts_read: 0,
            payload: Vec::new(),
        }
    }

    /// Takes a record and returns the entry that it completes, if any.
    pub(super) fn push(&mut self, (key, sealed): &Pair) -> Result<Option<Entry>, DecodeError> {
        let (index, part) = index_of(key)
            .ok_or_else(|| DecodeError::Damaged("a record has an invalid key".into()))?;
        let damaged = |how: &str| DecodeError::Damaged(format!("entry {index} {how}"));
        if let Some(next) = self.next.filter(|next| *next != index) {
            return Err(DecodeError::Damaged(format!("entry {next} is missing")));
        }
        let record = record::open(key, sealed).ok_or_else(|| damaged("has a wrong checksum"))?;
        if part != self.parts_read {
            return Err(damaged("has a part missing"));
        }
        self.next = Some(index);
        self.payload.extend(record.payload);
        self.parts_read += 1;
        if self.parts_read < record.parts {
            return Ok(None);
        }
        if record.format > LOG_FORMAT {
            return Err(DecodeError::Format(record.format));
        }
        let entry = entry::decode_entry(&self.payload).ok_or_else(|| damaged("cannot be read"))?;
        if entry.log_id.index != index {
            return Err(damaged("has the index of another entry"));
        }
        *self = Self::new(Some(index + 1));
        Ok(Some(entry))
    }

    /// Checks that no part is missing. Must be called after the last record.
    pub(super) fn finish(&self) -> Result<(), DecodeError> {
        match (self.parts_read, self.next) {
            (0, _) | (_, None) => Ok(()),
            (_, Some(index)) => Err(DecodeError::Damaged(format!(
                "entry {index} has a part missing"
            ))),
        }
    }
}

#[cfg(test)]
mod tests {
    use muster_core::command::{self, Command};
    use muster_types::{id::ServiceId, time::Timestamp};
    use openraft::testing::{blank_ent, log_id};

    use super::*;
    use crate::raft_types::Batch;

    fn entry(index: u64, format: u16, commands: usize) -> Entry {
        let command = Command::RemoveService {
            id: ServiceId::from_bits(7),
        };
        let one = command::CommandEntry {
            call: None,
            format,
            at: Timestamp::from_millis(1),
            request: None,
            command,
        };
        let batch = Batch::new(vec![one; commands]);
        Entry {
            log_id: log_id(1, 1, index),
            payload: EntryPayload::Normal(batch),
        }
    }

    fn pairs(entry: &Entry) -> Vec<Pair> {
        let writes = encode_entry(entry).unwrap();
        writes
            .into_iter()
            .map(|write| match write {
                Write::Put { key, value } => (key, value),
                Write::Delete { .. } => panic!("an entry is put"),
            })
            .collect()
    }

    fn read(first: Option<u64>, records: &[Pair]) -> Result<Vec<Entry>, DecodeError> {
        let mut assembler = Assembler::new(first);
        let mut entries = Vec::new();
        for record in records {
            entries.extend(assembler.push(record)?);
        }
        assembler.finish().map(|()| entries)
    }

    #[test]
    fn a_long_entry_takes_several_records_and_comes_back_whole() {
        let long = entry(5, LOG_FORMAT, 5_000);
        let records = pairs(&long);
        assert!(records.len() > 2 && records.iter().all(|(_, value)| value.len() < 64 << 10));
        assert_eq!(read(Some(5), &records), Ok(vec![long]));
    }

    #[test]
    fn any_missing_part_is_named() {
        let records = pairs(&entry(5, LOG_FORMAT, 5_000));
        for missing in 0..records.len() {
            let mut rest = records.clone();
            rest.remove(missing);
            assert_eq!(
                read(Some(5), &rest),
                Err(DecodeError::Damaged("entry 5 has a part missing".into()))
            );
        }
    }

    #[test]
    fn a_gap_is_named() {
        let records = [pairs(&blank_ent(1, 1, 3)), pairs(&blank_ent(1, 1, 5))].concat();
        assert_eq!(
            read(None, &records),
            Err(DecodeError::Damaged("entry 4 is missing".into()))
        );
        assert_eq!(
            read(Some(2), &records),
            Err(DecodeError::Damaged("entry 2 is missing".into()))
        );
    }

    #[test]
    fn a_newer_format_is_distinguished_from_damage() {
        assert_eq!(
            read(None, &pairs(&entry(5, LOG_FORMAT + 1, 1))),
            Err(DecodeError::Format(LOG_FORMAT + 1))
        );
    }
}
