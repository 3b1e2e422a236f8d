//! Replays the Raft stores that released versions wrote, which are in `tests/released`.
//!
//! Managers of different versions apply the same log, and a manager applies its own log again after an upgrade. So
//! every version must derive the same outcomes and the same state from an old entry. A change of `replay.txt` means
//! that managers would diverge. Update that file only to add a sample.

#[cfg(test)]
mod samples {
    use std::{
        collections::BTreeMap,
        fmt::Write as _,
        fs,
        path::{Path, PathBuf},
        process::Command,
        sync::Arc,
    };

    use expect_test::expect_file;
    use muster_core::{
        apply::apply,
        command::CommandEntry,
        state::{CommandOutcome, LogPosition, State},
    };
    use muster_types::version::Term;
    use openraft::{EntryPayload, RaftLogReader};
    use ring::digest::{Context, Digest, SHA256};
    use tempfile::TempDir;

    use crate::{
        consensus::term_of,
        platform::disk::{Disk, IfMissing},
        storage::{self, disk::HostDisk},
    };

    struct Sample {
        /// Directory below `tests/released`.
        name: &'static str,
        archive: &'static str,
        /// The data directories in the archive, one for each manager.
        data_dirs: &'static [&'static str],
    }

    impl Sample {
        const fn of_data_dir(name: &'static str) -> Self {
            Self {
                name,
                archive: "data.tar.gz",
                data_dirs: &["data"],
            }
        }

        const fn of_one_store(name: &'static str) -> Self {
            Self {
                name,
                archive: "stores.tar.xz",
                data_dirs: &["host1/data"],
            }
        }

        const fn of_three_stores(name: &'static str) -> Self {
            Self {
                name,
                archive: "stores.tar.xz",
                data_dirs: &["host1/data", "host2/data", "host3/data"],
            }
        }

        fn unpack(&self) -> TempDir {
            let dir = TempDir::new().unwrap();
            let status = Command::new("tar")
                .args(["--no-same-owner", "-xf"])
                .arg(samples_dir().join(self.name).join(self.archive))
                .arg("-C")
                .arg(dir.path())
                .status()
                .expect("tar runs");
            assert!(status.success(), "{} cannot be unpacked", self.name);
            dir
        }

        /// Returns the digests that the released programs printed, by applied index. Only samples of several managers
        /// have them.
        fn reported_digests(&self) -> BTreeMap<u64, String> {
            let mut digests = BTreeMap::new();
            if self.data_dirs.len() == 1 {
                return digests;
            }
            let path = samples_dir().join(self.name).join("digests.txt");
            for line in fs::read_to_string(path).unwrap().lines() {
                let (index, digest) = line.split_once(' ').expect("an index and a digest");
                digests.insert(index.parse().unwrap(), digest.to_owned());
            }
            digests
        }
    }

    const SAMPLES: &[Sample] = &[
        Sample::of_data_dir("1d02680"),
        Sample::of_data_dir("2e02eab"),
        Sample::of_one_store("e5a6e303"),
        Sample::of_one_store("107b9a53"),
        Sample::of_one_store("e84df643"),
        Sample::of_three_stores("three-of-0.3"),
        Sample::of_three_stores("upgraded-with-data"),
        Sample::of_three_stores("upgraded-without-data"),
    ];

    /// The golden file also has the running digest after every this many commands, to help locate a difference.
    const CHECKPOINT_INTERVAL: u64 = 100;

    fn samples_dir() -> PathBuf {
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/released")
    }

    /// The contents of one manager's store.
    struct StoredLog {
        snapshot: Option<State>,
        /// All commands since the cluster began, with the terms of their leaders. A manager purges its log only after
        /// its second snapshot, and no sample has two.
        commands: Vec<(Term, CommandEntry)>,
        /// Number of commands that the snapshot contains. The others are the log's tail.
        commands_in_snapshot: usize,
    }

    impl StoredLog {
        /// Reads the snapshot, and the log up to the applied index `last_index`. The managers of a sample were killed,
        /// so they may differ after the last index that they reported.
        async fn read(data_dir: &Path, last_index: Option<u64>) -> Self {
            let disk: Arc<dyn Disk> = Arc::new(HostDisk);
            let mut opened =
                storage::open(&disk, &storage::dir(data_dir), IfMissing::Fail).unwrap();
            let newest_snapshot = opened.snapshots.newest();
            let last_in_snapshot = newest_snapshot.and_then(|saved| saved.meta.last_log_id);
            let entries = opened.log.try_get_log_entries(0..u64::MAX).await.unwrap();
            assert_eq!(entries[0].log_id.index, 0, "the log was purged");

            let mut commands = Vec::new();
            let mut commands_in_snapshot = 0;
            for entry in entries {
                if let EntryPayload::Normal(batch) = &entry.payload {
                    let term = term_of(entry.log_id.leader_id);
                    commands.extend(
                        batch
                            .entries()
                            .iter()
                            .map(|command| (term, command.clone())),
                    );
                }
                if Some(entry.log_id) == last_in_snapshot {
                    commands_in_snapshot = commands.len();
                }
            }
            if let Some(last_index) = last_index {
                commands.truncate(usize::try_from(last_index).unwrap());
            }
            Self {
                snapshot: opened.snapshots.take_opened(),
                commands,
                commands_in_snapshot,
            }
        }

        /// Applies the log's tail to the snapshot, as a manager does at its start. Checks the state at each index that
        /// `expected_digests` has, and that the last of them is reached.
        fn check_restart(&self, expected_digests: &BTreeMap<u64, String>, label: &str) {
            let mut state = self.snapshot.clone().unwrap_or_default();
            check_digest(&state, expected_digests, label);
            for (term, command) in &self.commands[self.commands_in_snapshot..] {
                apply_next(&mut state, *term, command);
                check_digest(&state, expected_digests, label);
            }
            let last_index = expected_digests.keys().next_back().copied();
            assert_eq!(Some(state.applied().index), last_index, "{label}");
        }
    }

    /// Applies a command at the position that `consensus::state_machine::apply_batch` gives it.
    fn apply_next(state: &mut State, term: Term, command: &CommandEntry) -> CommandOutcome {
        let position = LogPosition {
            term,
            index: state.applied().index + 1,
        };
        apply(state, position, command).0
    }

    fn hex(digest: Digest) -> String {
        let mut digits = String::new();
        for byte in digest.as_ref() {
            write!(digits, "{byte:02x}").unwrap();
        }
        digits
    }

    /// Returns the digest that `muster info --state-digest` prints.
    fn state_digest(state: &State) -> String {
        let mut encoded = Vec::new();
        muster_codec::encode_state(&mut encoded, state).unwrap();
        hex(ring::digest::digest(&SHA256, &encoded))
    }

    fn check_digest(state: &State, expected_digests: &BTreeMap<u64, String>, label: &str) {
        let index = state.applied().index;
        if let Some(expected) = expected_digests.get(&index) {
            assert_eq!(&state_digest(state), expected, "{label}, at index {index}");
        }
    }

    /// The result of applying a whole log to the empty state.
    struct Replay {
        /// The sample's lines in the golden file.
        summary: String,
        /// The state's digest after each command, by applied index.
        digests: BTreeMap<u64, String>,
    }

    fn replay_from_start(log: &StoredLog) -> Replay {
        let mut state = State::default();
        let mut summary = String::new();
        let mut digests = BTreeMap::new();
        let mut counts_by_format = BTreeMap::<u16, usize>::new();
        let mut folded = Context::new(&SHA256);
        for (term, command) in &log.commands {
            *counts_by_format.entry(command.format).or_default() += 1;
            let outcome = apply_next(&mut state, *term, command);
            let index = state.applied().index;
            let digest = state_digest(&state);
            folded.update(&muster_codec::encode(&outcome).unwrap());
            folded.update(digest.as_bytes());
            digests.insert(index, digest);
            if index.is_multiple_of(CHECKPOINT_INTERVAL) {
                writeln!(
                    summary,
                    "  up to index {index}: {}",
                    hex(folded.clone().finish())
                )
                .unwrap();
            }
        }
        writeln!(summary, "  entries by format: {counts_by_format:?}").unwrap();
        writeln!(summary, "  final index: {}", state.applied().index).unwrap();
        writeln!(summary, "  outcomes and states: {}", hex(folded.finish())).unwrap();
        Replay { summary, digests }
    }

    /// Returns the sample's lines for the golden file, and the differences from the digests of the released programs.
    async fn check_sample(sample: &Sample) -> (String, Vec<String>) {
        let dir = sample.unpack();
        let reported_digests = sample.reported_digests();
        let last_index = reported_digests.keys().next_back().copied();
        let mut logs = Vec::new();
        for data_dir in sample.data_dirs {
            logs.push(StoredLog::read(&dir.path().join(data_dir), last_index).await);
        }

        // A digest after every command is slow, and the managers have the same commands. So only one log gets them.
        let replay = replay_from_start(&logs[0]);
        for (log, data_dir) in logs.iter().zip(sample.data_dirs) {
            let label = format!("{}/{data_dir}", sample.name);
            assert!(
                log.commands == logs[0].commands,
                "{label} has other commands"
            );
            // The released program wrote the snapshot, so its digest is evidence like a reported one.
            let snapshot_index = log.snapshot.as_ref().map(|state| state.applied().index);
            let final_index = replay.digests.keys().next_back().copied();
            let mut expected_digests = replay.digests.clone();
            expected_digests.retain(|index, _| {
                reported_digests.contains_key(index)
                    || [snapshot_index, final_index].contains(&Some(*index))
            });
            log.check_restart(&expected_digests, &label);
        }

        let mut differences = Vec::new();
        for (index, reported) in &reported_digests {
            let replayed = replay.digests.get(index);
            if replayed != Some(reported) {
                differences.push(format!(
                    "{} at index {index}: {replayed:?} instead of {reported}",
                    sample.name
                ));
            }
        }
        (replay.summary, differences)
    }

    #[tokio::test]
    async fn logs_of_released_versions_lead_to_the_same_outcomes_and_states() {
        let mut summaries = String::new();
        let mut differences = Vec::new();
        for sample in SAMPLES {
            let (summary, sample_differences) = check_sample(sample).await;
            write!(summaries, "{}\n{summary}", sample.name).unwrap();
            differences.extend(sample_differences);
        }
        expect_file![samples_dir().join("replay.txt")].assert_eq(&summaries);
        assert!(
            differences.is_empty(),
            "the released programs reported other digests: {differences:#?}"
        );
    }
}
