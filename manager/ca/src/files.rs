//! Encryption of secrets and configs with the cluster key. The id of the file and the number of the
//! revision are authenticated, so no content can take the place of another one.

use muster_types::file::{FilePin, SealedContent};

use super::{ClusterKey, SealError};

pub fn seal(key: &ClusterKey, pin: FilePin, content: &[u8]) -> Result<SealedContent, SealError> {
    key.seal(content, &about(pin)).map(SealedContent::new)
}

pub fn open(key: &ClusterKey, pin: FilePin, sealed: &SealedContent) -> Result<Vec<u8>, SealError> {
    key.open(sealed.bytes(), &about(pin))
}

fn about(pin: FilePin) -> Vec<u8> {
    let id = pin.file_id.bits();
    let revision = pin.revision.0;
    [
        b"muster stored file, 1".as_slice(),
        &id.to_be_bytes(),
        &revision.to_be_bytes(),
    ]
    .concat()
}

#[cfg(test)]
mod tests {
    use muster_types::{id::FileId, version::Revision};

    use super::*;

    #[test]
    fn content_opens_only_as_its_own_revision() {
        let key = ClusterKey::generate().unwrap();
        let pin = |id, revision| FilePin {
            file_id: FileId::from_bits(id),
            revision: Revision(revision),
        };
        let sealed = seal(&key, pin(1, 1), b"hunter2").unwrap();
        assert_eq!(open(&key, pin(1, 1), &sealed).unwrap(), b"hunter2");
        for other in [pin(1, 2), pin(2, 1)] {
            assert_eq!(open(&key, other, &sealed), Err(SealError::Unopened));
        }
    }
}
