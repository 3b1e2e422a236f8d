//! Writes blobs, packs and indexes in restic's format, without the library.
//!
//! The upload of [sparse files](crate::backup) needs this, because the library stores only what its own chunker has
//! read, including the holes. A pack is always written before the index that names it, and a blob that the repository
//! already has is not written again.

use std::collections::HashSet;

use aes256ctr_poly1305aes::Aes256CtrPoly1305Aes;
use rustic_core::{DataId, FileType, Id, RusticResult, TreeId, WriteBackend, repofile::Node};
use serde_json::{Value, json};

use super::IndexedRepository;
use crate::{
    JobError, encryption,
    store::{Store, record_error},
};

const PACK_BYTES: usize = 16 << 20;
/// Number of blobs after which an index is written. restic reads an index file as a whole.
const INDEX_BLOBS_MAX: usize = 50_000;
const COMPRESSION_LEVEL: i32 = 3;

fn digest(bytes: &[u8]) -> [u8; 32] {
    let digest = ring::digest::digest(&ring::digest::SHA256, bytes);
    digest.as_ref().try_into().unwrap_or_default()
}

pub(crate) fn id_of(bytes: &[u8]) -> Id {
    Id::new(digest(bytes))
}

/// A pack that is being filled. It has either data blobs or trees.
#[derive(Default)]
struct OpenPack {
    bytes: Vec<u8>,
    header: Vec<u8>,
    blobs: Vec<Value>,
}

pub(crate) struct PackWriter<'a> {
    repository: &'a IndexedRepository,
    store: &'a Store,
    cipher: Aes256CtrPoly1305Aes,
    /// `open[0]` takes data blobs, and `open[1]` takes trees.
    open: [OpenPack; 2],
    /// The blobs that this writer has added, each with whether it is a tree.
    written: HashSet<(bool, Id)>,
    /// The index entries of the written packs that no index has yet.
    unindexed_packs: Vec<Value>,
    /// The number of blobs in those packs.
    unindexed_blobs: usize,
    added_bytes: u64,
}

impl<'a> PackWriter<'a> {
    pub(crate) fn new(repository: &'a IndexedRepository, store: &'a Store) -> Self {
        Self {
            repository,
            store,
            cipher: encryption::cipher(&repository.key()),
            open: Default::default(),
            written: HashSet::new(),
            unindexed_packs: Vec::new(),
            unindexed_blobs: 0,
            added_bytes: 0,
        }
    }

    pub(crate) fn seal(&self, plain: &[u8]) -> RusticResult<Vec<u8>> {
        encryption::seal(&self.cipher, plain).map_err(record_error)
    }

    /// Adds a data blob, unless the repository has it. Returns its id.
    pub(crate) fn data(&mut self, plain: &[u8]) -> RusticResult<DataId> {
        let id = DataId::from(id_of(plain));
        if self.repository.get_index_entry(&id).is_err() {
            self.add(false, plain)?;
        }
        Ok(id)
    }

    /// Adds a tree, unless the repository has it. The nodes must be ordered by name.
    pub(crate) fn tree(&mut self, nodes: &[Node]) -> RusticResult<TreeId> {
        let mut plain = b"{\"nodes\":".to_vec();
        serde_json::to_writer(&mut plain, nodes)
            .map_err(|error| record_error(JobError::Other(error.to_string())))?;
        plain.extend(b"}\n");
        let id = TreeId::from(id_of(&plain));
        if self.repository.get_index_entry(&id).is_err() {
            self.add(true, &plain)?;
        }
        Ok(id)
    }

    fn add(&mut self, is_tree: bool, plain: &[u8]) -> RusticResult<()> {
        let digest = digest(plain);
        if !self.written.insert((is_tree, Id::new(digest))) {
            return Ok(());
        }
        // The first version of the format has no compression.
        let mut compressed = None;
        if self.repository.config().version > 1 {
            let bytes = zstd::bulk::compress(plain, COMPRESSION_LEVEL);
            compressed = Some(bytes.map_err(|error| record_error(error.into()))?);
        }
        let sealed = self.seal(compressed.as_deref().unwrap_or(plain))?;
        let length = |bytes: &[u8]| {
            u32::try_from(bytes.len())
                .map_err(|error| record_error(JobError::Other(error.to_string())))
        };
        let pack = &mut self.open[usize::from(is_tree)];
        let mut entry = json!({
            "id": Id::new(digest),
            "type": if is_tree { "tree" } else { "data" },
            "offset": pack.bytes.len(),
            "length": sealed.len(),
        });
        // The type of an entry in the header has bit 0 for a tree, and bit 1 for a compressed blob.
        pack.header
            .push(u8::from(is_tree) | u8::from(compressed.is_some()) << 1);
        pack.header.extend(length(&sealed)?.to_le_bytes());
        if compressed.is_some() {
            pack.header.extend(length(plain)?.to_le_bytes());
            entry["uncompressed_length"] = plain.len().into();
        }
        pack.header.extend(digest);
        pack.blobs.push(entry);
        pack.bytes.extend(sealed);
        if pack.bytes.len() >= PACK_BYTES || pack.blobs.len() >= INDEX_BLOBS_MAX {
            self.write_pack(is_tree)?;
        }
        if self.unindexed_blobs >= INDEX_BLOBS_MAX {
            self.write_index()?;
        }
        Ok(())
    }

    fn write_pack(&mut self, is_tree: bool) -> RusticResult<()> {
        let OpenPack {
            mut bytes,
            header,
            blobs,
        } = std::mem::take(&mut self.open[usize::from(is_tree)]);
        if blobs.is_empty() {
            return Ok(());
        }
        let header = self.seal(&header)?;
        bytes.extend(&header);
        bytes.extend(
            u32::try_from(header.len())
                .unwrap_or_default()
                .to_le_bytes(),
        );
        let id = id_of(&bytes);
        self.added_bytes += bytes.len() as u64;
        self.unindexed_blobs += blobs.len();
        self.unindexed_packs.push(json!({"id": id, "blobs": blobs}));
        self.store
            .write_bytes(FileType::Pack, &id, false, bytes.into())
    }

    fn write_index(&mut self) -> RusticResult<()> {
        let packs = std::mem::take(&mut self.unindexed_packs);
        self.unindexed_blobs = 0;
        if packs.is_empty() {
            return Ok(());
        }
        let index = self.seal(json!({"packs": packs}).to_string().as_bytes())?;
        self.store
            .write_bytes(FileType::Index, &id_of(&index), false, index.into())
    }

    /// Writes the remaining packs and their index. Returns the total size of all packs that were written.
    pub(crate) fn finish(mut self) -> RusticResult<u64> {
        self.write_pack(false)?;
        self.write_pack(true)?;
        self.write_index()?;
        Ok(self.added_bytes)
    }
}
