//! Receives an archive of images from a client, before the engine loads it.
//!
//! The archive is written to a file without a name in the data directory. The kernel removes such a file when it is
//! closed, even after a crash. The format is checked on the first bytes, so a wrong file is rejected before the rest of
//! it is uploaded.

use std::{io, path::Path};

use muster_proto::v1;
use muster_types::show;
use nix::sys::statvfs::statvfs;
use tokio::{
    fs::File,
    io::{AsyncSeekExt, AsyncWriteExt},
};
use tonic::{Status, Streaming};

use crate::engine::EngineKind;

/// Space that archives leave free. The cluster's state is on the same disk.
const RESERVE_BYTES: u64 = 256 << 20;
/// Number of bytes between two checks of the free space.
const SPACE_CHECK_INTERVAL_BYTES: u64 = 32 << 20;

/// The size of a tar header, and the position of the checksum in it.
const HEADER_BYTES: usize = 512;
const CHECKSUM: std::ops::Range<usize> = 148..156;

/// First bytes of compressed archives that every engine reads: gzip and zstd.
const COMPRESSED_MAGICS: [&[u8]; 2] = [b"\x1f\x8b", b"\x28\xb5\x2f\xfd"];
/// Formats that only Docker Engine reads, and their first bytes.
const DOCKER_ONLY_FORMATS: [(&str, &[u8]); 2] = [("bzip2", b"BZh"), ("xz", b"\xfd7zXZ\0")];

const ADVICE: &str = "write one with `docker save --output FILE NAME:TAG`";

/// Writes the archive to a temporary file in `dir`, and returns that file positioned at its start.
pub(super) async fn receive(
    mut messages: Streaming<v1::LoadImagesRequest>,
    dir: &Path,
    engine: EngineKind,
) -> Result<File, Status> {
    let file = tempfile::tempfile_in(dir).map_err(|error| unwritable(dir, &error))?;
    let mut file = File::from_std(file);
    let mut head = Vec::new();
    let mut length = 0;
    let mut next_space_check = 0;
    let mut is_format_checked = false;
    while let Some(message) = messages.message().await? {
        if !is_format_checked {
            let missing = HEADER_BYTES - head.len();
            head.extend(message.bytes.iter().take(missing));
            is_format_checked = head.len() == HEADER_BYTES;
            if is_format_checked {
                check_format(&head, engine)?;
            }
        }
        length += message.bytes.len() as u64;
        if length >= next_space_check {
            check_space(dir)?;
            next_space_check = length + SPACE_CHECK_INTERVAL_BYTES;
        }
        let written = file.write_all(&message.bytes).await;
        written.map_err(|error| unwritable(dir, &error))?;
    }
    if !is_format_checked {
        check_format(&head, engine)?;
    }
    file.flush()
        .await
        .map_err(|error| unwritable(dir, &error))?;
    file.rewind()
        .await
        .map_err(|error| unwritable(dir, &error))?;
    Ok(file)
}

/// Rejects a file that the engine cannot read. `head` is its first `HEADER_BYTES` bytes, or all of a shorter file.
fn check_format(head: &[u8], engine: EngineKind) -> Result<(), Status> {
    if head.is_empty() {
        return Err(Status::invalid_argument(format!(
            "the archive is empty; {ADVICE}"
        )));
    }
    let only_docker = DOCKER_ONLY_FORMATS
        .iter()
        .find(|(_, magic)| head.starts_with(magic));
    let is_compressed = COMPRESSED_MAGICS
        .iter()
        .any(|magic| head.starts_with(magic));
    match only_docker {
        Some((format, _)) if engine != EngineKind::Docker => Err(Status::invalid_argument(
            format!("this host's engine does not read archives in {format}; use gzip or zstd"),
        )),
        Some(_) => Ok(()),
        None if is_compressed || is_tar(head) => Ok(()),
        None => Err(Status::invalid_argument(format!(
            "this is no archive of images; {ADVICE}"
        ))),
    }
}

/// Returns whether `head` is a tar header with a correct checksum. The oldest tar format has no magic number.
fn is_tar(head: &[u8]) -> bool {
    if head.len() != HEADER_BYTES {
        return false;
    }
    let digits: String = head[CHECKSUM]
        .iter()
        .map(|byte| char::from(*byte))
        .skip_while(|digit| *digit == ' ')
        .take_while(char::is_ascii_digit)
        .collect();
    // The checksum is the sum of all bytes, with spaces in the place of the checksum itself.
    let mut summed = head.to_vec();
    summed[CHECKSUM].fill(b' ');
    let sum: u32 = summed.into_iter().map(u32::from).sum();
    u32::from_str_radix(&digits, 8) == Ok(sum)
}

fn check_space(dir: &Path) -> Result<(), Status> {
    // If the free space is unknown, the upload goes on, and a write fails if the disk is full.
    let Ok(disk) = statvfs(dir) else {
        return Ok(());
    };
    let free = disk.blocks_available().saturating_mul(disk.fragment_size());
    if free < RESERVE_BYTES {
        Err(Status::resource_exhausted(format!(
            "the disk of {} has only {} left, and the archive has to wait there; free some space, for example with \
             `muster image prune`",
            dir.display(),
            show::bytes(free)
        )))
    } else {
        Ok(())
    }
}

fn unwritable(dir: &Path, error: &io::Error) -> Status {
    Status::failed_precondition(format!(
        "the daemon cannot write the archive to {}: {error}; check that disk",
        dir.display()
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn archives_are_recognised_by_their_first_bytes() {
        let mut header = tar::Header::new_gnu();
        header.set_path("manifest.json").unwrap();
        header.set_size(0);
        header.set_cksum();
        assert!(check_format(header.as_bytes(), EngineKind::Embedded).is_ok());
        assert!(check_format(b"\x1f\x8b\x08", EngineKind::Embedded).is_ok());
        let said = |head: &[u8]| {
            let rejected = check_format(head, EngineKind::Embedded).unwrap_err();
            rejected.message().to_owned()
        };
        for head in [&b"BZh9"[..], b"\xfd7zXZ\0\0"] {
            assert!(said(head).ends_with("use gzip or zstd"));
            assert!(check_format(head, EngineKind::Docker).is_ok());
        }
        assert!(said(b"").starts_with("the archive is empty"));
        for head in [&b"hello"[..], &[0; HEADER_BYTES], &[b'7'; HEADER_BYTES]] {
            assert!(said(head).starts_with("this is no archive"), "{head:?}");
        }
    }
}
