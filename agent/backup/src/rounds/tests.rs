//! Rounds over volumes that change, with an interruption at each step on either side, and with bad input.
//!
//! A crash is an error at one of the receiver's crash points, after which nothing cleans up. The end-to-end tests cut
//! the power, which also loses what was not synced.

use std::{
    cell::Cell,
    collections::BTreeMap,
    fs::{self, File},
    io::{self, BufReader, BufWriter, Read, Write},
    net::Shutdown,
    os::{
        fd::OwnedFd,
        unix::{
            fs::{FileExt, MetadataExt, symlink},
            net::UnixStream,
        },
    },
    path::{Path, PathBuf},
    sync::atomic::{AtomicBool, Ordering},
    thread::{self, JoinHandle},
    time::Duration,
};

use muster_files::{self as files, FileMetadata};
use muster_proto::{
    v1::{self, round_report::Event, round_request::Step},
    volume_process::STANDBY_TREE,
};
use proptest::prelude::*;

use super::{
    BLOCK_BYTES, CopyError, Greeting, HASHES_MAX, Message,
    apply::SIDE_DIRECTORY,
    compare::DAY_SECONDS,
    manifest::{self, Change, Changes, EntryRecord},
    mirror::RoundMirror,
    receiver,
    sender::RoundSender,
    storage::{APPLIED_FILES_MAX, CopyStorage},
};
use crate::{
    control::Control,
    freezer,
    source::{Entry, Mirror, SETTLED_AFTER, Source, now_minus},
    tests::{PATHS, describe, directory, edit},
    transfer::write_message,
};

const CRASH: &str = "crash";
const FILE_MODE: u32 = 0o100_644;

thread_local! {
    /// The number of crash points that this thread still passes. `None` stands for all.
    static CRASH_AFTER: Cell<Option<usize>> = const { Cell::new(None) };
}

pub(super) fn crash_point() -> io::Result<()> {
    match CRASH_AFTER.get() {
        Some(0) => Err(io::Error::other(CRASH)),
        remaining => {
            CRASH_AFTER.set(remaining.map(|count| count - 1));
            Ok(())
        }
    }
}

/// The metadata, the hash and the first name of each file in each volume.
type Contents = Vec<BTreeMap<PathBuf, (FileMetadata, u128, PathBuf)>>;

/// The directories of a primary and of its standby, with two volumes.
struct Hosts {
    root: tempfile::TempDir,
    job: v1::VolumeJob,
}

/// How a connection is interrupted.
#[derive(Clone, Copy, Debug)]
enum Fault {
    None,
    /// The receiver crashes after this many crash points.
    Crash(usize),
    /// The receiver gets only this many bytes, as if the sender or the network had failed.
    Cut(u64),
}

/// Both ends of a connection.
struct Connection {
    sender: RoundSender,
    receiver: JoinHandle<ReceiverExit>,
}

struct ReceiverExit {
    error: io::Error,
    received_bytes: u64,
}

impl Hosts {
    fn new() -> Self {
        let root = directory();
        let create = |name: &str| {
            let path = root.path().join(name);
            fs::create_dir(&path).unwrap();
            path.display().to_string()
        };
        let job = v1::VolumeJob {
            id: "copy".to_owned(),
            volumes: vec!["db".to_owned(), "uploads".to_owned()],
            data_paths: vec![create("db"), create("uploads")],
            staging_paths: vec![create("db-copy"), create("uploads-copy")],
            manifest_path: create("manifest"),
            ..v1::VolumeJob::default()
        };
        Self { root, job }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.root.path().join(name)
    }

    /// Writes blocks that are filled with these bytes, from the block with the index `first` on.
    fn write(&self, name: &str, first: usize, fills: &[u8]) {
        let file = File::options()
            .write(true)
            .create(true)
            .truncate(false)
            .open(self.path(name))
            .unwrap();
        for (index, fill) in fills.iter().enumerate() {
            file.write_all_at(
                &[*fill; BLOCK_BYTES],
                ((first + index) * BLOCK_BYTES) as u64,
            )
            .unwrap();
        }
    }

    fn resize(&self, name: &str, size: usize) {
        let file = File::options().write(true).open(self.path(name)).unwrap();
        file.set_len(size as u64).unwrap();
    }

