//! Tests the storage as openraft uses it, and the errors for a directory that is not as it was left.

mod power;
mod segments;
mod space;
mod torn;

use std::{collections::BTreeMap, fs, os::unix::fs::FileExt, path::PathBuf, sync::Arc};

use muster_core::{
    command::{self, Command},
    formats::LOG_FORMAT,
    state::State,
};
use muster_types::{id::ServiceId, time::Timestamp};
use openraft::{
    EntryPayload, RaftLogReader, RaftSnapshotBuilder,
    entry::RaftEntry,
    storage::{RaftLogStorage, RaftLogStorageExt, RaftStateMachine},
    testing::{StoreBuilder, Suite, blank_ent, log_id},
};
use tempfile::TempDir;

use super::*;
use crate::{
    consensus::state_machine::StateMachine,
    platform::store::{Store, Write},
    raft_types::{Batch, SnapshotMeta, TypeConfig, Vote},
    storage::{
        disk::HostDisk,
        files::watched::{Sync, watch},
        log::LIMITED_BYTES_MAX,
    },
};

type Entry = openraft::Entry<TypeConfig>;

/// The only segment of a young log.
const SEGMENT: &str = "log/00000000000000000001.log";

/// Advice to the user about a lost store.
const GO_ON: &str = "move the directories manager, member and agent out of DATA; if the cluster has other \
     managers, run `muster node rm --force NODE` for this node on one of them and join again with a token; \
     if this was the only one, restore a backup with `muster restore FILE`, or create a new cluster with \
     `muster init`";

fn disk() -> Arc<dyn Disk> {
    Arc::new(HostDisk)
}

struct TestDir {
    parent: TempDir,
}

impl TestDir {
    fn new() -> Self {
        Self {
            parent: TempDir::new().unwrap(),
        }
    }

    fn path(&self) -> PathBuf {
        self.parent.path().join("manager")
    }

    fn open(&self) -> OpenedStorage {
        open(&disk(), &self.path(), IfMissing::Create).unwrap()
    }

    fn rejected(&self) -> String {
        let rejected = open(&disk(), &self.path(), IfMissing::Fail)
            .unwrap_err()
            .to_string();
        let rejected = rejected.replace(&self.path().display().to_string(), "DIR");
        rejected.replace(&self.parent.path().display().to_string(), "DATA")
    }

    /// Returns a directory with entries 0 to 10 of term 1, a vote, a commit mark, a snapshot and a
    /// purge up to 2.
    async fn filled() -> Self {
        let dir = Self::new();
        let mut opened = dir.open();
        opened
            .log
            .save_vote(&Vote::new_committed(1, 1))
            .await
            .unwrap();
        opened
            .log
            .blocking_append((0..10).map(|index| blank_ent::<TypeConfig>(1, 1, index)))
            .await
            .unwrap();
        opened
            .log
            .save_committed(Some(log_id(1, 1, 8)))
            .await
            .unwrap();
        let mut machine = StateMachine::new(
            opened.snapshots,
            Default::default(),
            opened.log.failure().clone(),
        );
        let entries = opened.log.try_get_log_entries(0..9).await.unwrap();
        machine.apply(entries).await.unwrap();
        machine
            .get_snapshot_builder()
            .await
            .build_snapshot()
            .await
            .unwrap();
        opened.log.purge(log_id(1, 1, 2)).await.unwrap();
        opened
            .log
            .blocking_append([blank_ent::<TypeConfig>(1, 1, 10)])
            .await
            .unwrap();
        dir
    }

    /// Returns every file in the directory.
    fn contents(&self) -> BTreeMap<PathBuf, Vec<u8>> {
        let mut files = BTreeMap::new();
        let mut dirs = vec![self.path()];
        while let Some(dir) = dirs.pop() {
            for entry in fs::read_dir(dir).unwrap() {
                let path = entry.unwrap().path();
                if path.is_dir() {
                    dirs.push(path);
                } else {
                    files.insert(path.clone(), fs::read(path).unwrap());
                }
            }
        }
        files
    }

    fn change(&self, change: impl FnOnce(&Journal)) {
        let store = Journal::open(&self.path()).unwrap();
        change(&store);
        store.make_durable().unwrap();
    }
}

struct Builder;

