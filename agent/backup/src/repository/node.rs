//! Converts between the metadata of a file and its node in restic's trees.
//!
//! A backup calls [`of`], and a restore calls [`metadata`]. restic stores a mode as Go's `FileMode`, which has other
//! bits than Linux for the type of a file and for set-user-id, set-group-id and sticky. The time of the last access is
//! not preserved.

use std::{io, path::Path};

use base64::{Engine, prelude::BASE64_STANDARD};
use muster_files::{FileMetadata, FileTime};
use rustic_core::{
    jiff::Timestamp,
    repofile::{Metadata, Node, NodeType},
};
use rustix::fs::FileType;

use crate::source::Entry;

/// Set-user-id, set-group-id and sticky, in a mode of Linux and in Go's `FileMode`.
const SPECIAL_BITS: [(u32, u32); 3] = [(0o4000, 1 << 23), (0o2000, 1 << 22), (0o1000, 1 << 20)];
const NANOS_PER_SECOND: i128 = 1_000_000_000;

pub(crate) fn timestamp((seconds, nanos): FileTime) -> Option<Timestamp> {
    Timestamp::new(seconds, i32::try_from(nanos).ok()?).ok()
}

pub(crate) fn file_time(time: Option<Timestamp>) -> FileTime {
    let nanos = time.unwrap_or_default().as_nanosecond();
    (
        i64::try_from(nanos.div_euclid(NANOS_PER_SECOND)).unwrap_or_default(),
        u32::try_from(nanos.rem_euclid(NANOS_PER_SECOND)).unwrap_or_default(),
    )
}

/// Returns the node of an entry, without its content. The owner is stored only as numbers, because the names of users
/// in a container differ from those on its host.
pub(crate) fn of(entry: &Entry) -> io::Result<Node> {
    let FileMetadata {
        mode,
        uid,
        gid,
        size,
        mtime,
        device,
        ref link_target,
        ref attributes,
    } = entry.metadata;
    let (kind, kind_bits) = match entry.metadata.kind() {
        FileType::RegularFile | FileType::Unknown => (NodeType::File, 0),
        FileType::Directory => (NodeType::Dir, 1 << 31),
        FileType::Symlink => (NodeType::from_link(Path::new(link_target)), 1 << 27),
        FileType::BlockDevice => (NodeType::Dev { device }, 1 << 26),
        FileType::CharacterDevice => (NodeType::Chardev { device }, 1 << 26 | 1 << 21),
        FileType::Fifo => (NodeType::Fifo, 1 << 25),
        FileType::Socket => (NodeType::Socket, 1 << 24),
    };
    let special: u32 = SPECIAL_BITS
        .iter()
        .filter(|(linux_bit, _)| mode & linux_bit != 0)
        .map(|(_, go_bit)| go_bit)
        .sum();
    // The attributes are converted through JSON, because the library does not export their type.
    let attributes = attributes.iter().map(|(name, value)| {
        serde_json::json!({
            "name": name.to_string_lossy(), "value": BASE64_STANDARD.encode(value)
        })
    });
    let metadata = Metadata {
        mode: Some(mode & 0o777 | special | kind_bits),
        mtime: timestamp(mtime),
        atime: timestamp(mtime),
        ctime: timestamp(entry.ctime),
        uid: Some(uid),
        gid: Some(gid),
        inode: entry.inode,
        size,
        links: entry.links,
        extended_attributes: serde_json::from_value(attributes.collect())?,
        ..Metadata::default()
    };
    Ok(Node::new_node(&entry.name, kind, metadata))
}

pub(crate) fn metadata(node: &Node) -> FileMetadata {
    let (kind, device) = match node.node_type {
        NodeType::File => (FileType::RegularFile, 0),
        NodeType::Dir => (FileType::Directory, 0),
        NodeType::Symlink { .. } => (FileType::Symlink, 0),
        NodeType::Dev { device } => (FileType::BlockDevice, device),
        NodeType::Chardev { device } => (FileType::CharacterDevice, device),
        NodeType::Fifo => (FileType::Fifo, 0),
        NodeType::Socket => (FileType::Socket, 0),
    };
    let stored = &node.meta;
    let mode = node.meta.mode.unwrap_or_default();
    let special: u32 = SPECIAL_BITS
        .iter()
        .filter(|(_, go_bit)| mode & go_bit != 0)
        .map(|(linux_bit, _)| linux_bit)
        .sum();
    FileMetadata {
        mode: mode & 0o777 | special | kind.as_raw_mode(),
        uid: stored.uid.unwrap_or_default(),
        gid: stored.gid.unwrap_or_default(),
        size: stored.size,
        mtime: file_time(stored.mtime),
        device,
        link_target: if node.is_symlink() {
            node.node_type.to_link().into()
        } else {
            Default::default()
        },
        attributes: stored
            .extended_attributes
            .iter()
            .map(|attribute| {
                (
                    attribute.name.clone().into(),
                    attribute.value.clone().unwrap_or_default(),
                )
            })
            .collect(),
    }
}