    fn primary(&self) -> Contents {
        self.job
            .data_paths
            .iter()
            .map(|path| describe(Path::new(path)))
            .collect()
    }

    fn standby(&self) -> Contents {
        self.job
            .staging_paths
            .iter()
            .map(|path| describe(&Path::new(path).join(STANDBY_TREE)))
            .collect()
    }

    /// Recovers the copy as a promotion does, and returns the token of its round.
    fn replay(&self) -> io::Result<Option<u64>> {
        Ok(CopyStorage::lock(&self.job)?
            .recover()?
            .map(|round| round.token))
    }

    /// Returns the receiver's exit if it comes before the manifest.
    fn try_connect(&self, fault: Fault) -> Result<Connection, ReceiverExit> {
        let (near, far) = UnixStream::pair().unwrap();
        let job = self.job.clone();
        let receiver = thread::spawn(move || {
            let mut bytes_max = u64::MAX;
            match fault {
                Fault::None => {}
                Fault::Crash(count) => CRASH_AFTER.set(Some(count)),
                Fault::Cut(bytes) => bytes_max = bytes,
            }
            let mut input = BufReader::new(&far).take(bytes_max);
            let mut output = BufWriter::new(&far);
            let mut storage = CopyStorage::lock(&job).unwrap();
            let Err(error) = receiver::run(
                &job,
                &Control::default(),
                &mut storage,
                &mut input,
                &mut output,
            );
            far.shutdown(Shutdown::Both).unwrap();
            ReceiverExit {
                error,
                received_bytes: bytes_max - input.limit(),
            }
        });
        match RoundSender::connect(&self.job, &Control::default(), OwnedFd::from(near).into()) {
            Ok(sender) => Ok(Connection { sender, receiver }),
            Err(_) => Err(receiver.join().unwrap()),
        }
    }

    fn connect(&self) -> Connection {
        self.try_connect(Fault::None)
            .unwrap_or_else(|exit| panic!("{}", exit.error))
    }

    /// Commits one round on a new connection, checks the copy, and returns the bytes that it took.
    fn copy(&self, token: u64) -> u64 {
        let mut connection = self.connect();
        connection.round(token).unwrap();
        let exit = connection.close();
        assert_eq!(self.replay().unwrap(), Some(token));
        assert_eq!(self.standby(), self.primary());
        exit.received_bytes
    }

    /// Waits until a pass would find all files settled.
    fn settle(&self) {
        let changed_at = now_minus(Duration::ZERO);
        while now_minus(SETTLED_AFTER) <= changed_at {
            thread::park_timeout(Duration::from_millis(20));
        }
    }
}

impl Connection {
    fn request(&mut self, step: Step, token: u64) -> io::Result<Event> {
        let request = v1::RoundRequest {
            step: step.into(),
            freezers: Vec::new(),
            max_pause_ms: 60_000,
            token,
        };
        Ok(self.sender.carry_out(&request)?.event())
    }

    fn round(&mut self, token: u64) -> io::Result<()> {
        if self.request(Step::Prepare, token)? != Event::Committed {
            assert_eq!(self.request(Step::Capture, token)?, Event::Committed);
        }
        Ok(())
    }

    fn close(self) -> ReceiverExit {
        drop(self.sender);
        self.receiver.join().unwrap()
    }
}

fn is_missing(error: &io::Error) -> bool {
    matches!(CopyError::inside(error), Some(CopyError::Missing(_)))
}

fn first_state(hosts: &Hosts) {
    hosts.write("db/table", 0, &[1, 2, 3, 4]);
    hosts.write("db/shrinks", 0, &[5, 6, 7]);
    hosts.write("db/becomes-directory", 0, &[8]);
    fs::create_dir_all(hosts.path("uploads/old/deep")).unwrap();
    hosts.write("uploads/old/deep/file", 0, &[9]);
    hosts.write("uploads/linked", 0, &[10]);
    fs::hard_link(
        hosts.path("uploads/linked"),
        hosts.path("uploads/other-name"),
    )
    .unwrap();
}