impl StoreBuilder<TypeConfig, Log, StateMachine, TestDir> for Builder {
    async fn build(&self) -> Result<(TestDir, Log, StateMachine), crate::raft_types::StorageError> {
        let dir = TestDir::new();
        let opened = dir.open();
        let machine = StateMachine::new(
            opened.snapshots,
            Default::default(),
            opened.log.failure().clone(),
        );
        Ok((dir, opened.log, machine))
    }
}

#[test]
fn openraft_s_own_suite_passes() {
    Suite::test_all(Builder).unwrap();
}

#[tokio::test]
async fn a_restart_loses_nothing() {
    let dir = TestDir::filled().await;
    let mut opened = dir.open();
    // The promise without the leadership. A former leader has applied less than it acknowledged,
    // and must be elected again.
    assert_eq!(opened.log.read_vote().await.unwrap(), Some(Vote::new(1, 1)));
    assert_eq!(
        opened.log.read_committed().await.unwrap(),
        Some(log_id(1, 1, 8))
    );
    let bounds = opened.log.get_log_state().await.unwrap();
    assert_eq!(
        (bounds.last_purged_log_id, bounds.last_log_id),
        (Some(log_id(1, 1, 2)), Some(log_id(1, 1, 10)))
    );
    let kept = opened.log.try_get_log_entries(..).await.unwrap();
    assert_eq!(
        kept,
        (3..=10)
            .map(|index| blank_ent::<TypeConfig>(1, 1, index))
            .collect::<Vec<_>>()
    );
    assert_eq!(
        opened.snapshots.newest().unwrap().meta.last_log_id,
        Some(log_id(1, 1, 8))
    );
}

#[tokio::test]
async fn truncated_entries_stay_away() {
    let dir = TestDir::filled().await;
    let mut opened = dir.open();
    opened.log.truncate(log_id(1, 1, 9)).await.unwrap();
    opened
        .log
        .blocking_append([Entry::new_blank(log_id(2, 1, 9))])
        .await
        .unwrap();
    drop(opened);
    let mut opened = dir.open();
    let kept = opened.log.try_get_log_entries(8..).await.unwrap();
    assert_eq!(kept, [blank_ent::<TypeConfig>(1, 1, 8), blank_ent(2, 1, 9)]);
}

#[tokio::test]
async fn a_log_that_a_snapshot_has_overtaken_keeps_nothing_of_its_own() {
    let dir = TestDir::filled().await;
    let mut opened = dir.open();
    // Entry 8 of a later term lies within this log. No other manager has this log's entries 6 to
    // 10.
    opened.log.purge(log_id(2, 1, 8)).await.unwrap();
    opened.log.save_vote(&Vote::new(2, 1)).await.unwrap();
    assert_eq!(opened.log.try_get_log_entries(..).await.unwrap(), []);
    let mut machine = StateMachine::new(
        opened.snapshots.clone(),
        Default::default(),
        opened.log.failure().clone(),
    );
    machine
        .apply([blank_ent::<TypeConfig>(2, 1, 8)])
        .await
        .unwrap();
    machine
        .get_snapshot_builder()
        .await
        .build_snapshot()
        .await
        .unwrap();
    drop((machine, opened));
    let bounds = dir.open().log.get_log_state().await.unwrap();
    assert_eq!(
        (bounds.last_purged_log_id, bounds.last_log_id),
        (Some(log_id(2, 1, 8)), Some(log_id(2, 1, 8)))
    );
}

#[tokio::test]
async fn entries_for_a_follower_begin_at_the_requested_index() {
    let dir = TestDir::filled().await;
    let mut opened = dir.open();
    assert_eq!(
        opened
            .log
            .limited_get_log_entries(3, 5)
            .await
            .unwrap()
            .len(),
        2
    );
    opened
        .log
        .limited_get_log_entries(2, 5)
        .await
        .expect_err("entry 2 is purged, and a log has no holes");
}

#[tokio::test]
async fn entries_to_send_are_bounded_in_bytes_and_never_none() {
    let dir = TestDir::new();
    let mut opened = dir.open();
    let command = Command::RemoveService {
        id: ServiceId::from_bits(1),
    };
    let one = command::CommandEntry {
        call: None,
        format: LOG_FORMAT,
        at: Timestamp::EPOCH,
        request: None,
        command,
    };
    let large = |index| Entry {
        log_id: log_id(1, 1, index),
        payload: EntryPayload::Normal(Batch::new(vec![one.clone(); 30_000])),
    };
    opened.log.blocking_append((0..4).map(large)).await.unwrap();
    let sent = opened.log.limited_get_log_entries(1, 4).await.unwrap();
    assert!((1..3).contains(&sent.len()), "{} entries", sent.len());
    assert_eq!(sent[0], large(1));

    let appended = opened.log.appended().bytes();
    assert!(appended > LIMITED_BYTES_MAX as u64, "{appended} bytes");
    drop(opened);
    assert_eq!(dir.open().log.appended().bytes(), appended);
}

