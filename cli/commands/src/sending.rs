//! Sends a file to the daemon as a stream of messages, and shows the progress.

use std::{
    io::{self, Read},
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    thread,
    time::Duration,
};

use tokio::{
    sync::{mpsc, oneshot},
    time::{Instant, Interval, MissedTickBehavior, interval_at},
};
use tokio_stream::wrappers::ReceiverStream;

use crate::{
    environment::InputFile,
    format::progress::Progress,
    out::{Out, Screen},
};

/// Size of the parts in which the file is sent, and number of parts that wait for the daemon.
const PART_BYTES: usize = 256 << 10;
const PARTS_MAX: usize = 8;
const SHOWN_EVERY: Duration = Duration::from_millis(200);

/// Returns the times at which to show progress. Small files are sent before anybody could read a message about them.
pub(crate) fn progress_ticks() -> Interval {
    let mut progress_ticks = interval_at(Instant::now() + SHOWN_EVERY, SHOWN_EVERY);
    progress_ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    progress_ticks
}

/// A file on its way to the daemon.
pub(crate) struct FileUpload<M> {
    sent: Arc<AtomicU64>,
    length: Option<u64>,
    /// Receives the error if the file cannot be read. The queue comes with it, because closing it would
    /// signal to the daemon that the archive is complete.
    pub(crate) failed: oneshot::Receiver<(io::Error, mpsc::Sender<M>)>,
}

impl<M: Send + 'static> FileUpload<M> {
    /// Sends the file from a thread of its own. Nobody waits for it, because a read from a pipe can
    /// take for ever.
    pub(crate) fn begin(source: InputFile, message: fn(Vec<u8>) -> M) -> (Self, ReceiverStream<M>) {
        let (queue, messages) = mpsc::channel(PARTS_MAX);
        let (fail, failed) = oneshot::channel();
        let sent = Arc::new(AtomicU64::new(0));
        let sending = Self {
            sent: Arc::clone(&sent),
            length: source.length,
            failed,
        };
        thread::spawn(move || {
            if let Err(error) = send(message, source.reader, &queue, &sent) {
                drop(fail.send((error, queue)));
            }
        });
        (sending, ReceiverStream::new(messages))
    }

    pub(crate) fn show(&self, file: &Path, progress: &mut Progress, out: &mut Out) {
        let sent = self.sent.load(Ordering::Relaxed);
        let percent = self
            .length
            .and_then(|length| (sent * 100).checked_div(length));
        let shown = match (percent, out.screen) {
            (Some(percent), _) => format!(" ({percent} %)"),
            (None, Screen::Terminal) => format!(" ({})", muster_types::show::bytes(sent)),
            (None, Screen::Lines) => String::new(),
        };
        progress.show(&format!("sending {}{shown}", file.display()), out);
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.length
            .is_some_and(|length| self.sent.load(Ordering::Relaxed) >= length)
    }
}

/// Returns without an error if the daemon takes no more.
fn send<M>(
    message: fn(Vec<u8>) -> M,
    mut reader: Box<dyn Read + Send>,
    queue: &mpsc::Sender<M>,
    sent: &AtomicU64,
) -> io::Result<()> {
    loop {
        let mut bytes = Vec::with_capacity(PART_BYTES);
        let mut part = (&mut *reader).take(PART_BYTES as u64);
        if part.read_to_end(&mut bytes)? == 0 {
            return Ok(());
        }
        let length = bytes.len() as u64;
        if queue.blocking_send(message(bytes)).is_err() {
            return Ok(());
        }
        sent.fetch_add(length, Ordering::Relaxed);
    }
}
