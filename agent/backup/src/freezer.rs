//! Freezes the cgroups of containers for the last pass of a backup or of a round.
//!
//! No container stays frozen for longer than [`FREEZE_MAX`]. After that time, a watchdog thaws the containers and fails
//! the job. They are also thawed when the daemon dies. If this process dies, the daemon thaws them.
//!
//! A round has its own limit. Its watchdog thaws the containers too, but ends only the attempt.

use std::{
    fs, io,
    path::Path,
    sync::{
        Mutex, MutexGuard,
        atomic::{AtomicBool, Ordering},
        mpsc,
    },
    thread,
    time::{Duration, Instant},
};

use muster_proto::volume_process::{FREEZE_MAX, FreezerHold, freezer_value};
use muster_types::lock::MutexExt;

use crate::{JobError, control::Control};

const POLL_INTERVAL: Duration = Duration::from_millis(1);
/// Maximum time by which the thaw of a round begins before its limit. The watchdog needs time to wake up and to thaw.
const THAW_MARGIN_MAX: Duration = Duration::from_millis(50);

/// The cgroups that this process has frozen.
static FROZEN: Mutex<Vec<FreezerHold>> = Mutex::new(Vec::new());

/// Thaws all cgroups that this process has frozen, except those that a standby's fence holds. No thread can freeze one
/// while the returned guard is held.
pub(crate) fn thaw() -> MutexGuard<'static, Vec<FreezerHold>> {
    let mut frozen = FROZEN.locked();
    for hold in frozen.drain(..) {
        hold.release();
    }
    frozen
}

/// Runs `work` while the cgroups with these control files are frozen, and reports the duration of the freeze.
pub(crate) fn while_frozen(
    files: &[String],
    control: &Control,
    work: impl FnOnce() -> io::Result<()>,
) -> io::Result<()> {
    if files.is_empty() {
        return work();
    }
    let began = Instant::now();
    let watchdog = control.clone();
    let (finished, timer) = mpsc::channel::<()>();
    thread::spawn(move || fail_after_timeout(&timer, &watchdog));
    let result = files
        .iter()
        .try_for_each(|file| {
            freeze(
                file,
                &AtomicBool::new(false),
                "use the method stop or command",
            )
        })
        .and_then(|()| work());
    drop(thaw());
    // This stops the watchdog.
    drop(finished);
    let frozen_ms = u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX);
    // Zero would mean that nothing was frozen.
    control.report(|status| status.frozen_ms = frozen_ms.max(1));
    result
}

/// Runs `work` while the cgroups with these control files are frozen, and thaws them within `limit`, even if `work`
/// blocks. Returns the duration of the freeze.
///
/// `is_expired` is set before a thaw at the limit. So if it is not set afterwards, all of `work` has run in the freeze.
pub(crate) fn while_frozen_within(
    files: &[String],
    limit: Duration,
    is_expired: &AtomicBool,
    work: impl FnOnce() -> io::Result<()>,
) -> io::Result<Duration> {
    if files.is_empty() {
        return work().map(|()| Duration::ZERO);
    }
    let began = Instant::now();
    let timeout = limit - THAW_MARGIN_MAX.min(limit / 10);
    thread::scope(|scope| {
        let (finished, timer) = mpsc::channel::<()>();
        let watchdog = scope.spawn(move || {
            let remaining = timeout.saturating_sub(began.elapsed());
            if timer.recv_timeout(remaining) != Err(mpsc::RecvTimeoutError::Timeout) {
                return None;
            }
            is_expired.store(true, Ordering::SeqCst);
            drop(thaw());
            Some(began.elapsed())
        });
        let result = files
            .iter()
            .try_for_each(|file| freeze(file, is_expired, "check the host's cgroups"))
            .and_then(|()| work());
        drop(thaw());
        let frozen = began.elapsed();
        // This stops the watchdog.
        drop(finished);
        let expired_after = watchdog.join().unwrap_or_default();
        result.map(|()| expired_after.map_or(frozen, |expired_after| expired_after.min(frozen)))
    })
}

/// Fails the job, which thaws the containers, unless the sender of `timer` is dropped within [`FREEZE_MAX`].
fn fail_after_timeout(timer: &mpsc::Receiver<()>, control: &Control) {
    if timer.recv_timeout(FREEZE_MAX) == Err(mpsc::RecvTimeoutError::Timeout) {
        control.finish(Err(JobError::Other(format!(
            "the last changes were not copied within the {} s for which tasks may be frozen; \
             use the method command or stop, or a file system that can clone files, such as \
             XFS",
            FREEZE_MAX.as_secs()
        ))));
    }
}

/// Freezes a cgroup, and waits until the kernel reports it as frozen. Succeeds if the cgroup no longer exists, and
/// gives up without an error once `is_expired` is set. `advice` is the next step after a failure.
fn freeze(file: &str, is_expired: &AtomicBool, advice: &str) -> io::Result<()> {
    let path = Path::new(file);
    let value = freezer_value(file, true);
    loop {
        // Cgroup v1 can miss a process that forks, until the state is written again.
        let written = {
            let mut frozen = FROZEN.locked();
            if is_expired.load(Ordering::SeqCst) {
                return Ok(());
            }
            let held = if frozen.iter().any(|hold| hold.file() == file) {
                Ok(())
            } else {
                FreezerHold::take(file).map(|hold| frozen.push(hold))
            };
            held.and_then(|()| fs::write(path, value))
        };
        let state = written.and_then(|()| {
            fs::read_to_string(path.with_file_name("cgroup.events"))
                .or_else(|_| fs::read_to_string(path))
        });
        match state {
            Ok(state)
                if state
                    .lines()
                    .any(|line| line == "frozen 1" || line == "FROZEN") =>
            {
                return Ok(());
            }
            Ok(_) => thread::sleep(POLL_INTERVAL),
            Err(_) if !path.exists() => return Ok(()),
            Err(error) => {
                return Err(io::Error::other(format!(
                    "a container cannot be frozen ({error}); {advice}"
                )));
            }
        }
    }
}
