//! Reads many blobs with few requests. The library makes one for each blob.

use std::{collections::HashMap, ops::Range};

use bytes::Bytes;
use rayon::prelude::*;
use rustic_core::{DataId, Id, RusticResult, repofile::BlobType};

use super::IndexedRepository;
use crate::store::Store;

/// Unneeded bytes between two blobs that cost less than a request of their own.
pub(crate) const GAP_MAX: u32 = 1 << 20;
/// restic's usual size of a pack, with room for its last blob.
const REQUEST_BYTES_MAX: u32 = 24 << 20;

/// A part of a pack, and the needed blobs in it.
#[derive(Debug, PartialEq)]
struct Request<B> {
    pack: Id,
    range: Range<u32>,
    blobs: Vec<B>,
}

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

/// Makes one request at a time in each of rayon's threads.
pub(crate) fn blobs(
    repository: &IndexedRepository,
    store: &Store,
    blobs: impl IntoIterator<Item = DataId>,
    gap_max: u32,
) -> RusticResult<HashMap<DataId, Bytes>> {
    let place = |blob| {
        let entry = repository.get_index_entry(&blob)?;
        let offset = entry.location.offset;
        let length = entry.location.length;
        Ok((*entry.pack, offset..offset.saturating_add(length), blob))
    };
    let places = blobs.into_iter().map(place).collect::<RusticResult<_>>()?;
    let decode = |blob: &DataId| {
        Ok((
            *blob,
            repository.get_blob_cached(&(**blob).into(), BlobType::Data)?,
        ))
    };
    let fetched = requests(places, gap_max).into_par_iter().map(|request| {
        store.with_part(&request.pack, request.range, || {
            request
                .blobs
                .iter()
                .map(decode)
                .collect::<RusticResult<Vec<_>>>()
        })
    });
    let fetched = fetched.collect::<RusticResult<Vec<_>>>()?;
    Ok(fetched.into_iter().flatten().collect())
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
        assert_eq!(made.into_iter().collect::<Vec<_>>(), expected);
    }
}