/// Makes each kind of change.
fn second_state(hosts: &Hosts) {
    hosts.write("db/table", 1, &[11]);
    hosts.write("db/table", 6, &[12]);
    let table = File::options()
        .write(true)
        .open(hosts.path("db/table"))
        .unwrap();
    files::punch_hole(&table, 2 * BLOCK_BYTES as u64, BLOCK_BYTES).unwrap();
    hosts.resize("db/shrinks", BLOCK_BYTES + 7);
    fs::remove_file(hosts.path("db/becomes-directory")).unwrap();
    fs::rename(
        hosts.path("uploads/old"),
        hosts.path("db/becomes-directory"),
    )
    .unwrap();
    hosts.write("uploads/old", 0, &[13]);
    fs::hard_link(
        hosts.path("uploads/linked"),
        hosts.path("uploads/earlier-name"),
    )
    .unwrap();
    symlink("nowhere", hosts.path("uploads/symlink")).unwrap();
}

/// Interrupts the second round. Returns the round that the standby has then, and how the receiver has exited.
fn interrupt_second_round(fault: Fault) -> (u64, ReceiverExit) {
    let hosts = Hosts::new();
    first_state(&hosts);
    hosts.copy(1);
    let first = hosts.primary();
    second_state(&hosts);
    let mut is_acknowledged = false;
    let exit = match hosts.try_connect(fault) {
        Ok(mut connection) => {
            is_acknowledged = connection.round(2).is_ok();
            connection.close()
        }
        Err(exit) => exit,
    };
    // The replay crashes too, each time one step later.
    let mut crash_after = 0;
    let token = loop {
        CRASH_AFTER.set(Some(crash_after));
        match hosts.replay() {
            Ok(token) => break token.unwrap(),
            Err(error) => assert_eq!(error.to_string(), CRASH),
        }
        crash_after += 1;
    };
    CRASH_AFTER.set(None);
    assert!(token == 2 || !is_acknowledged, "{fault:?}");
    let expected = if token == 2 { hosts.primary() } else { first };
    assert_eq!(hosts.standby(), expected, "{fault:?}");
    // The manifest must match the copy, or this round would skip a block.
    hosts.write("db/table", 1, &[2]);
    hosts.copy(3);
    (token, exit)
}

#[test]
fn a_round_is_whole_or_absent_after_a_crash_at_any_step_of_the_receiver() {
    let mut tokens = Vec::new();
    loop {
        let (token, exit) = interrupt_second_round(Fault::Crash(tokens.len()));
        tokens.push(token);
        if exit.error.to_string() != CRASH {
            break;
        }
    }
    tokens.dedup();
    assert_eq!((tokens.first(), tokens.last()), (Some(&1), Some(&2)));
}

#[test]
fn a_round_is_whole_or_absent_wherever_the_sender_fails() {
    let (token, exit) = interrupt_second_round(Fault::None);
    assert_eq!(token, 2);
    // The last messages are short, and the length of a round varies a little with its times.
    let near_end = (exit.received_bytes - 300..exit.received_bytes).step_by(10);
    for bytes in (0..exit.received_bytes).step_by(2_003).chain(near_end) {
        let (token, _) = interrupt_second_round(Fault::Cut(bytes));
        assert!(token == 1 || bytes > exit.received_bytes / 2);
    }
}

#[test]
fn the_first_round_resumes_after_a_crash_at_any_step() {
    for crash_after in 0.. {
        let hosts = Hosts::new();
        first_state(&hosts);
        let exit = match hosts.try_connect(Fault::Crash(crash_after)) {
            Ok(mut connection) => {
                connection.sender.checkpoint_bytes = 2 * BLOCK_BYTES;
                let _interrupted = connection.round(1);
                connection.close()
            }
            Err(exit) => exit,
        };
        if hosts.replay().unwrap().is_some() {
            assert_eq!(hosts.standby(), hosts.primary());
        }
        second_state(&hosts);
        hosts.copy(2);
        if exit.error.to_string() != CRASH {
            break;
        }
    }
}

#[test]
fn a_checkpoint_is_no_round_and_saves_its_blocks() {
    let hosts = Hosts::new();
    hosts.write("db/table", 0, &[1; 100]);
    let mut connection = hosts
        .try_connect(Fault::Cut(90 * BLOCK_BYTES as u64))
        .ok()
        .unwrap();
    connection.sender.checkpoint_bytes = 10 * BLOCK_BYTES;
    connection.round(1).unwrap_err();
    connection.close();
    assert_eq!(hosts.replay().unwrap(), None);
    assert!(hosts.copy(1) < 25 * BLOCK_BYTES as u64);
}