#[tokio::test]
async fn a_changed_byte_in_any_kind_of_record_is_rejected() {
    let dir = TestDir::filled().await;
    let mut entry = b"l".to_vec();
    entry.extend([0, 0, 0, 0, 0, 0, 0, 5, 0, 0]);
    for (key, said) in [
        (b"v".to_vec(), "the vote has a wrong checksum"),
        (b"c".to_vec(), "the commit mark has a wrong checksum"),
        (b"p".to_vec(), "the purge mark has a wrong checksum"),
        (entry, "entry 5 has a wrong checksum"),
    ] {
        let mut whole = Vec::new();
        dir.change(|store| {
            whole = store.get(&key).unwrap().unwrap();
            let mut value = whole.clone();
            *value.last_mut().unwrap() ^= 1;
            store
                .write(vec![Write::Put {
                    key: key.clone(),
                    value,
                }])
                .unwrap();
        });
        assert_eq!(
            dir.rejected(),
            format!("the store in DIR is damaged: {said}; {GO_ON}")
        );
        dir.change(|store| store.write(vec![Write::Put { key, value: whole }]).unwrap());
        dir.open();
    }
}

#[tokio::test]
async fn a_missing_entry_is_rejected() {
    let dir = TestDir::filled().await;
    let mut key = b"l".to_vec();
    key.extend([0, 0, 0, 0, 0, 0, 0, 5, 0, 0]);
    dir.change(|store| store.write(vec![Write::Delete { key }]).unwrap());
    assert!(
        dir.rejected()
            .starts_with("the store in DIR is damaged: entry 5 is missing;")
    );
}

#[tokio::test]
async fn a_log_that_ends_too_early_is_rejected() {
    let dir = TestDir::filled().await;
    let keys = |index| [b"l".as_slice(), &[0, 0, 0, 0, 0, 0, 0, index, 0, 0]].concat();
    dir.change(|store| {
        store
            .write(
                (8..=10)
                    .map(|index| Write::Delete { key: keys(index) })
                    .collect(),
            )
            .unwrap()
    });
    assert!(
        dir.rejected()
            .contains("it ends before entry 8, which was committed"),
        "{}",
        dir.rejected()
    );
}

#[tokio::test]
async fn an_entry_of_a_newer_format_is_rejected() {
    let dir = TestDir::filled().await;
    let mut opened = dir.open();
    let command = Command::RemoveService {
        id: ServiceId::from_bits(1),
    };
    let newer = command::CommandEntry {
        call: None,
        format: LOG_FORMAT + 1,
        at: Timestamp::EPOCH,
        request: None,
        command,
    };
    let payload = EntryPayload::Normal(Batch::new(vec![newer]));
    opened
        .log
        .blocking_append([Entry {
            log_id: log_id(1, 1, 11),
            payload: payload.clone(),
        }])
        .await
        .unwrap();
    assert!(opened.log.try_get_log_entries(11..12).await.is_err());

    let mut machine = StateMachine::new(
        opened.snapshots,
        Default::default(),
        opened.log.failure().clone(),
    );
    let before = machine.applied_state().await.unwrap();
    machine
        .apply([Entry {
            log_id: log_id(1, 1, 11),
            payload,
        }])
        .await
        .unwrap_err();
    assert_eq!(machine.applied_state().await.unwrap(), before);
    drop((machine, opened.log));
    assert_eq!(
        dir.rejected(),
        format!(
            "the log in DIR has an entry of format {}, this muster reads {LOG_FORMAT}; run the \
             muster version that wrote it",
            LOG_FORMAT + 1
        )
    );
}

#[tokio::test]
async fn a_directory_of_another_format_is_rejected() {
    let dir = TestDir::filled().await;
    fs::write(dir.path().join(MARKER), "muster store\nformat 1\n").unwrap();
    assert_eq!(
        dir.rejected(),
        "the store in DIR was written by format 1, this muster reads 2; run the muster version \
         that wrote it"
    );
    fs::write(dir.path().join(MARKER), "something else\n").unwrap();
    assert!(
        dir.rejected()
            .contains("its file STORE is not what muster wrote")
    );
    fs::write(dir.path().join(MARKER), b"\xff\xfe").unwrap();
    assert!(
        dir.rejected()
            .contains("its file STORE is not what muster wrote")
    );
}

