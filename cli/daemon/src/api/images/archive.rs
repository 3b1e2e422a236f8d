//! Archives of images on their way to the engine. An archive waits in a file without a name in the
//! data directory. The kernel removes such a file when it is closed, also after a crash.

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
const CHECK_BYTES: u64 = 32 << 20;

/// A header of a tar archive, and the place of its checksum there.
const HEADER_BYTES: usize = 512;
const CHECKSUM: std::ops::Range<usize> = 148..156;

/// First bytes of compressed archives that every engine reads: gzip and zstd.
const COMPRESSED: [&[u8]; 2] = [b"\x1f\x8b", b"\x28\xb5\x2f\xfd"];
/// Formats that only Docker Engine reads, and their first bytes.
const ONLY_DOCKER: [(&str, &[u8]); 2] = [("bzip2", b"BZh"), ("xz", b"\xfd7zXZ\0")];

const NEXT: &str = "write one with `docker save --output FILE NAME:TAG`";

/// Collects the archive, and returns it from its beginning.
pub(super) async fn receive(
    mut messages: Streaming<v1::LoadImagesRequest>,
    dir: &Path,
    engine: EngineKind,
) -> Result<File, Status> {
    let file = tempfile::tempfile_in(dir).map_err(|error| unwritable(dir, &error))?;
    let mut file = File::from_std(file);
    let mut head = Vec::new();
    let mut length = 0;
    let mut checked = 0;
    let mut is_known = false;
    while let Some(message) = messages.message().await? {
        if !is_known {
            let missing = HEADER_BYTES - head.len();
            head.extend(message.bytes.iter().take(missing));
            is_known = head.len() == HEADER_BYTES;
            if is_known {
                check(&head, engine)?;
            }
        }
        length += message.bytes.len() as u64;
        if length >= checked {
            check_space(dir)?;
            checked = length + CHECK_BYTES;
        }
        let written = file.write_all(&message.bytes).await;
        written.map_err(|error| unwritable(dir, &error))?;
    }
    if !is_known {
        check(&head, engine)?;
    }
    let rewound = async {
        file.flush().await?;
        file.rewind().await
    };
    rewound.await.map_err(|error| unwritable(dir, &error))?;
    Ok(file)
}

/// Rejects files that the engine cannot read, before the rest of them arrives.
fn check(head: &[u8], engine: EngineKind) -> Result<(), Status> {
    if head.is_empty() {
        return Err(Status::invalid_argument(format!(
            "the archive is empty; {NEXT}"
        )));
    }
    let only_docker = ONLY_DOCKER
        .iter()
        .find(|(_, magic)| head.starts_with(magic));
    let is_compressed = COMPRESSED.iter().any(|magic| head.starts_with(magic));
    match only_docker {
        Some((format, _)) if engine != EngineKind::Docker => Err(Status::invalid_argument(
            format!("this host's engine does not read archives in {format}; use gzip or zstd"),
        )),
        Some(_) => Ok(()),
        None if is_compressed || is_tar(head) => Ok(()),
        None => Err(Status::invalid_argument(format!(
            "this is no archive of images; {NEXT}"
        ))),
    }
}

/// Compares the checksum of the first header. Old archives have no other mark.
fn is_tar(head: &[u8]) -> bool {
    let Some(field) = head.get(CHECKSUM).filter(|_| head.len() == HEADER_BYTES) else {
        return false;
    };
    let digits: String = field
        .iter()
        .map(|byte| char::from(*byte))
        .skip_while(|digit| *digit == ' ')
        .take_while(char::is_ascii_digit)
        .collect();
    let sum: u32 = head
        .iter()
        .enumerate()
        .map(|(at, byte)| u32::from(if CHECKSUM.contains(&at) { b' ' } else { *byte }))
        .sum();
    u32::from_str_radix(&digits, 8) == Ok(sum)
}

fn check_space(dir: &Path) -> Result<(), Status> {
    // The write itself fails if this cannot be determined.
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
        assert!(check(header.as_bytes(), EngineKind::Embedded).is_ok());
        assert!(check(b"\x1f\x8b\x08", EngineKind::Embedded).is_ok());
        let said = |head: &[u8]| {
            let rejected = check(head, EngineKind::Embedded).unwrap_err();
            rejected.message().to_owned()
        };
        for head in [&b"BZh9"[..], b"\xfd7zXZ\0\0"] {
            assert!(said(head).ends_with("use gzip or zstd"));
            assert!(check(head, EngineKind::Docker).is_ok());
        }
        assert!(said(b"").starts_with("the archive is empty"));
        for head in [&b"hello"[..], &[0; HEADER_BYTES], &[b'7'; HEADER_BYTES]] {
            assert!(said(head).starts_with("this is no archive"), "{head:?}");
        }
    }
}