#[derive(Clone, Debug)]
enum Action {
    Edit(usize, usize, usize, u8, u64),
    Prepare,
    /// With the size of the spool.
    Capture(usize),
    Finish,
    Reconnect,
}

fn action() -> impl Strategy<Value = Action> {
    let edit = (0..2usize, 0..6usize, 0..6usize, 0..11u8, 0..150_000u64).prop_map(
        |(volume, path, other, kind, number)| Action::Edit(volume, path, other, kind, number),
    );
    prop_oneof![
        16 => edit,
        2 => Just(Action::Prepare),
        2 => (1..1_000usize).prop_map(Action::Capture),
        2 => (1..200_000usize).prop_map(Action::Capture),
        1 => Just(Action::Finish),
        1 => Just(Action::Reconnect),
    ]
}

proptest! {
    // Each case makes many rounds. `PROPTEST_CASES` sets another number.
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn the_copy_equals_the_volumes_at_the_last_commit(actions in prop::collection::vec(action(), 0..80)) {
        let hosts = Hosts::new();
        let mut connection = hosts.connect();
        let mut committed = None;
        for (token, action) in (1..).zip(actions.into_iter().chain([Action::Reconnect])) {
            let step = match action {
                Action::Edit(volume, path, other, kind, number) => {
                    let root = Path::new(&hosts.job.data_paths[volume]);
                    let _impossible = edit(&root.join(PATHS[path]), &root.join(PATHS[other]), kind, number);
                    continue;
                }
                Action::Reconnect => {
                    connection.close();
                    let stored = hosts.replay()?.map(|token| (token, hosts.standby()));
                    prop_assert_eq!(&stored, &committed);
                    connection = hosts.connect();
                    continue;
                }
                Action::Prepare => Step::Prepare,
                Action::Capture(spool_bytes) => {
                    connection.sender.spool_bytes_max = spool_bytes;
                    Step::Capture
                }
                Action::Finish => Step::Finish,
            };
            connection.sender.checkpoint_bytes = 3 * BLOCK_BYTES;
            if connection.request(step, token)? == Event::Committed {
                committed = Some((token, hosts.primary()));
            }
        }
        connection.close();
        hosts.copy(0);
    }
}

#[test]
fn a_full_spool_at_any_step_ends_only_the_attempt() {
    let sizes = (1..2_000)
        .step_by(100)
        .chain((2_000..8 * BLOCK_BYTES).step_by(BLOCK_BYTES / 4));
    let mut events = Vec::new();
    for spool_bytes in sizes {
        let hosts = Hosts::new();
        first_state(&hosts);
        let mut connection = hosts.connect();
        connection.round(1).unwrap();
        second_state(&hosts);
        connection.sender.spool_bytes_max = spool_bytes;
        events.push(connection.request(Step::Capture, 2).unwrap());
        // The file gets back the block that the interrupted attempt has cut off.
        hosts.write("db/shrinks", 0, &[5, 6, 7]);
        assert_eq!(
            connection.request(Step::Finish, 3).unwrap(),
            Event::Committed
        );
        connection.close();
        assert_eq!(hosts.standby(), hosts.primary(), "{spool_bytes}");
    }
    events.dedup();
    assert_eq!(events, [Event::SpoolFull, Event::Committed]);
}

