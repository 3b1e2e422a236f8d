//! The directory of blobs. A file has its name only when it is complete, verified and synced.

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
/// Maximum size of a blob's plain content.
const CONTENT_BYTES_MAX: u64 = 64 << 30;
/// Time for which a blob stays without an image. A push that was cut off continues within it.
const GRACE: Duration = Duration::from_hours(6);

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
        Ok(self
            .0
            .join(cluster_image::digits(digest).ok_or(io::ErrorKind::InvalidInput)?))
    }

    /// Also renews the blob's grace period.
    pub(super) fn open(&self, digest: &str) -> io::Result<File> {
        let file = File::open(self.path(digest)?)?;
        drop(file.set_modified(SystemTime::now()));
        Ok(file)
    }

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
        check(file.reopen()?, digest)?;
        file.as_file().sync_all()?;
        file.persist(path)?;
        self.0
            .ancestors()
            .take(2)
            .try_for_each(|dir| File::open(dir)?.sync_all())
    }

    /// Removes the blob if it is damaged.
    pub(super) fn verify(&self, digest: &str) -> io::Result<()> {
        check(self.open(digest)?, digest).or_else(|error| {
            tracing::warn!(digest, "removing a damaged blob");
            fs::remove_file(self.path(digest)?).and(Err(error))
        })
    }

    /// Removes the blobs that are not `kept`, if they are old or `removed`. Returns their size.
    pub(super) fn retain(&self, kept: &[String], removed: &[String]) -> io::Result<u64> {
        let [kept, removed] = [kept, removed].map(|digests| {
            let paths = digests.iter().filter_map(|digest| self.path(digest).ok());
            paths.collect::<BTreeSet<_>>()
        });
        let mut freed = 0;
        for entry in fs::read_dir(&self.0).into_iter().flatten().flatten() {
            // An upload renames its file meanwhile.
            let (path, Ok(found)) = (entry.path(), entry.metadata()) else {
                continue;
            };
            let is_old = found.modified()?.elapsed().is_ok_and(|age| age > GRACE);
            if !kept.contains(&path) && (is_old || removed.contains(&path)) {
                fs::remove_file(path)?;
                freed += found.len();
            }
        }
        Ok(freed)
    }
}

/// Returns the input in parts. An error ends them early, which [`BlobDirectory::store`] notices.
pub(super) fn chunks(mut input: impl Read) -> impl Iterator<Item = Vec<u8>> {
    std::iter::from_fn(move || {
        let mut chunk = Vec::new();
        let mut part = input.by_ref().take(CHUNK_BYTES as u64);
        part.read_to_end(&mut chunk).ok()?;
        (!chunk.is_empty()).then_some(chunk)
    })
}

/// Bytes after the first gzip member would reach the engines unverified.
fn check(file: File, digest: &str) -> io::Result<()> {
    let mut compressed = BufReader::with_capacity(CHUNK_BYTES, file);
    let mut digester = ContentDigester::default();
    let mut plain = BufReader::with_capacity(
        CHUNK_BYTES,
        GzDecoder::new(&mut compressed).take(CONTENT_BYTES_MAX),
    );
    let is_whole = io::copy(&mut plain, &mut digester).is_ok();
    drop(plain);
    if is_whole && compressed.read(&mut [0])? == 0 && digester.finish() == digest {
        Ok(())
    } else {
        Err(damaged())
    }
}
