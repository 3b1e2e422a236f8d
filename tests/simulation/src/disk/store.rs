//! A store that takes the place of the manager's journal and is a journal of batches too. A crash
//! loses or tears what was not synced: each sector at the end of the journal reaches the disk
//! completely or not at all. Like the real store, this one then continues with the batches before
//! the first one whose checksum is wrong. The tests of the storage check that the real store does
//! so.
//!
//! Damage to synced data is different. No manager may continue with it.

use std::{
    collections::BTreeMap,
    hash::{DefaultHasher, Hasher},
    io,
    sync::Arc,
};

use muster_raft::platform::{Pair, Store, Write};

use crate::{chance::SeededRng, disk::Inner};

pub(super) type Rows = BTreeMap<Vec<u8>, Vec<u8>>;

/// Number of bytes that a disk writes completely or not at all.
const SECTOR_BYTES: usize = 512;
/// Length and checksum before each batch of the journal.
const HEADER_BYTES: usize = 16;

#[derive(Debug, Default)]
pub(crate) struct StoreImage {
    pub(crate) made: bool,
    now: Rows,
    durable: Rows,
    unsynced: Vec<Vec<Write>>,
    /// The damaged row as it was before.
    damaged: Option<Pair>,
}

fn write(rows: &mut Rows, batch: &[Write]) {
    for write in batch {
        match write {
            Write::Put { key, value } => drop(rows.insert(key.clone(), value.clone())),
            Write::Delete { key } => drop(rows.remove(key)),
        }
    }
}

/// Returns the bytes of a batch in the journal.
fn framed(batch: &[Write]) -> Vec<u8> {
    let mut body = Vec::new();
    for write in batch {
        let (key, value) = match write {
            Write::Put { key, value } => (key, value.as_slice()),
            Write::Delete { key } => (key, [].as_slice()),
        };
        body.extend([key.as_slice(), value].concat());
    }
    let header = [
        (body.len() as u64).to_be_bytes(),
        checksum(&body).to_be_bytes(),
    ]
    .concat();
    [header, body].concat()
}

fn checksum(body: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(body);
    hasher.finish()
}

/// Zeroes the parts of the unsynced journal that did not reach the disk.
fn tear(journal: &mut [u8], chance: &SeededRng) {
    if chance.permille(500) {
        // The kernel wrote in order. In some crashes everything reached the disk.
        let bytes = journal.len() as u64;
        let kept = usize::try_from(chance.below(bytes + bytes / 4 + 1))
            .unwrap_or(0)
            .min(journal.len());
        journal[kept..].fill(0);
    } else {
        // The kernel wrote the sectors in any order.
        journal
            .chunks_mut(SECTOR_BYTES)
            .filter(|_| chance.permille(150))
            .for_each(|sector| sector.fill(0));
    }
}

/// Returns the number of batches before the first one that is incomplete or has a wrong checksum.
fn whole(journal: &[u8]) -> usize {
    let mut rest = journal;
    let mut batches = 0;
    while let Some((length, after)) = rest.split_first_chunk::<8>()
        && let Some((sum, after)) = after.split_first_chunk::<8>()
        && let Some(body) =
            after.get(..usize::try_from(u64::from_be_bytes(*length)).unwrap_or(usize::MAX))
        && checksum(body) == u64::from_be_bytes(*sum)
    {
        rest = &rest[HEADER_BYTES + body.len()..];
        batches += 1;
    }
    batches
}

impl StoreImage {
    pub(crate) fn rows(&self) -> &Rows {
        &self.now
    }

    pub(super) fn crash(&mut self, chance: &SeededRng) {
        let mut journal: Vec<u8> = self
            .unsynced
            .iter()
            .flat_map(|batch| framed(batch))
            .collect();
        tear(&mut journal, chance);
        let whole = whole(&journal);
        for batch in self.unsynced.drain(..).take(whole) {
            write(&mut self.durable, &batch);
        }
        self.now = self.durable.clone();
    }