/// One test has all freezes, because the list of frozen cgroups belongs to the process.
#[test]
fn a_freeze_ends_at_its_limit_and_does_not_wait_for_the_network() {
    let hosts = Hosts::new();
    let freezers = vec![hosts.path("freezer.state").display().to_string()];
    let state = || fs::read_to_string(&freezers[0]).unwrap_or_default();
    fs::write(&freezers[0], "THAWED").unwrap();

    // The work blocks until the watchdog has thawed.
    let is_expired = AtomicBool::new(false);
    freezer::while_frozen_within(&freezers, Duration::from_millis(20), &is_expired, || {
        while state() != "THAWED" {
            thread::yield_now();
        }
        Ok(())
    })
    .unwrap();
    assert!(is_expired.load(Ordering::SeqCst));

    // An attempt whose tasks do not freeze in time commits nothing, and the next one succeeds.
    fs::write(hosts.path("cgroup.events"), "frozen 0").unwrap();
    hosts.write("db/table", 0, &[1; 100]);
    let mut request = v1::RoundRequest {
        step: Step::Capture.into(),
        freezers: freezers.clone(),
        max_pause_ms: 20,
        token: 1,
    };
    let mut connection = hosts.connect();
    assert_eq!(
        connection.sender.carry_out(&request).unwrap().event(),
        Event::PauseExceeded
    );
    assert_eq!(state(), "THAWED");
    fs::remove_file(hosts.path("cgroup.events")).unwrap();
    request.max_pause_ms = 600_000;
    assert_eq!(
        connection.sender.carry_out(&request).unwrap().event(),
        Event::Committed
    );
    connection.close();
    assert_eq!(hosts.standby(), hosts.primary());

    // This receiver sends its manifest, and never reads. The socket has no room for the changes.
    hosts.write("db/table", 0, &[2; 100]);
    let (near, mut far) = UnixStream::pair().unwrap();
    let (header, _) = CopyStorage::lock(&hosts.job).unwrap().resume().unwrap();
    write_message(&mut far, &header).unwrap();
    Changes::new(0).write(&mut far).unwrap();
    let mut sender =
        RoundSender::connect(&hosts.job, &Control::default(), OwnedFd::from(near).into()).unwrap();
    fs::write(&freezers[0], "0").unwrap();
    let capture = thread::spawn(move || sender.carry_out(&request));
    while state() != "THAWED" {
        thread::yield_now();
    }
    assert!(!capture.is_finished());
    drop(far);
    capture.join().unwrap().unwrap_err();
}

#[test]
fn a_write_during_the_last_pass_interrupts_it() {
    let hosts = Hosts::new();
    let began = now_minus(Duration::from_secs(60));
    hosts.write("db/table", 0, &[1]);
    let mut output = io::sink();
    let mut mirror = RoundMirror::new(&mut output, 0);
    let mut source = Source::open(&hosts.path("db"), Entry::default()).unwrap();
    source
        .run(&mut mirror, &Control::default(), began, None)
        .unwrap();
    assert!(mirror.summary.has_other_writer);
    assert!(mirror.is_interrupted());
}

#[test]
fn an_idle_round_needs_no_freeze_also_after_a_restart() {
    let hosts = Hosts::new();
    first_state(&hosts);
    hosts.settle();
    let mut connection = hosts.connect();
    for _ in 0..2 {
        assert_eq!(
            connection.request(Step::Prepare, 1).unwrap(),
            Event::Prepared
        );
    }
    assert_eq!(
        connection.request(Step::Capture, 1).unwrap(),
        Event::Committed
    );
    connection.close();
    let mut connection = hosts.connect();
    assert_eq!(
        connection.request(Step::Prepare, 2).unwrap(),
        Event::Committed
    );
    assert!(connection.close().received_bytes < 200);
    hosts.write("db/table", 2, &[20]);
    assert!(hosts.copy(3) < 2 * BLOCK_BYTES as u64);
}

#[test]
fn no_file_is_settled_after_a_reboot_of_the_primary() {
    for (boot, is_settled) in [(1, true), (2, false)] {
        let mut changes = Changes::new(1);
        let mut change = file_change("file", FILE_MODE, 0);
        change.record.as_mut().unwrap().settled_in_boot = Some(1);
        changes.add(change).unwrap();
        let (tree, _) = manifest::into_tree(changes.volumes.remove(0), boot).unwrap();
        assert_eq!(tree.children[0].is_settled, is_settled);
    }
}

#[test]
fn a_file_from_the_future_is_settled() {
    let now = now_minus(Duration::ZERO);
    let settled_before = now_minus(SETTLED_AFTER);
    assert!(RoundMirror::is_settled((now.0 + 3_600, 0), settled_before));
    assert!(!RoundMirror::is_settled(
        (now.0 + 30, 0),
        (now.0 + 3_600, 0)
    ));
}