#[test]
fn a_store_that_is_missing_is_not_begun_anew() {
    let dir = TestDir::new();
    assert_eq!(dir.rejected(), format!("the store DIR is missing; {GO_ON}"));
    assert!(!dir.path().exists());
}

#[tokio::test]
async fn parts_that_were_removed_are_missed() {
    for (part, said) in [
        (SEGMENT, "its log is gone"),
        ("watermark", "its file watermark is gone"),
        (MARKER, "its file STORE is gone"),
    ] {
        let dir = TestDir::filled().await;
        fs::remove_file(dir.path().join(part)).unwrap();
        assert!(dir.rejected().contains(said), "{part}: {}", dir.rejected());
        // `init` does not start an empty store over it either.
        assert!(open(&disk(), &dir.path(), IfMissing::Create).is_err());
    }
    let dir = TestDir::filled().await;
    fs::remove_dir_all(dir.path().join("log")).unwrap();
    assert!(dir.rejected().contains("its log is gone"));
    let dir = TestDir::filled().await;
    fs::remove_dir_all(dir.path().join("snapshots")).unwrap();
    assert!(
        dir.rejected()
            .contains("the snapshot that its log goes on from is gone"),
        "{}",
        dir.rejected()
    );
}

#[tokio::test]
async fn a_truncated_log_file_is_rejected_at_any_length() {
    for divisor in [2, 3, 5, 17] {
        let dir = TestDir::filled().await;
        let db = fs::File::options()
            .write(true)
            .open(dir.path().join(SEGMENT))
            .unwrap();
        let written = written_bytes(&dir.path().join(SEGMENT));
        db.set_len(written / divisor).unwrap();
        let rejected = dir.rejected();
        assert!(
            rejected.starts_with("the store in DIR is damaged: "),
            "1/{divisor}: {rejected}"
        );
    }
    let dir = TestDir::filled().await;
    fs::File::create(dir.path().join(SEGMENT)).unwrap();
    assert!(dir.rejected().contains("its log cannot be read"));
}

/// Damage that a test does to a store's directory.
type Harm = fn(&Path);

#[tokio::test]
async fn a_rejected_store_is_left_as_it_was() {
    fn garble(db: &Path, from: u64, bytes: usize) {
        let file = fs::File::options().write(true).open(db).unwrap();
        file.write_all_at(&vec![0xA5; bytes], from).unwrap();
    }
    fn cut(db: &Path, divisor: u64) {
        fs::File::options()
            .write(true)
            .open(db)
            .unwrap()
            .set_len(written_bytes(db) / divisor)
            .unwrap();
    }
    let harms: [(&str, Harm); 12] = [
        ("an empty log", |dir| {
            drop(fs::File::create(dir.join(SEGMENT)).unwrap())
        }),
        ("half a log", |dir| cut(&dir.join(SEGMENT), 2)),
        ("a fifth of a log", |dir| cut(&dir.join(SEGMENT), 5)),
        ("no log", |dir| fs::remove_file(dir.join(SEGMENT)).unwrap()),
        ("another format", |dir| {
            fs::write(dir.join(MARKER), "muster store\nformat 7\n").unwrap()
        }),
        ("no marker", |dir| {
            fs::remove_file(dir.join(MARKER)).unwrap()
        }),
        ("no watermark", |dir| {
            fs::remove_file(dir.join("watermark")).unwrap()
        }),
        ("a garbled watermark", |dir| {
            garble(&dir.join("watermark"), 0, 1_024)
        }),
        ("no snapshots", |dir| {
            fs::remove_dir_all(dir.join("snapshots")).unwrap()
        }),
        ("a garbled first page", |dir| {
            garble(&dir.join(SEGMENT), 0, 4_096)
        }),
        ("a garbled header", |dir| garble(&dir.join(SEGMENT), 0, 20)),
        ("a garbled middle", |dir| {
            let db = dir.join(SEGMENT);
            garble(&db, written_bytes(&db) / 2, 200);
        }),
    ];
    for (name, harm) in harms {
        let dir = TestDir::filled().await;
        harm(&dir.path());
        let before = dir.contents();
        for missing in [IfMissing::Fail, IfMissing::Create] {
            let rejected = open(&disk(), &dir.path(), missing)
                .map(drop)
                .expect_err(name)
                .to_string();
            let after = dir.contents();
            assert!(before.keys().eq(after.keys()), "{name}: {:?}", after.keys());
            assert!(before == after, "{name} ({rejected}): a file has changed");
        }
    }
}

