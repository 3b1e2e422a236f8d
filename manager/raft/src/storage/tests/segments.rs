//! Tests what the journal keeps while segments are added and deleted.

use rand::{Rng, SeedableRng, rngs::StdRng};

use super::*;

const SEGMENT_BYTES: u64 = 4 << 10;

fn made() -> TestDir {
    let dir = TestDir::new();
    drop(dir.open());
    dir
}

fn short(dir: &TestDir) -> Journal {
    Journal::open_with(&dir.path(), SEGMENT_BYTES).unwrap()
}

fn sync(journal: &Journal) {
    journal.make_durable().unwrap();
    journal.tidy_up().unwrap();
}

fn segments(dir: &TestDir) -> Vec<PathBuf> {
    let mut found: Vec<_> = fs::read_dir(dir.path().join("log"))
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .collect();
    found.sort();
    found
}

fn numbered(number: u64, value: Vec<u8>) -> Write {
    Write::Put {
        key: number.to_be_bytes().to_vec(),
        value,
    }
}

/// Returns a store with many segments. A value in the first one is written once and must stay
/// readable for ever.
fn grown() -> TestDir {
    let dir = made();
    let journal = short(&dir);
    journal
        .write(vec![Write::Put {
            key: b"kept".to_vec(),
            value: b"from the first".to_vec(),
        }])
        .unwrap();
    for number in 0..40 {
        journal.write(vec![numbered(number, vec![7; 900])]).unwrap();
        sync(&journal);
    }
    drop(journal);
    assert!(segments(&dir).len() > 5);
    dir
}

#[test]
fn any_history_reads_as_a_map_before_and_after_a_restart() {
    let mut random = StdRng::seed_from_u64(1);
    let dir = made();
    let mut journal = short(&dir);
    let mut expected = BTreeMap::new();
    let mut begun = 0;
    for step in 0..3_000 {
        let batch: Vec<Write> = (0..random.random_range(1..4))
            .map(
                |_| match (u64::from(random.random::<u8>()), random.random_bool(0.4)) {
                    (number, true) => Write::Delete {
                        key: number.to_be_bytes().to_vec(),
                    },
                    (number, false) => {
                        numbered(number, vec![random.random(); random.random_range(0..200)])
                    }
                },
            )
            .collect();
        for write in &batch {
            match write.clone() {
                Write::Put { key, value } => drop(expected.insert(key, value)),
                Write::Delete { key } => drop(expected.remove(&key)),
            }
        }
        journal.write(batch).unwrap();
        sync(&journal);
        begun = begun.max(segments(&dir).len());
        if step % 100 == 0 {
            drop(journal);
            journal = short(&dir);
            let all = journal.range(&[], &[0xFF], usize::MAX).unwrap();
            assert!(all.into_iter().eq(expected.clone()), "after {step} batches");
        }
    }
    assert!(begun > 3);
}

#[test]
fn endless_writes_and_deletions_take_a_bounded_room() {
    let dir = made();
    let journal = short(&dir);
    journal
        .write(vec![Write::Put {
            key: b"kept".to_vec(),
            value: b"from the first".to_vec(),
        }])
        .unwrap();
    for number in 0..2_000_u64 {
        let deleted = number.checked_sub(20).map(|old| Write::Delete {
            key: old.to_be_bytes().to_vec(),
        });
        let batch = deleted
            .into_iter()
            .chain([numbered(number, vec![7; 500])])
            .collect();
        journal.write(batch).unwrap();
        sync(&journal);
        let bytes: u64 = segments(&dir)
            .iter()
            .map(|path| fs::metadata(path).unwrap().len())
            .sum();
        // Twice the twenty remaining values, plus the spare segments.
        assert!(
            bytes < 2 * 20 * 550 + 5 * SEGMENT_BYTES,
            "{bytes} bytes after {number}"
        );
    }
    assert_eq!(journal.get(b"kept").unwrap().unwrap(), b"from the first");
}

#[test]
fn harm_to_any_segment_is_rejected_and_nothing_is_changed() {
    let count = segments(&grown()).len();
    for place in 0..count {
        let harms: [(&str, Harm); 4] = [
            ("gone", |path| fs::remove_file(path).unwrap()),
            ("a byte", |path| {
                let mut bytes = fs::read(path).unwrap();
                let middle = bytes.len() / 2;
                bytes[middle] ^= 1;
                fs::write(path, bytes).unwrap();
            }),
            ("its beginning", |path| {
                fs::File::options()
                    .write(true)
                    .open(path)
                    .unwrap()
                    .write_all_at(&[0xA5; 64], 0)
                    .unwrap();
            }),
            ("cut short", |path| {
                let file = fs::File::options().write(true).open(path).unwrap();
                file.set_len(file.metadata().unwrap().len() - 1).unwrap();
            }),
        ];
        for (name, harm) in harms {
            let dir = grown();
            // The newest segment is empty if it was just begun. The one before it is then the last
            // with any data.
            if place + 1 == count && fs::metadata(&segments(&dir)[place]).unwrap().len() < 100 {
                continue;
            }
            harm(&segments(&dir)[place]);
            let before = dir.contents();
            let rejected = Journal::open(&dir.path())
                .map(drop)
                .expect_err(name)
                .to_string();
            assert!(
                rejected.contains("is damaged"),
                "{name} of segment {place}: {rejected}"
            );
            assert!(before == dir.contents(), "{name} of segment {place}");
        }
    }
}