#[test]
fn the_manifest_is_rewritten_as_one_file() {
    let hosts = Hosts::new();
    first_state(&hosts);
    let mut connection = hosts.connect();
    connection.round(0).unwrap();
    second_state(&hosts);
    for token in 0..APPLIED_FILES_MAX as u64 {
        connection.round(token).unwrap();
    }
    connection.close();
    assert!(fs::read_dir(hosts.path("manifest")).unwrap().count() < 5);
    hosts.write("db/table", 0, &[21]);
    // A file that is not settled costs its last block.
    assert!(hosts.copy(0) < 8 * BLOCK_BYTES as u64);
}

#[test]
fn the_daily_comparison_repairs_the_standby() {
    let hosts = Hosts::new();
    first_state(&hosts);
    hosts.settle();
    hosts.copy(1);
    let intact_inode = hosts
        .path("db-copy/tree/becomes-directory")
        .metadata()
        .unwrap()
        .ino();
    hosts.write("db-copy/tree/table", 1, &[99]);
    hosts.write("uploads-copy/tree/linked", 0, &[99]);
    fs::remove_file(hosts.path("db-copy/tree/shrinks")).unwrap();
    let mut connection = hosts.connect();
    for start in (1_000..1_000 + DAY_SECONDS).step_by(3_600) {
        connection.sender.compare(&(start..start + 3_600)).unwrap();
    }
    connection.round(2).unwrap();
    connection.close();
    assert_eq!(hosts.standby(), hosts.primary());
    assert_eq!(
        hosts
            .path("db-copy/tree/becomes-directory")
            .metadata()
            .unwrap()
            .ino(),
        intact_inode
    );
}

#[test]
fn a_missing_or_replaced_source_is_never_committed() {
    let hosts = Hosts::new();
    first_state(&hosts);
    hosts.copy(1);
    let first = hosts.primary();
    fs::rename(hosts.path("uploads"), hosts.path("away")).unwrap();
    for has_empty_directory in [false, true] {
        if has_empty_directory {
            fs::create_dir(hosts.path("uploads")).unwrap();
        }
        for step in [Step::Prepare, Step::Capture, Step::Finish] {
            let mut connection = hosts.connect();
            assert!(is_missing(&connection.request(step, 2).unwrap_err()));
            connection.close();
            assert_eq!(hosts.replay().unwrap(), Some(1));
            assert_eq!(hosts.standby(), first);
        }
    }
    fs::rename(hosts.path("away"), hosts.path("uploads")).unwrap();
    hosts.copy(3);
}

#[test]
fn a_directory_that_is_no_longer_mounted_fails_the_pass() {
    let hosts = Hosts::new();
    fs::create_dir(hosts.path("db/disk")).unwrap();
    let mut output = io::sink();
    let mut mirror = RoundMirror::new(&mut output, 0);
    let mut source = Source::open(&hosts.path("db"), Entry::default()).unwrap();
    source.pass(&mut mirror, &Control::default()).unwrap();
    assert!(!source.tree.children[0].is_mount_point);
    // The tests keep their files on this file system.
    let mounted = File::open("/dev/shm").unwrap();
    mirror
        .enter(Path::new("disk"), &mut source.tree.children[0], &mounted)
        .unwrap();
    let error = source.pass(&mut mirror, &Control::default()).unwrap_err();
    assert!(is_missing(&error));
    assert!(
        error
            .to_string()
            .starts_with("\"/disk\" in a volume is no longer mounted")
    );
}

#[test]
fn a_single_file_is_copied_and_missed() {
    let mut hosts = Hosts::new();
    hosts.write("db/file", 0, &[1, 2]);
    hosts.write("db/neighbor", 0, &[3]);
    hosts.job.data_paths[0] = hosts.path("db/file").display().to_string();
    let mut connection = hosts.connect();
    connection.round(1).unwrap();
    hosts.write("db/file", 1, &[4]);
    connection.round(2).unwrap();
    let content = fs::read(hosts.path("db/file")).unwrap();
    fs::remove_file(hosts.path("db/file")).unwrap();
    assert!(is_missing(&connection.round(3).unwrap_err()));
    connection.close();
    assert_eq!(fs::read(hosts.path("db-copy/tree/file")).unwrap(), content);
    assert_eq!(fs::read_dir(hosts.path("db-copy/tree")).unwrap().count(), 1);
}