fn written_bytes(path: &Path) -> u64 {
    let bytes = fs::read(path).unwrap();
    bytes.iter().rposition(|byte| *byte != 0).unwrap() as u64
}

#[tokio::test]
async fn two_daemons_do_not_share_a_directory() {
    let dir = TestDir::new();
    let _opened = dir.open();
    assert_eq!(
        dir.rejected(),
        "another muster daemon uses DIR; stop it, or choose another directory with --data-dir"
    );
}

#[tokio::test]
async fn making_a_directory_can_be_cut_short_anywhere() {
    let dir = TestDir::new();
    fs::create_dir_all(dir.path().join("snapshots")).unwrap();
    dir.open();
    let dir = TestDir::new();
    fs::create_dir_all(dir.path()).unwrap();
    let watermark = dir.path().join("watermark");
    for torn in ["", "torn"] {
        Journal::create(&dir.path()).unwrap();
        fs::write(&watermark, torn).unwrap();
    }
    fs::write(dir.path().join("log/next.tmp"), "torn").unwrap();
    Journal::create(&dir.path()).unwrap();
    fs::remove_file(&watermark).unwrap();
    Journal::create(&dir.path()).unwrap();
    dir.open();
    open(&disk(), &dir.path(), IfMissing::Fail).unwrap();
}

#[test]
fn a_log_is_there_for_sure_before_its_marker_says_so() {
    let dir = TestDir::new();
    let log = dir.path().join(journal::LOG);
    let marker = dir.path().join(MARKER);
    let (tx, seen) = std::sync::mpsc::channel();
    watch(move |sync| {
        if let Sync::Dir(of) = sync
            && *of == log
        {
            tx.send(log.read_dir().unwrap().count() > 0 && !marker.exists())
                .unwrap();
        }
        Ok(())
    });
    create(&dir.path()).unwrap();
    assert!(seen.try_iter().any(|before| before));
}

#[test]
fn a_file_in_the_directory_s_place_is_named() {
    let dir = TestDir::new();
    fs::write(dir.path(), "").unwrap();
    let rejected = open(&disk(), &dir.path(), IfMissing::Create)
        .unwrap_err()
        .to_string();
    assert!(
        rejected.contains("cannot be used (") && rejected.contains("--data-dir"),
        "{rejected}"
    );
}

#[tokio::test]
async fn a_damaged_snapshot_is_rejected_where_the_log_does_not_reach_back() {
    let dir = TestDir::filled().await;
    let newest = Arc::clone(&dir.open().snapshots).newest().unwrap().path;
    let whole = fs::read(&newest).unwrap();
    for place in [0, 9, 14, 20, 29, 40, whole.len() - 1] {
        let mut changed = whole.clone();
        changed[place] ^= 1;
        fs::write(&newest, changed).unwrap();
        let rejected = dir.rejected();
        assert!(
            rejected.contains("snapshot has a wrong checksum;"),
            "byte {place}: {rejected}"
        );
    }
    fs::write(&newest, &whole[..whole.len() - 1]).unwrap();
    assert!(dir.rejected().contains("is cut short"));
}

#[tokio::test]
async fn two_snapshots_are_kept_and_the_older_one_serves_where_the_log_reaches_back() {
    let dir = TestDir::filled().await;
    let opened = dir.open();
    let mut machine = StateMachine::new(
        opened.snapshots.clone(),
        Default::default(),
        opened.log.failure().clone(),
    );
    for index in 9..=12 {
        machine
            .apply([blank_ent::<TypeConfig>(1, 1, index)])
            .await
            .unwrap();
        machine
            .get_snapshot_builder()
            .await
            .build_snapshot()
            .await
            .unwrap();
    }
    let newest = opened.snapshots.newest().unwrap();
    assert_eq!(newest.meta.last_log_id, Some(log_id(1, 1, 12)));
    assert_eq!(
        fs::read_dir(dir.path().join("snapshots")).unwrap().count(),
        2
    );
    drop((machine, opened));
    fs::write(&newest.path, "damaged").unwrap();
    assert_eq!(
        dir.open().snapshots.newest().unwrap().meta.last_log_id,
        Some(log_id(1, 1, 11))
    );
}
