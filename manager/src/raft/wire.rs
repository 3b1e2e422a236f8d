//! Encodes and decodes the managers' Raft messages. No other file does so, except for the entries
//! inside, which keep the encoding of the log ([`batch`]).
//!
//! ```text
//! format (2) | envelope: MessagePack with names
//! ```
//!
//! A version that does not know a field skips it. A change that an older version could misread
//! raises the format, and the older version refuses such a message. The entries inside have formats
//! of their own.

use muster_types::id::ClusterId;
use rmp::{
    decode::{read_array_len, read_map_len},
    encode::{write_array_len, write_map_len, write_str},
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::raft::{
    SnapshotMeta, TypeConfig, Vote,
    batch::{self, decode_entry, encode_entry},
    msgpack::{read, take, write_field},
    peer_authorization::Refusal,
    transport::MESSAGE_BYTES_MAX,
};

pub(crate) type Append = openraft::raft::AppendEntriesRequest<TypeConfig>;
pub(crate) type Appended = openraft::raft::AppendEntriesResponse<u64>;
pub(crate) type VoteAsked = openraft::raft::VoteRequest<u64>;
pub(crate) type VoteGiven = openraft::raft::VoteResponse<u64>;
pub(crate) type SnapshotTaken = openraft::raft::SnapshotResponse<u64>;

const FORMAT: u16 = 1;
/// Maximum size of what surrounds the entries of a message.
const ENVELOPE_BYTES_MAX: usize = 16 << 10;

/// Sender, receiver and cluster of a message. The body of a message that went astray is ignored.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Envelope<T> {
    pub(crate) cluster: ClusterId,
    /// Incarnation of the sender's state. Zero if the sender has no state yet.
    pub(crate) incarnation: u64,
    /// The sender's Raft id.
    pub(crate) from: u64,
    /// The receiver's Raft id.
    pub(crate) to: u64,
    pub(crate) body: T,
}

/// The answer to a message.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Reply<T> {
    Given(T),
    /// The receiver does not accept messages from the sender.
    Refused(Refusal),
    /// Answer to an append: the receiver follows, but has no room for the entries.
    #[serde(rename = "NoRoom")]
    DiskFull,
}

/// A vote request or a pre-vote.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Ballot {
    pub(crate) asked: VoteAsked,
    pub(crate) why: Candidacy,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Candidacy {
    /// Pre-vote: the sender is not a candidate yet and asks whether this member would want another
    /// leader. The answer is [`PreVoteAnswer`] and binds no one.
    #[serde(rename = "Sounding")]
    PreVote,
    /// The candidate has not heard from a leader.
    Silence,
    /// The leader of this term hands over. So its lease is no reason to refuse.
    HandedOver { term: u64 },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PreVoteAnswer {
    /// This member has not heard from its leader for a while either.
    pub(crate) misses_leader: bool,
}

/// The leader asks a member to take over from it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HandOver {
    /// The term in which the sender leads. In any other term, the request has come too late.
    pub(crate) term: u64,
}

/// Announces a snapshot. Sent before its bytes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Offer {
    pub(crate) vote: Vote,
    pub(crate) meta: SnapshotMeta,
    /// Size of the snapshot in bytes.
    pub(crate) bytes: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WireError {
    #[error(
        "the message is of format {0}, this muster reads {FORMAT}; run the same version on all managers"
    )]
    Format(u16),
    #[error("the message cannot be read")]
    Unreadable,
    #[error("the message takes {0} bytes and may take at most {MESSAGE_BYTES_MAX}")]
    TooLarge(usize),
}

pub(crate) fn encode<T: Serialize>(value: &T) -> Result<Vec<u8>, WireError> {
    encoded(|bytes| rmp_serde::encode::write_named(bytes, value))
}

fn encoded(
    write: impl FnOnce(&mut Vec<u8>) -> Result<(), rmp_serde::encode::Error>,
) -> Result<Vec<u8>, WireError> {
    let mut bytes = FORMAT.to_be_bytes().to_vec();
    write(&mut bytes).map_err(|_| WireError::Unreadable)?;
    if bytes.len() > MESSAGE_BYTES_MAX {
        Err(WireError::TooLarge(bytes.len()))
    } else {
        Ok(bytes)
    }
}

pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, WireError> {
    rmp_serde::from_slice(envelope_of(bytes)?).map_err(|_| WireError::Unreadable)
}

fn envelope_of(bytes: &[u8]) -> Result<&[u8], WireError> {
    if bytes.len() > MESSAGE_BYTES_MAX {
        return Err(WireError::TooLarge(bytes.len()));
    }
    let (format, rest) = bytes
        .split_first_chunk::<2>()
        .ok_or(WireError::Unreadable)?;
    match u16::from_be_bytes(*format) {
        FORMAT => Ok(rest),
        newer => Err(WireError::Format(newer)),
    }
}

/// Like [`encode`], but reuses the encoded bytes of the entries.
pub(crate) fn encode_append(sealed: &Envelope<Append>) -> Result<Vec<u8>, WireError> {
    // Destructured, so that a new field cannot be forgotten here.
    let Envelope {
        cluster,
        incarnation,
        from,
        to,
        body,
    } = sealed;
    let Append {
        vote,
        prev_log_id,
        entries,
        leader_commit,
    } = body;
    encoded(|bytes| {
        write_map_len(bytes, 5)?;
        write_field(bytes, "cluster", cluster)?;
        write_field(bytes, "incarnation", incarnation)?;
        write_field(bytes, "from", from)?;
        write_field(bytes, "to", to)?;
        write_str(bytes, "body")?;
        write_map_len(bytes, 4)?;
        write_field(bytes, "vote", vote)?;
        write_field(bytes, "prev_log_id", prev_log_id)?;
        write_str(bytes, "entries")?;
        write_array_len(bytes, batch::length(entries)?)?;
        entries
            .iter()
            .try_for_each(|entry| encode_entry(entry, bytes))?;
        write_field(bytes, "leader_commit", leader_commit)
    })
}

/// Like [`decode`]. The entries keep the bytes with which they arrived.
pub(crate) fn decode_append(bytes: &[u8]) -> Result<Envelope<Append>, WireError> {
    read_envelope(&mut envelope_of(bytes)?).ok_or(WireError::Unreadable)
}

fn read_envelope(rest: &mut &[u8]) -> Option<Envelope<Append>> {
    let (mut cluster, mut incarnation, mut from, mut to, mut body) = (None, None, None, None, None);
    for _ in 0..read_map_len(rest).ok()? {
        match read(rest)? {
            "cluster" => cluster = read(rest),
            "incarnation" => incarnation = read(rest),
            "from" => from = read(rest),
            "to" => to = read(rest),
            "body" => body = Some(read_append(rest)?),
            // A field of a later version.
            _ => drop(take(rest)?),
        }
    }
    Some(Envelope {
        cluster: cluster?,
        incarnation: incarnation?,
        from: from?,
        to: to?,
        body: body?,
    })
}

fn read_append(rest: &mut &[u8]) -> Option<Append> {
    let (mut vote, mut prev_log_id, mut entries, mut leader_commit) = (None, None, None, None);
    for _ in 0..read_map_len(rest).ok()? {
        match read(rest)? {
            "vote" => vote = read(rest),
            "prev_log_id" => prev_log_id = read(rest),
            "entries" => {
                let count = read_array_len(rest).ok()?;
                entries = Some(
                    (0..count)
                        .map(|_| decode_entry(rest))
                        .collect::<Option<Vec<_>>>()?,
                );
            }
            "leader_commit" => leader_commit = read(rest),
            // A field of a later version.
            _ => drop(take(rest)?),
        }
    }
    let (prev_log_id, leader_commit) = (prev_log_id?, leader_commit?);
    Some(Append {
        vote: vote?,
        prev_log_id,
        entries: entries?,
        leader_commit,
    })
}

/// Returns how many of the first entries fit in one message. At least one.
pub(crate) fn fitting(append: &Append) -> usize {
    let mut room = MESSAGE_BYTES_MAX - ENVELOPE_BYTES_MAX;
    let fitting = append.entries.iter().take_while(|entry| {
        let bytes = batch::encoded_len(entry);
        let fits = bytes <= room;
        room = room.saturating_sub(bytes);
        fits
    });
    fitting.count().max(1)
}

