//! Reads many blobs with few requests to the store. A restore uses it, because the library makes one request for each
//! blob.
//!
//! Blobs that are close to each other in a pack are read as one range. The library still decrypts each blob, but gets
//! its bytes from that range through [`Store::with_part`].

use std::{collections::HashMap, ops::Range};

use bytes::Bytes;
use rayon::prelude::*;
use rustic_core::{DataId, Id, RusticResult, repofile::BlobType};

use super::IndexedRepository;
use crate::store::Store;

/// Maximum number of unneeded bytes between two blobs of one request. Reading them costs less than another request.
pub(crate) const GAP_MAX: u32 = 1 << 20;
/// Maximum size of a request. It is restic's usual size of a pack, with room for a last blob that exceeds it.
const REQUEST_BYTES_MAX: u32 = 24 << 20;

/// A part of a pack, and the needed blobs in it.
#[derive(Debug, PartialEq)]
struct Request<B> {
    pack: Id,
    range: Range<u32>,
    blobs: Vec<B>,
}

/// Groups blobs into requests. Each of the `places` has the pack of a blob and its range there.
fn requests<B>(mut places: Vec<(Id, Range<u32>, B)>, gap_max: u32) -> Vec<Request<B>> {
    places.sort_unstable_by_key(|(pack, range, _)| (*pack, range.start));
    let mut requests: Vec<Request<B>> = Vec::new();
    for (pack, range, blob) in places {
        match requests.last_mut() {
            Some(last)
                if last.pack == pack
                    && range.start.saturating_sub(last.range.end) <= gap_max
                    && range.end - last.range.start <= REQUEST_BYTES_MAX =>
            {
                last.range.end = last.range.end.max(range.end);
                last.blobs.push(blob);
            }
            Some(_) | None => requests.push(Request {
                pack,
                range,
                blobs: vec![blob],
            }),
        }
    }
    requests
}

/// Returns the decrypted content of these blobs. Each of rayon's threads makes one request at a time.
pub(crate) fn blobs(
    repository: &IndexedRepository,
    store: &Store,
    blobs: impl IntoIterator<Item = DataId>,
    gap_max: u32,
) -> RusticResult<HashMap<DataId, Bytes>> {
    let mut places = Vec::new();
    for blob in blobs {
        let entry = repository.get_index_entry(&blob)?;
        let offset = entry.location.offset;
        let end = offset.saturating_add(entry.location.length);
        places.push((*entry.pack, offset..end, blob));
    }
    let fetched = requests(places, gap_max).into_par_iter().map(|request| {
        store.with_part(&request.pack, request.range, || {
            decode(repository, &request.blobs)
        })
    });
    let fetched = fetched.collect::<RusticResult<Vec<_>>>()?;
    Ok(fetched.into_iter().flatten().collect())
}

fn decode(repository: &IndexedRepository, blobs: &[DataId]) -> RusticResult<Vec<(DataId, Bytes)>> {
    let mut decoded = Vec::new();
    for blob in blobs {
        let content = repository.get_blob_cached(&(**blob).into(), BlobType::Data)?;
        decoded.push((*blob, content));
    }
    Ok(decoded)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neighbours_in_a_pack_share_a_request() {
        let [a, b] = ["a", "b"].map(|digit| digit.repeat(64).parse::<Id>().unwrap());
        let far = GAP_MAX * 2;
        let huge = GAP_MAX * 2 + REQUEST_BYTES_MAX;
        let places = vec![
            (a, 500..600, 1),
            (b, 600..700, 2),
            (a, 0..100, 3),
            (a, far..huge, 4),
            (a, huge..huge + 1, 5),
        ];
        let made = requests(places, GAP_MAX)
            .into_iter()
            .map(|one| (one.pack, one.range, one.blobs));
        let expected = [
            (a, 0..600, vec![3, 1]),
            (a, far..huge, vec![4]),
            (a, huge..huge + 1, vec![5]),
            (b, 600..700, vec![2]),
        ];
        assert_eq!(made.collect::<Vec<_>>(), expected);
    }
}
