//! The primary's side of a standby copy. It makes the passes of each round, at the daemon's request.
//!
//! The sender's trees always describe what the receiver has, with the changes that are not committed yet. So an attempt
//! that ends early wastes nothing, and the next one continues from it. An error ends the connection.
//!
//! A round is committed only after a pass that shows one moment. That is a pass during which the tasks are frozen or
//! stopped, or a pass that finds every file settled and unchanged. So an idle project is never frozen.
//!
//! The sender writes to no disk, and keeps no file of a volume open between requests.

use std::{
    fs::File,
    io::{self, BufReader, BufWriter, Read, Write},
    mem,
    ops::Range,
    os::unix::fs::MetadataExt,
    path::PathBuf,
    sync::atomic::{AtomicBool, Ordering},
    time::{Duration, Instant},
};

use muster_files::FileTime;
use muster_proto::v1::{self, round_report::Event, round_request::Step};

use super::{
    BUFFER_BYTES, CopyError, Greeting, Message,
    clock::{HostTime, milliseconds},
    compare::{self, Comparison},
    manifest::{self, Changes},
    mirror::{PassSummary, RoundMirror},
    storage::ManifestHeader,
};
use crate::{
    control::Control,
    freezer,
    source::{Entry, Mirror, PASSES_MAX, SETTLED_AFTER, Source, now_minus, unless_vanished},
    transfer::{malformed, read_message, write_message},
};

/// Maximum size of the spool, which is in memory. It holds what the tasks have written since the previous pass.
const SPOOL_BYTES_MAX: usize = 128 << 20;
/// Amount of the first round that a broken connection can lose.
const CHECKPOINT_BYTES: usize = 256 << 20;
/// Maximum share of the daily comparison in one round, in seconds of the day.
const COMPARED_SECONDS_MAX: u64 = 3_600;

const ABSENT: &str = "does not exist; mount its disk, or put the data back";
const REPLACED: &str = "is not the directory that the standby copy was made from; mount its disk, \
                        or turn the stack's standby off and on to copy the new directory";

/// A volume, and what the receiver has of it.
#[derive(Debug)]
struct SentVolume {
    path: PathBuf,
    tree: Entry,
    last_id: u64,
    seed: u64,
}

#[derive(Debug)]
pub(super) struct RoundSender {
    control: Control,
    socket: BufWriter<File>,
    volumes: Vec<SentVolume>,
    connected_at: (Instant, HostTime),
    has_round: bool,
    /// No pass has been made on this connection.
    is_first_pass: bool,
    /// The receiver has committed everything that was sent.
    is_committed: bool,
    /// The daily comparison has reached this second since 1970.
    compared_until: u64,
    pub(super) spool_bytes_max: usize,
    pub(super) checkpoint_bytes: usize,
}

impl SentVolume {
    /// `finding` ends with the next step.
    fn missing(&self, finding: &str) -> io::Error {
        io::Error::other(CopyError::Missing(format!(
            "{} {finding}",
            self.path.display()
        )))
    }

    /// Opens the volume for the time of `work`. Fails if it is not the directory that the copy was made from.
    fn with_source<T>(&mut self, work: impl FnOnce(&mut Source) -> io::Result<T>) -> io::Result<T> {
        let Some(mut source) =
            unless_vanished(Source::open(&self.path, mem::take(&mut self.tree)))?
        else {
            return Err(self.missing(ABSENT));
        };
        let inode = source.root.metadata()?.ino();
        if source.tree.inode != 0 && source.tree.inode != inode {
            return Err(self.missing(REPLACED));
        }
        source.tree.inode = inode;
        source.last_id = self.last_id;
        source.seed = self.seed;
        let result = work(&mut source);
        self.last_id = source.last_id;
        self.tree = source.tree;
        if source.single_file.is_some() && !self.path.is_file() {
            return Err(self.missing(ABSENT));
        }
        result
    }
}

/// Makes one pass over all volumes. Without `settled_before` it is a last pass.
fn pass(
    volumes: &mut [SentVolume],
    mirror: &mut RoundMirror<'_>,
    control: &Control,
    settled_before: Option<FileTime>,
) -> io::Result<PassSummary> {
    let began = now_minus(Duration::ZERO);
    for (index, volume) in volumes.iter_mut().enumerate() {
        if mirror.is_interrupted() {
            break;
        }
        mirror.volume = index;
        volume.with_source(|source| source.run(mirror, control, began, settled_before))?;
    }
    Ok(mirror.summary)
}

