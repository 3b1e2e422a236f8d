//! Encodes Raft entries for the log, and knows their encoded size.

use muster_codec::EncodeError;
use openraft::EntryPayload;

use crate::raft_types::TypeConfig;

/// Maximum size of a log id. A batch that is proposed again gets another one.
const LOG_ID_BYTES_MAX: usize = 64;

/// Encodes an entry for the log, and remembers its size.
pub(crate) fn encode_entry(entry: &openraft::Entry<TypeConfig>) -> Result<Vec<u8>, EncodeError> {
    let bytes = muster_codec::encode(entry)?;
    remember_size(entry, bytes.len());
    Ok(bytes)
}

/// Decodes an entry of the log, and remembers its size.
pub(crate) fn decode_entry(bytes: &[u8]) -> Option<openraft::Entry<TypeConfig>> {
    let entry = muster_codec::decode(bytes).ok()?;
    remember_size(&entry, bytes.len());
    Some(entry)
}

fn remember_size(entry: &openraft::Entry<TypeConfig>, bytes: usize) {
    if let EntryPayload::Normal(batch) = &entry.payload {
        batch.entry_bytes(|| bytes);
    }
}

/// Returns an upper bound of the encoded size of an entry.
pub(crate) fn encoded_len(entry: &openraft::Entry<TypeConfig>) -> usize {
    let count = || muster_codec::encoded_len(entry);
    match &entry.payload {
        EntryPayload::Normal(batch) => {
            let bytes = batch.entry_bytes(count);
            bytes.saturating_add(LOG_ID_BYTES_MAX)
        }
        EntryPayload::Blank | EntryPayload::Membership(_) => count(),
    }
}

/// Returns the encoded size of a list of entries. It encodes them all.
pub(crate) fn exact_len(entries: &[openraft::Entry<TypeConfig>]) -> usize {
    muster_codec::encoded_len(entries)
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
    use crate::raft_types::Batch;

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
            command::CommandEntry::new(Timestamp::from_millis(7), request, command)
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