    /// Flips a bit in a synced row, or removes a whole log record, while no process uses the store.
    /// Returns false if there is nothing to damage or something is damaged already.
    pub(crate) fn damage(&mut self, chance: &SeededRng) -> bool {
        // The other rows do not show that the last row is missing. The real store detects this with
        // its watermark.
        let last = self.durable.keys().next_back().cloned();
        let keys: Vec<Vec<u8>> = self
            .durable
            .keys()
            .filter(|key| Some(*key) != last.as_ref())
            .cloned()
            .collect();
        let Some(key) = chance
            .pick(&keys)
            .filter(|_| self.damaged.is_none() && self.unsynced.is_empty())
        else {
            return false;
        };
        let Some(value) = self.durable.get_mut(key) else {
            return false;
        };
        self.damaged = Some((key.clone(), value.clone()));
        let entry = key.len() > crate::host::ENTRY_KEY_BYTES_MIN;
        if entry && chance.permille(300) {
            self.durable.remove(key);
        } else {
            let place = usize::try_from(chance.below(value.len() as u64)).unwrap_or(0);
            value[place] ^= 1 << chance.below(8);
        }
        self.now = self.durable.clone();
        true
    }

    pub(crate) fn is_damaged(&self) -> bool {
        self.damaged.is_some()
    }

    /// Restores the damaged row, as if from a copy.
    pub(crate) fn repair(&mut self) {
        if let Some((key, value)) = self.damaged.take() {
            self.durable.insert(key, value);
            self.now = self.durable.clone();
        }
    }
}

#[derive(Debug)]
pub(super) struct SimStore(pub(super) Arc<Inner>);

impl Store for SimStore {
    fn get(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        Ok(self.0.platter().store.now.get(key).cloned())
    }

    fn range(&self, from: &[u8], to: &[u8], bytes_max: usize) -> io::Result<Vec<Pair>> {
        let mut bytes = 0;
        let platter = self.0.platter();
        let rows = platter
            .store
            .now
            .range(from.to_vec()..to.to_vec())
            .take_while(|(_, value)| {
                let more = bytes < bytes_max;
                bytes += value.len();
                more
            });
        Ok(rows
            .map(|(key, value)| (key.clone(), value.clone()))
            .collect())
    }

    fn keys(&self, from: &[u8], to: &[u8]) -> io::Result<Vec<Vec<u8>>> {
        Ok(self
            .0
            .platter()
            .store
            .now
            .range(from.to_vec()..to.to_vec())
            .map(|(key, _)| key.clone())
            .collect())
    }

    fn write(&self, batch: Vec<Write>) -> io::Result<()> {
        self.0.step("a write to the log")?;
        let mut platter = self.0.platter();
        write(&mut platter.store.now, &batch);
        platter.store.unsynced.push(batch);
        Ok(())
    }

    fn make_durable(&self) -> io::Result<()> {
        self.0.sync("a sync of the log")?;
        let image = &mut self.0.platter().store;
        for batch in std::mem::take(&mut image.unsynced) {
            write(&mut image.durable, &batch);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(key: u64, bytes: usize) -> Write {
        Write::Put {
            key: key.to_be_bytes().to_vec(),
            value: vec![7; bytes],
        }
    }

    const BATCHES: u64 = 10;

    /// Builds a batch of several sectors, with its own row and one row that all batches write.
    fn batch(number: u64) -> Vec<Write> {
        vec![put(number, 700), put(99, number as usize)]
    }

    #[test]
    fn a_crash_keeps_synced_data_and_a_prefix_of_whole_unsynced_batches() {
        let mut kept = [0; BATCHES as usize + 1];
        for seed in 0..400 {
            let chance = SeededRng::new(seed, "crash");
            let mut image = StoreImage::default();
            write(&mut image.durable, &[put(0, 10)]);
            image.unsynced = (1..=BATCHES).map(batch).collect();
            image.crash(&chance);
            // The image has the row that was synced, the row that all batches write, and one row
            // for each batch.
            let batches = image.durable.len().saturating_sub(2);
            let mut expected = Rows::new();
            write(&mut expected, &[put(0, 10)]);
            (1..=batches as u64).for_each(|number| write(&mut expected, &batch(number)));
            assert_eq!(image.durable, expected, "seed {seed}");
            kept[batches] += 1;
        }
        assert!(
            kept.iter().all(|times| *times > 0),
            "runs by the number of batches kept, none may be 0: {kept:?}"
        );
    }
}