/// Sends a message, and returns the response.
fn request(socket: &mut BufWriter<File>, message: &Message) -> io::Result<bool> {
    write_message(socket, message)?;
    socket.flush()?;
    let mut response = [0];
    socket.get_mut().read_exact(&mut response)?;
    Ok(response == [1])
}

fn report(event: Event) -> v1::RoundReport {
    v1::RoundReport {
        event: event.into(),
        ..v1::RoundReport::default()
    }
}

impl RoundSender {
    /// Greets the receiver, and reads its manifest.
    pub(super) fn connect(
        job: &v1::VolumeJob,
        control: &Control,
        mut socket: File,
    ) -> io::Result<Self> {
        write_message(&mut socket, &Greeting::of(job))?;
        // The receiver sends nothing after the manifest until it is asked, so the buffer swallows nothing.
        let mut input = BufReader::with_capacity(BUFFER_BYTES, socket);
        let header: ManifestHeader = read_message(&mut input)?;
        let mut manifest = Changes::new(job.data_paths.len());
        manifest.read(&mut input)?;
        let now = HostTime::now()?;
        let mut volumes = Vec::new();
        for (path, paths) in job.data_paths.iter().zip(manifest.volumes) {
            let (tree, last_id) = manifest::into_tree(paths, now.boot)?;
            volumes.push(SentVolume {
                path: path.into(),
                tree,
                last_id,
                seed: header.seed,
            });
        }
        Ok(Self {
            control: control.clone(),
            socket: BufWriter::with_capacity(BUFFER_BYTES, input.into_inner()),
            volumes,
            connected_at: (Instant::now(), now),
            has_round: header.round.is_some(),
            is_first_pass: true,
            is_committed: false,
            compared_until: now.wall_ms / 1_000,
            spool_bytes_max: SPOOL_BYTES_MAX,
            checkpoint_bytes: CHECKPOINT_BYTES,
        })
    }

    /// Returns the final report for the request.
    pub(super) fn carry_out(&mut self, request: &v1::RoundRequest) -> io::Result<v1::RoundReport> {
        let max_pause = Duration::from_millis(request.max_pause_ms);
        if request.step() == Step::Prepare && self.is_committed {
            let seconds = self.next_compared_seconds();
            self.compare(&seconds)?;
        }
        self.is_committed = false;
        let report = match request.step() {
            Step::Prepare => self.prepare(max_pause, request.token),
            Step::Capture => self.capture(&request.freezers, max_pause, request.token),
            Step::Finish => self.finish(request.token),
            Step::Unspecified => Err(malformed()),
        };
        self.is_first_pass = false;
        report
    }

    fn boot(&self) -> u64 {
        self.connected_at.1.boot
    }

    /// Waits until the receiver has handled all messages, and has noted the time.
    fn mark(&mut self) -> io::Result<()> {
        request(&mut self.socket, &Message::Mark).map(drop)
    }

    /// Copies while the tasks write, until another pass would not shorten the freeze.
    fn prepare(&mut self, max_pause: Duration, token: u64) -> io::Result<v1::RoundReport> {
        let boot = self.boot();
        let is_seeding = self.is_first_pass && !self.has_round;
        let total_bytes = if is_seeding { self.reserve()? } else { 0 };
        self.control.begin(total_bytes, 0);
        self.mark()?;
        let mut previous_bytes = u64::MAX;
        for passes_done in 0..PASSES_MAX {
            let began = Instant::now();
            let mut mirror = RoundMirror::new(&mut self.socket, boot);
            // A later pass can remove a file before it reaches the links to it, so its changes apply only as a whole.
            mirror.checkpoint_bytes =
                (is_seeding && passes_done == 0).then_some(self.checkpoint_bytes);
            let settled_before = Some(now_minus(SETTLED_AFTER));
            let summary = pass(
                &mut self.volumes,
                &mut mirror,
                &self.control,
                settled_before,
            )?;
            // The daemon has to prepare for the first round, so only its request commits that one.
            if summary.sent_bytes == 0 && self.has_round {
                return self.commit(began, token);
            }
            self.mark()?;
            let is_short_enough = began.elapsed() <= max_pause / 2;
            let has_stopped_shrinking = summary.read_bytes >= previous_bytes - previous_bytes / 4;
            if is_short_enough || has_stopped_shrinking {
                break;
            }
            previous_bytes = summary.read_bytes;
        }
        Ok(report(Event::Prepared))
    }

