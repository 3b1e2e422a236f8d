//! What the daemon and its volume process agree on.
//!
//! Standard input is a socket for messages, each after its length in four bytes. The daemon sends a `VolumeJob` and
//! at most one `VolumeJobRelease` of each kind, and receives `VolumeJobStatus`. Standard output is
//! a socket for bulk data. A process that sends the rounds of a standby copy receives `RoundRequest`s in place of
//! releases.

use std::{
    fs::{self, File, TryLockError},
    io,
    time::Duration,
};

/// First argument of the process.
pub const PROCESS: &str = "volume-process";

/// The copy of a volume that is a single file is a directory with that file, and with this mode.
pub const SINGLE_FILE_MODE: u32 = 0o1700;

/// A volume that is a mount point has other generations inside, whose names begin like this.
pub const SET_ASIDE: [&str; 4] = [
    ".muster-former-",
    ".muster-former_removed-",
    ".muster-standby-",
    ".muster-upload-",
];

/// Name of the directory with a volume's standby copy, in the volume's staging directory.
pub const STANDBY_TREE: &str = "tree";

/// Maximum time for which containers are frozen. Their clients wait meanwhile.
pub const FREEZE_MAX: Duration = Duration::from_secs(10);

#[must_use]
pub fn frame(message: &impl prost::Message) -> Vec<u8> {
    let bytes = message.encode_to_vec();
    let length = u32::try_from(bytes.len()).unwrap_or(u32::MAX);
    [&length.to_be_bytes(), bytes.as_slice()].concat()
}

/// Returns the content of a freezer's control file for a state, on cgroup v1 or v2.
#[must_use]
pub fn freezer_value(file: &str, is_frozen: bool) -> &'static str {
    match (file.ends_with("freezer.state"), is_frozen) {
        (true, true) => "FROZEN",
        (true, false) => "THAWED",
        (false, true) => "1",
        (false, false) => "0",
    }
}

/// Keeps other processes from thawing a cgroup.
///
/// A backup, a round and the fence of a standby may freeze a container at the same time. Each holds a shared lock on
/// the control file meanwhile. A thaw needs the exclusive lock, so it is left to the last of them. Dropping the hold
/// thaws nothing.
#[derive(Debug)]
pub struct FreezerHold {
    file: String,
    lock: File,
}

impl FreezerHold {
    /// Must precede the freeze. It waits only for a thaw that is being written.
    pub fn take(file: &str) -> io::Result<Self> {
        let lock = File::open(file)?;
        lock.lock_shared()?;
        Ok(Self {
            file: file.to_owned(),
            lock,
        })
    }

    #[must_use]
    pub fn file(&self) -> &str {
        &self.file
    }

    /// Thaws the cgroup, unless it has another hold.
    pub fn release(self) {
        // A child process that is being started has the descriptor too, so closing it would not suffice.
        let _ = self.lock.unlock();
        thaw_unless_held(&self.file);
    }
}

/// Thaws the cgroup with this control file, unless it has a [`FreezerHold`].
pub fn thaw_unless_held(file: &str) {
    let lock = File::open(file).ok();
    let locked = lock.as_ref().map(File::try_lock);
    if matches!(locked, Some(Err(TryLockError::WouldBlock))) {
        return;
    }
    // The container may be gone.
    let _ = fs::write(file, freezer_value(file, false));
    if let Some(lock) = lock {
        let _ = lock.unlock();
    }
}
