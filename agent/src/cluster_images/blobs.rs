//! The directory in which this node keeps the blobs of the cluster's images. All functions here block.
//!
//! A blob is one gzip member, and its file is named by the digest of its uncompressed content. A file gets that name
//! only when it is complete, verified and synced. Its modification time is the time of its last use.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    io::{self, BufReader, Read, Write},
    path::PathBuf,
    time::{Duration, SystemTime},
};

use flate2::bufread::GzDecoder;
use muster_proto::digest::ContentDigester;
use muster_types::cluster_image::{self, CHUNK_BYTES};

/// The space that blobs leave to the Raft log and to the agent.
const RESERVED_BYTES: u64 = 512 << 20;
/// Maximum size of a blob's uncompressed content.
const CONTENT_BYTES_MAX: u64 = 64 << 30;
/// Time after its last use for which a blob is kept although no image has it. A push that was interrupted can
/// continue within this time.
const GRACE_PERIOD: Duration = Duration::from_hours(6);

#[derive(Clone, Debug)]
pub(super) struct BlobDirectory(pub(super) PathBuf);

fn damaged() -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidData,
        "a layer is damaged or cut off; push the image again",
    )
}

impl BlobDirectory {
    fn path(&self, digest: &str) -> io::Result<PathBuf> {
        let digits = cluster_image::digits(digest).ok_or(io::ErrorKind::InvalidInput)?;
        Ok(self.0.join(digits))
    }

    /// Opens a blob, and renews its grace period.
    pub(super) fn open(&self, digest: &str) -> io::Result<File> {
        let file = File::open(self.path(digest)?)?;
        drop(file.set_modified(SystemTime::now()));
        Ok(file)
    }

    /// Returns the compressed size of a blob, and renews its grace period.
    pub(super) fn size(&self, digest: &str) -> io::Result<u64> {
        Ok(self.open(digest)?.metadata()?.len())
    }

    /// Returns the space that more blobs may use. Creates the directory if it is missing.
    pub(super) fn free_bytes(&self) -> io::Result<u64> {
        fs::create_dir_all(&self.0)?;
        let disk = nix::sys::statvfs::statvfs(&self.0)?;
        Ok(disk
            .blocks_available()
            .saturating_mul(disk.fragment_size())
            .saturating_sub(RESERVED_BYTES))
    }

    pub(super) fn check_room(&self, bytes: u64) -> io::Result<()> {
        if self.free_bytes()? < bytes {
            return Err(io::Error::new(
                io::ErrorKind::StorageFull,
                format!(
                    "the disk of {} is nearly full; free some space there",
                    self.0.display()
                ),
            ));
        }
        Ok(())
    }

    /// Writes a blob. Fails with `InvalidData` if it does not have this digest, and with `StorageFull` if it would use
    /// the reserved space.
    pub(super) fn store(
        &self,
        digest: &str,
        chunks: impl Iterator<Item = Vec<u8>>,
    ) -> io::Result<()> {
        self.check_room(1)?;
        let path = self.path(digest)?;
        let mut file = tempfile::NamedTempFile::new_in(&self.0)?;
        for chunk in chunks {
            self.check_room(chunk.len() as u64)?;
            file.write_all(&chunk)?;
        }
        verify_file(file.reopen()?, digest)?;
        file.as_file().sync_all()?;
        file.persist(path)?;
        // The directory may be new, so its parent is synced too.
        for dir in self.0.ancestors().take(2) {
            File::open(dir)?.sync_all()?;
        }
        Ok(())
    }

    /// Checks a blob against its digest. If it is damaged, removes it and fails.
    pub(super) fn verify(&self, digest: &str) -> io::Result<()> {
        let file = self.open(digest)?;
        let result = verify_file(file, digest);
        if result.is_err() {
            tracing::warn!(digest, "removing a damaged blob");
            fs::remove_file(self.path(digest)?)?;
        }
        result
    }

    fn paths(&self, digests: &[String]) -> BTreeSet<PathBuf> {
        digests
            .iter()
            .filter_map(|digest| self.path(digest).ok())
            .collect()
    }

    /// Removes the files that are not in `kept` and whose grace period is over. The blobs in `removed` belonged to
    /// images that a user has removed, and get no grace period. Returns the number of freed bytes.
    pub(super) fn retain(&self, kept: &[String], removed: &[String]) -> io::Result<u64> {
        let kept = self.paths(kept);
        let removed = self.paths(removed);
        let Ok(entries) = fs::read_dir(&self.0) else {
            return Ok(0);
        };
        let mut freed = 0;
        for entry in entries.flatten() {
            // An upload may have renamed its temporary file since the directory was read.
            let Ok(metadata) = entry.metadata() else {
                continue;
            };
            let path = entry.path();
            let is_expired = metadata
                .modified()?
                .elapsed()
                .is_ok_and(|age| age > GRACE_PERIOD);
            if !kept.contains(&path) && (is_expired || removed.contains(&path)) {
                fs::remove_file(path)?;
                freed += metadata.len();
            }
        }
        Ok(freed)
    }
}

/// Returns the input in chunks. A read error ends them early, and [`BlobDirectory::store`] then rejects the blob as
/// damaged.
pub(super) fn chunks(mut input: impl Read) -> impl Iterator<Item = Vec<u8>> {
    std::iter::from_fn(move || {
        let mut chunk = Vec::new();
        let mut part = input.by_ref().take(CHUNK_BYTES as u64);
        part.read_to_end(&mut chunk).ok()?;
        (!chunk.is_empty()).then_some(chunk)
    })
}

/// Checks that a file is exactly one gzip member whose content has this digest. Bytes after that member are rejected,
/// because they would reach the engines unverified.
fn verify_file(file: File, digest: &str) -> io::Result<()> {
    let mut compressed = BufReader::with_capacity(CHUNK_BYTES, file);
    let mut digester = ContentDigester::default();
    let mut plain = BufReader::with_capacity(
        CHUNK_BYTES,
        GzDecoder::new(&mut compressed).take(CONTENT_BYTES_MAX),
    );
    let is_readable = io::copy(&mut plain, &mut digester).is_ok();
    drop(plain);
    if is_readable && compressed.read(&mut [0])? == 0 && digester.finish() == digest {
        Ok(())
    } else {
        Err(damaged())
    }
}