#[cfg(test)]
mod tests {
    use muster_core::command::{Command, Entry, LOG_FORMAT};
    use muster_types::{id::ServiceId, service::ServiceSpec, time::Timestamp};
    use openraft::{CommittedLeaderId, EntryPayload, LogId};

    use super::*;
    use crate::raft::Batch;

    fn append(name_bytes: usize, entries: u64) -> Append {
        let command = Command::CreateService {
            id: ServiceId::from_bits(2),
            spec: Box::new(ServiceSpec::new("a".repeat(name_bytes), "app:1")),
        };
        let entry = Entry {
            format: LOG_FORMAT,
            at: Timestamp::EPOCH,
            request: None,
            command,
        };
        let batch = Batch::new(vec![entry]);
        let entry = |index| openraft::Entry::<TypeConfig> {
            log_id: LogId::new(CommittedLeaderId::new(1, 1), index),
            payload: EntryPayload::Normal(batch.clone()),
        };
        Append {
            vote: Vote::new_committed(1, 1),
            prev_log_id: None,
            entries: (1..=entries).map(entry).collect(),
            leader_commit: None,
        }
    }

    fn envelope<T>(body: T) -> Envelope<T> {
        Envelope {
            cluster: ClusterId::from_bits(7),
            incarnation: 1,
            from: 3,
            to: 4,
            body,
        }
    }

    #[test]
    fn a_message_arrives_as_it_was_sent() {
        let sent = envelope(append(10, 3));
        let bytes = encode_append(&sent).unwrap();
        assert_eq!(
            bytes,
            encode(&sent).unwrap(),
            "the same bytes as by rmp_serde"
        );
        let arrived = decode_append(&bytes).unwrap();
        assert_eq!(
            (arrived.from, arrived.to, arrived.incarnation),
            (sent.from, sent.to, sent.incarnation)
        );
        assert_eq!(arrived.cluster, sent.cluster);
        assert_eq!(arrived.body.entries, sent.body.entries);
        assert_eq!(
            encode_append(&arrived),
            Ok(bytes.clone()),
            "it goes on as it came"
        );
        assert_eq!(
            decode::<Envelope<Append>>(&bytes).unwrap().body.entries,
            sent.body.entries
        );
    }

    #[test]
    fn a_message_has_the_bytes_that_the_first_release_reads() {
        let bytes = b"\x00\x01\x85\xa7cluster\xb90000000000000000000000007\xabincarnation\x01\
            \xa4from\x03\xa2to\x04\xa4body\x84\
            \xa4vote\x82\xa9leader_id\x82\xa4term\x01\xa7node_id\x01\xa9committed\xc3\
            \xabprev_log_id\xc0\xa7entries\x90\xadleader_commit\xc0";
        assert_eq!(
            encode_append(&envelope(append(0, 0))).as_deref(),
            Ok(&bytes[..])
        );
    }

    #[test]
    fn another_format_and_nonsense_are_told_apart() {
        let mut bytes = encode(&envelope(HandOver { term: 4 })).unwrap();
        assert_eq!(
            decode::<Envelope<HandOver>>(&bytes[..bytes.len() - 1]),
            Err(WireError::Unreadable)
        );
        assert_eq!(
            decode::<Envelope<HandOver>>(&[]),
            Err(WireError::Unreadable)
        );
        bytes[..2].copy_from_slice(&(FORMAT + 1).to_be_bytes());
        assert_eq!(
            decode::<Envelope<HandOver>>(&bytes),
            Err(WireError::Format(FORMAT + 1))
        );
    }

    #[test]
    fn as_many_entries_go_as_fit() {
        let large = append(1 << 20, 9);
        let fitting = fitting(&large);
        assert!((1..9).contains(&fitting), "{fitting}");
        let cut = Append {
            entries: large.entries[..fitting].to_vec(),
            ..large.clone()
        };
        assert!(encode(&envelope(cut)).is_ok());
        let more = Append {
            entries: large.entries[..=fitting].to_vec(),
            ..large
        };
        assert!(matches!(
            encode(&envelope(more)),
            Err(WireError::TooLarge(_))
        ));
    }
}