#[test]
fn a_copy_survives_while_one_of_its_disks_is_absent() {
    for name in ["uploads-copy", "manifest"] {
        let hosts = Hosts::new();
        first_state(&hosts);
        hosts.copy(1);
        fs::rename(hosts.path(name), hosts.path("away")).unwrap();
        fs::create_dir(hosts.path(name)).unwrap();
        assert!(is_missing(
            &hosts.try_connect(Fault::None).err().unwrap().error
        ));
        assert!(!matches!(hosts.replay(), Ok(Some(_))));
        fs::rename(hosts.path("away"), hosts.path(name)).unwrap();
        assert_eq!(hosts.replay().unwrap(), Some(1));
        assert_eq!(hosts.standby(), hosts.primary());
    }
}

#[test]
fn a_disk_that_goes_away_between_two_rounds_is_reported_as_missing() {
    let hosts = Hosts::new();
    first_state(&hosts);
    let mut connection = hosts.connect();
    connection.round(1).unwrap();
    // The responses show that the round is applied.
    connection.sender.compare(&(0..DAY_SECONDS)).unwrap();
    fs::rename(hosts.path("db-copy"), hosts.path("away")).unwrap();
    hosts.write("db/table", 0, &[40]);
    connection.request(Step::Finish, 2).unwrap_err();
    let error = connection.close().error;
    assert!(is_missing(
        &CopyStorage::lock(&hosts.job).unwrap().explain(error)
    ));
}

#[test]
fn a_damaged_copy_is_given_up_and_made_anew() {
    let hosts = Hosts::new();
    first_state(&hosts);
    hosts.copy(1);
    fs::remove_file(hosts.path("db-copy/tree/table")).unwrap();
    hosts.write("db/table", 0, &[30]);
    let mut connection = hosts.connect();
    connection.round(2).unwrap();
    connection.close();
    let (_near, far) = UnixStream::pair().unwrap();
    let result = super::receive(&hosts.job, &Control::default(), &OwnedFd::from(far).into());
    assert!(matches!(result, Err(crate::JobError::Damaged(_))));
    super::replay(&hosts.job, &Control::default()).unwrap_err();
    hosts.copy(3);
}

fn file_change(path: &str, mode: u32, size: u64) -> Change {
    Change {
        path: path.into(),
        is_replaced: true,
        record: Some(EntryRecord {
            id: 1_000,
            metadata: FileMetadata {
                mode,
                size,
                uid: rustix::process::geteuid().as_raw(),
                gid: rustix::process::getegid().as_raw(),
                ..FileMetadata::default()
            },
            ..EntryRecord::default()
        }),
        kept_bytes: size,
        ..Change::default()
    }
}

/// Returns what a sender writes for a round with these messages. Each `Write` has three bytes.
fn encode_round(job: &v1::VolumeJob, messages: &[Message]) -> Vec<u8> {
    let mut bytes = Vec::<u8>::new();
    write_message(&mut bytes, &Greeting::of(job)).unwrap();
    for message in messages {
        write_message(&mut bytes, message).unwrap();
        if matches!(message, Message::Write { .. }) {
            bytes.write_all(b"new").unwrap();
        }
    }
    let commit = Message::Commit {
        taken_at_ms: 0,
        token: 7,
    };
    write_message(&mut bytes, &commit).unwrap();
    bytes
}

fn receive_bytes(hosts: &Hosts, mut bytes: &[u8]) -> io::Error {
    let mut storage = CopyStorage::lock(&hosts.job).unwrap();
    let Err(error) = receiver::run(
        &hosts.job,
        &Control::default(),
        &mut storage,
        &mut bytes,
        &mut io::sink(),
    );
    error
}

#[test]
fn a_standby_without_room_keeps_its_round_and_frees_its_side_files() {
    let hosts = Hosts::new();
    first_state(&hosts);
    hosts.copy(1);
    let messages = [
        Message::Change(Box::new(file_change("new", FILE_MODE, 3))),
        Message::Write { offset: 0 },
        Message::Reserve {
            volume: 0,
            bytes: u64::MAX,
        },
    ];
    let bytes = encode_round(&hosts.job, &messages);
    assert!(files::is_disk_full(&receive_bytes(&hosts, &bytes)));
    let side_files = || {
        fs::read_dir(hosts.path("db-copy").join(SIDE_DIRECTORY))
            .unwrap()
            .count()
    };
    assert_eq!(side_files(), 1);
    let (mut near, far) = UnixStream::pair().unwrap();
    near.write_all(&bytes).unwrap();
    super::receive(&hosts.job, &Control::default(), &OwnedFd::from(far).into()).unwrap_err();
    assert_eq!(side_files(), 0);
    assert_eq!(hosts.replay().unwrap(), Some(1));
    assert_eq!(hosts.standby(), hosts.primary());
}