    /// Lets the receiver check its room before the first copy fills its disk. Returns the size of that copy.
    fn reserve(&mut self) -> io::Result<u64> {
        let boot = self.boot();
        let mut mirror = RoundMirror::new(&mut self.socket, boot);
        let mut total_bytes = 0;
        for (index, volume) in self.volumes.iter_mut().enumerate() {
            let growth = volume.with_source(|source| source.growth::<RoundMirror<'_>>())?;
            mirror.volume = index;
            mirror.reserve(growth)?;
            total_bytes += growth;
        }
        Ok(total_bytes)
    }

    /// Makes the last pass into the spool while the tasks are frozen, and sends the spool after the thaw.
    fn capture(
        &mut self,
        freezers: &[String],
        max_pause: Duration,
        token: u64,
    ) -> io::Result<v1::RoundReport> {
        let began = Instant::now();
        let is_expired = AtomicBool::new(false);
        let mut spool = Vec::<u8>::new();
        let mut mirror = RoundMirror::new(&mut spool, self.boot());
        mirror.limits = Some((self.spool_bytes_max, &is_expired));
        let frozen = freezer::while_frozen_within(freezers, max_pause, &is_expired, || {
            pass(&mut self.volumes, &mut mirror, &self.control, None).map(drop)
        })?;
        let summary = mirror.summary;
        self.control.report_round(v1::RoundReport {
            frozen_ms: milliseconds(frozen),
            ..report(Event::Thawed)
        });
        self.socket.write_all(&spool)?;
        drop(spool);
        let event = if is_expired.load(Ordering::SeqCst) {
            Event::PauseExceeded
        } else if summary.sent_bytes >= self.spool_bytes_max {
            Event::SpoolFull
        } else if summary.has_other_writer {
            Event::OtherWriter
        } else {
            return self.commit(began, token);
        };
        self.socket.flush()?;
        Ok(report(event))
    }

    /// Makes the last pass for tasks that have stopped. Nothing waits for a thaw, so it needs no spool.
    fn finish(&mut self, token: u64) -> io::Result<v1::RoundReport> {
        self.mark()?;
        let began = Instant::now();
        let boot = self.boot();
        let mut mirror = RoundMirror::new(&mut self.socket, boot);
        if pass(&mut self.volumes, &mut mirror, &self.control, None)?.has_other_writer {
            return Ok(report(Event::OtherWriter));
        }
        self.commit(began, token)
    }

    /// Returns when the round is on the receiver's disk. The round has every write from before `moment`.
    fn commit(&mut self, moment: Instant, token: u64) -> io::Result<v1::RoundReport> {
        let taken_at_ms = HostTime::now()?
            .wall_ms
            .saturating_sub(milliseconds(moment.elapsed()));
        request(&mut self.socket, &Message::Commit { taken_at_ms, token })?;
        self.has_round = true;
        self.is_committed = true;
        Ok(v1::RoundReport {
            age_ms: Some(milliseconds(moment.elapsed())),
            taken_at_ms,
            token,
            ..report(Event::Committed)
        })
    }

    /// Returns the seconds whose share of the daily comparison is due. Setting the clock does not change them.
    fn next_compared_seconds(&mut self) -> Range<u64> {
        let (instant, time) = self.connected_at;
        let now = time.wall_ms / 1_000 + instant.elapsed().as_secs();
        let start = self.compared_until;
        self.compared_until = now.min(start + COMPARED_SECONDS_MAX);
        start..self.compared_until
    }

    /// Compares the blocks that belong to these seconds on both sides. The receiver must have committed everything.
    pub(super) fn compare(&mut self, seconds: &Range<u64>) -> io::Result<()> {
        let socket = &mut self.socket;
        for (index, volume) in self.volumes.iter_mut().enumerate() {
            volume.with_source(|source| {
                let mut comparison = Comparison {
                    volume: index,
                    root: &source.root,
                    seed: source.seed,
                    seconds,
                    request: &mut |message: &Message| request(socket, message),
                };
                compare::directory(&mut comparison, &mut source.tree, &mut PathBuf::new())
            })?;
        }
        Ok(())
    }
}
