//! Encodes and decodes the managers' Raft messages. No other file does so.
//!
//! ```text
//! format (2) | envelope: MessagePack with names
//! ```
//!
//! A version that does not know a field skips it. A change that an older version could misread
//! raises the format, and the older version rejects such a message. The entries inside have formats
//! of their own.

use muster_types::id::ClusterId;
use openraft::EntryPayload;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::{
    consensus::{SnapshotMeta, TypeConfig, Vote},
    platform::transport::MESSAGE_BYTES_MAX,
    raft_types::entry,
};

pub(crate) type Append = openraft::raft::AppendEntriesRequest<TypeConfig>;
pub(crate) type Appended = openraft::raft::AppendEntriesResponse<u64>;
pub(crate) type RaftVoteRequest = openraft::raft::VoteRequest<u64>;
pub(crate) type VoteGiven = openraft::raft::VoteResponse<u64>;
pub(crate) type SnapshotTaken = openraft::raft::SnapshotResponse<u64>;

const FORMAT: u16 = 1;
/// Maximum size of what surrounds the entries of a message.
const ENVELOPE_BYTES_MAX: usize = 16 << 10;

/// Sender, receiver and cluster of a message. The body of a message that went astray is ignored.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Envelope<T> {
    pub cluster: ClusterId,
    /// Incarnation of the sender's state. Zero if the sender has no state yet.
    pub incarnation: u64,
    /// The sender's Raft id.
    pub from: u64,
    /// The receiver's Raft id.
    pub to: u64,
    pub body: T,
}

/// The response to a message.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Reply<T> {
    Given(T),
    /// The receiver does not accept messages from the sender.
    #[serde(rename = "Refused")]
    Rejected(MessageError),
    /// Response to an append: the receiver follows, but has no room for the entries.
    #[serde(rename = "NoRoom")]
    DiskFull,
}

/// A vote request or a pre-vote.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Ballot {
    #[serde(rename = "asked")]
    pub(crate) vote_request: RaftVoteRequest,
    pub(crate) why: Candidacy,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Candidacy {
    /// Pre-vote: the sender is not a candidate yet and queries whether this member would want another
    /// leader. The response is [`PreVoteResponse`] and binds no one.
    #[serde(rename = "Sounding")]
    PreVote,
    /// The candidate has no contact with a leader.
    Silence,
    /// The leader of this term hands over. So its lease is no reason to reject.
    HandedOver { term: u64 },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "PreVoteAnswer")]
pub(crate) struct PreVoteResponse {
    /// This member has had no contact with its leader for a while either.
    pub(crate) misses_leader: bool,
    /// The newest log format that the member reads. Versions up to 0.3 leave it out.
    #[serde(default)]
    pub(crate) log_format: Option<u16>,
}

/// The leader requests that a member take over from it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HandOver {
    /// The term in which the sender leads. In any other term, the request has come too late.
    pub(crate) term: u64,
}

/// Announces a snapshot. Sent before its bytes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Offer {
    pub vote: Vote,
    pub meta: SnapshotMeta,
    /// Size of the snapshot in bytes.
    pub bytes: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WireError {
    #[error(
        "the message has format {0}, but this version reads format {FORMAT}; run the same version on all managers"
    )]
    Format(u16),
    #[error("the message cannot be read")]
    Unreadable,
    #[error("the message takes {0} bytes and may take at most {MESSAGE_BYTES_MAX}")]
    TooLarge(usize),
}

/// Reasons for rejecting a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum MessageError {
    #[error("the message comes from cluster {found}, but this manager belongs to {expected}")]
    OtherCluster {
        expected: ClusterId,
        found: ClusterId,
    },
    #[error("the message is for manager {meant}, but this is manager {me}")]
    NotMe { meant: u64, me: u64 },
    #[error(
        "the message names manager {said} as its sender, but the sender's certificate does not"
    )]
    NotItself { said: u64 },
    #[error("manager {0} is no longer a manager of the cluster")]
    Retired(u64),
    #[error("the cluster was recovered: it is in incarnation {now}, but the message is from {old}")]
    Superseded { old: u64, now: u64 },
}

pub fn encode<T: Serialize>(value: &T) -> Result<Vec<u8>, WireError> {
    let mut bytes = FORMAT.to_be_bytes().to_vec();
    muster_codec::encode_into(&mut bytes, value).map_err(|_| WireError::Unreadable)?;
    if bytes.len() > MESSAGE_BYTES_MAX {
        Err(WireError::TooLarge(bytes.len()))
    } else {
        Ok(bytes)
    }
}

pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, WireError> {
    muster_codec::decode(envelope_of(bytes)?).map_err(|_| WireError::Unreadable)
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

/// Like [`encode`]. It is not generic, so the encoder of entries is compiled only in this crate.
pub(crate) fn encode_append(append: &Envelope<Append>) -> Result<Vec<u8>, WireError> {
    encode(append)
}

/// Like [`decode`], but entries of a newer format keep the fields that this version does not know.
/// This manager stores and acknowledges such an entry before it stops at it. The newer version that
/// replaces it must find the whole entry in the log.
pub(crate) fn decode_append(bytes: &[u8]) -> Result<Envelope<Append>, WireError> {
    let mut append: Envelope<Append> = decode(bytes)?;
    let mut untyped: Option<rmpv::Value> = None;
    for (position, entry) in append.body.entries.iter_mut().enumerate() {
        if let EntryPayload::Normal(batch) = &mut entry.payload
            && batch.is_of_newer_format()
        {
            let message = match &mut untyped {
                Some(message) => message,
                empty => empty.insert(decode(bytes)?),
            };
            let original = &message["body"]["entries"][position]["payload"]["Normal"];
            if original.is_nil() {
                return Err(WireError::Unreadable);
            }
            *batch = batch.with_original(original.clone());
        }
    }
    Ok(append)
}

/// Returns how many of the first entries fit in one message. At least one.
pub(crate) fn fitting(append: &Append) -> usize {
    let mut room = MESSAGE_BYTES_MAX - ENVELOPE_BYTES_MAX;
    let fitting = append.entries.iter().take_while(|entry| {
        let bytes = entry::encoded_len(entry);
        let fits = bytes <= room;
        room = room.saturating_sub(bytes);
        fits
    });
    fitting.count().max(1)
}

#[cfg(test)]
mod tests {
    use muster_core::{
        command::{Command, CommandEntry},
        formats::LOG_FORMAT,
    };
    use muster_types::{id::ServiceId, service::ServiceSpec, time::Timestamp};
    use openraft::{CommittedLeaderId, LogId};
    use rmpv::Value;

    use super::*;
    use crate::consensus::Batch;

    fn append(name_bytes: usize, entries: u64) -> Append {
        let command = Command::CreateService {
            id: ServiceId::from_bits(2),
            spec: Box::new(ServiceSpec::new("a".repeat(name_bytes), "app:1")),
        };
        let entry = CommandEntry {
            call: None,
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
        let bytes = encode(&sent).unwrap();
        let arrived = decode_append(&bytes).unwrap();
        assert_eq!(
            (arrived.from, arrived.to, arrived.incarnation),
            (sent.from, sent.to, sent.incarnation)
        );
        assert_eq!(arrived.cluster, sent.cluster);
        assert_eq!(arrived.body.entries, sent.body.entries);
        assert_eq!(encode(&arrived), Ok(bytes), "it goes on as it came");
    }

    #[test]
    fn an_entry_of_a_newer_format_keeps_its_unknown_fields() {
        let mut sent = envelope(append(10, 2));
        let EntryPayload::Normal(batch) = &mut sent.body.entries[1].payload else {
            panic!("an entry with commands")
        };
        let command = muster_codec::encode(&batch.entries()[0].command).unwrap();
        let map = |fields: Vec<(&str, Value)>| {
            Value::Map(
                fields
                    .into_iter()
                    .map(|(name, value)| (name.into(), value))
                    .collect(),
            )
        };
        let newer = map(vec![
            ("format", (LOG_FORMAT + 1).into()),
            ("at", 7.into()),
            ("unknown", Value::Binary(b"kept".to_vec())),
            ("command", muster_codec::decode(&command).unwrap()),
        ]);
        *batch = batch.with_original(map(vec![("entries", Value::Array(vec![newer]))]));

        let bytes = encode(&sent).unwrap();
        let arrived = decode_append(&bytes).unwrap();
        let stored = entry::encode_entry(&arrived.body.entries[1]).unwrap();
        assert!(stored.windows(4).any(|part| part == b"kept"));
        assert_eq!(encode(&arrived), Ok(bytes));
    }

    #[test]
    fn a_message_has_the_bytes_that_the_first_release_reads() {
        let bytes = b"\x00\x01\x85\xa7cluster\xb90000000000000000000000007\xabincarnation\x01\
            \xa4from\x03\xa2to\x04\xa4body\x84\
            \xa4vote\x82\xa9leader_id\x82\xa4term\x01\xa7node_id\x01\xa9committed\xc3\
            \xabprev_log_id\xc0\xa7entries\x90\xadleader_commit\xc0";
        assert_eq!(encode(&envelope(append(0, 0))).as_deref(), Ok(&bytes[..]));
    }

    #[test]
    fn another_format_is_distinguished_from_garbage() {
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

    #[test]
    fn fuzz_appends() {
        muster_fuzz::bytes(&[encode(&envelope(append(10, 1))).unwrap()], |input| {
            decode_append(input).is_ok_and(|arrived| encode(&arrived).is_ok())
        });
    }
}
