//! Files on a node. Moves, backups, exports and the first content of a volume share one writer and one model
//! of metadata, so they agree on links, owners and attributes.
//!
//! A task can replace any file of such a tree by a link at any time, so no link is followed.

mod atomic;
mod destination;
mod handle;
mod metadata;
mod space;
mod trial;
mod walk;

pub use self::{
    atomic::{Durability, write_atomically},
    destination::{Destination, EntryChange},
    handle::{DEPTH_MAX, at, handle, handle_below, path_of},
    metadata::{FileMetadata, FileTime, SELINUX_LABEL, time},
    space::{CHECK_BYTES, check_room, is_disk_full, punch_hole, write_sparse},
    trial::{TrialWrite, trial_write},
    walk::{WalkStep, WalkedEntry, is_of_kernel, walk},
};