#[test]
fn no_change_reaches_outside_of_the_copy() {
    let outside = directory();
    fs::write(outside.path().join("file"), "mine").unwrap();
    let before = describe(outside.path());
    let mut link = file_change("link", 0o120_777, 0);
    link.record.as_mut().unwrap().metadata.link_target = outside.path().into();
    let absolute = outside.path().join("file").display().to_string();
    let above = format!("../../../..{}", absolute.trim_start_matches("/dev"));
    for path in ["link/file", "link/new", absolute.as_str(), above.as_str()] {
        for is_replaced in [false, true] {
            let hosts = Hosts::new();
            let change = Change {
                is_replaced,
                ..file_change(path, FILE_MODE, 3)
            };
            let messages = [
                Message::Change(Box::new(link.clone())),
                Message::Change(Box::new(change)),
                Message::Write { offset: 0 },
            ];
            let error = receive_bytes(&hosts, &encode_round(&hosts.job, &messages));
            assert_ne!(error.kind(), io::ErrorKind::UnexpectedEof, "{path}");
            assert_eq!(describe(outside.path()), before, "{path}");
        }
    }
}

#[test]
fn a_file_with_many_blocks_survives_the_encoding() {
    let offsets = (0..2 * HASHES_MAX as u64 + 1).map(|index| index * BLOCK_BYTES as u64);
    let mut changes = Changes::new(1);
    let change = Change {
        kept_bytes: 5,
        blocks: offsets
            .map(|offset| (offset, Some(u128::MAX - u128::from(offset))))
            .collect(),
        ..file_change("file", FILE_MODE, 1 << 30)
    };
    changes.add(change).unwrap();
    let mut bytes = Vec::<u8>::new();
    changes.write(&mut bytes).unwrap();
    let mut decoded = Changes::new(1);
    decoded.read(&mut bytes.as_slice()).unwrap();
    assert!(decoded == changes);
}

#[test]
fn fuzz_manifests() {
    let mut changes = Changes::new(1);
    changes.add(file_change("directory", 0o040_755, 0)).unwrap();
    let file = Change {
        blocks: vec![(0, Some(1)), (BLOCK_BYTES as u64, None)],
        ..file_change("directory/file", FILE_MODE, 20_000)
    };
    changes.add(file).unwrap();
    let mut sample = Vec::<u8>::new();
    changes.write(&mut sample).unwrap();
    muster_fuzz::bytes(&[sample], |mut input| {
        let mut parsed = Changes::new(1);
        if parsed.read(&mut input).is_err() {
            return false;
        }
        let mut encoded = Vec::<u8>::new();
        parsed.write(&mut encoded).unwrap();
        let mut parsed_again = Changes::new(1);
        parsed_again.read(&mut encoded.as_slice()).unwrap();
        assert_eq!(parsed_again, parsed);
        manifest::into_tree(parsed.volumes.remove(0), 0).is_ok()
    });
}

#[test]
fn fuzz_messages_of_rounds() {
    let messages = [
        Message::Mark,
        Message::Change(Box::new(file_change("directory", 0o040_755, 0))),
        Message::Change(Box::new(file_change(
            "directory/file",
            FILE_MODE,
            BLOCK_BYTES as u64 + 3,
        ))),
        Message::Punch { offset: 0 },
        Message::Write {
            offset: BLOCK_BYTES as u64,
        },
        Message::Checkpoint,
        Message::Compare {
            volume: 0,
            path: "directory/file".into(),
            size: BLOCK_BYTES as u64 + 3,
            blocks: vec![(0, 1)],
        },
    ];
    let sample = encode_round(&Hosts::new().job, &messages);
    muster_fuzz::bytes(&[sample], |input| {
        let hosts = Hosts::new();
        receive_bytes(&hosts, input);
        assert_eq!(fs::read_dir(hosts.root.path()).unwrap().count(), 5);
        matches!(hosts.replay(), Ok(Some(7)))
    });
}
