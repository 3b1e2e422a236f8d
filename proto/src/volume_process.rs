//! What the daemon and its volume process agree on.
//!
//! Standard input is a socket for messages, each after its length in four bytes. The daemon sends a `VolumeJob` and
//! at most one `VolumeJobRelease` of each kind, and receives `VolumeJobStatus`. Standard output is
//! a socket for bulk data. A process that sends the rounds of a standby copy receives `RoundRequest`s in place of
//! releases.

use std::time::Duration;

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
