//! Images for tests.

use std::io::Write;

use flate2::{Compression, write::GzEncoder};
use serde_json::json;
use tar::{Builder, EntryType, Header};

use crate::digest;

/// A layer that is written entry by entry.
pub(super) struct Layer(Builder<Vec<u8>>);

impl Layer {
    pub(super) fn new() -> Self {
        Self(Builder::new(Vec::new()))
    }

    pub(super) fn file(self, path: &str, content: &[u8]) -> Self {
        self.entry(EntryType::Regular, path, 0o644, content)
    }

    pub(super) fn dir(self, path: &str, mode: u32) -> Self {
        self.entry(EntryType::Directory, path, mode, b"")
    }

    pub(super) fn link(self, kind: EntryType, path: &str, target: &str) -> Self {
        self.add(
            kind,
            path,
            |header| {
                header.set_link_name_literal(target).expect("a target");
            },
            b"",
        )
    }

    pub(super) fn entry(self, kind: EntryType, path: &str, mode: u32, content: &[u8]) -> Self {
        self.add(kind, path, |header| header.set_mode(mode), content)
    }

    /// Adds an entry that `change` completes. The crate's own functions reject paths such as `../x`.
    pub(super) fn add(
        mut self,
        kind: EntryType,
        path: &str,
        change: impl FnOnce(&mut Header),
        content: &[u8],
    ) -> Self {
        let mut header = Header::new_ustar();
        header.as_mut_bytes()[..path.len()].copy_from_slice(path.as_bytes());
        header.set_entry_type(kind);
        header.set_mode(0o644);
        header.set_uid(7);
        header.set_gid(8);
        header.set_mtime(1_000_000_000);
        header.set_size(content.len() as u64);
        change(&mut header);
        header.set_cksum();
        self.0.append(&header, content).expect("an entry");
        self
    }

    /// Adds extended fields for the next entry.
    pub(super) fn extended(mut self, fields: &[(&str, &[u8])]) -> Self {
        let fields = fields.iter().copied();
        self.0.append_pax_extensions(fields).expect("fields");
        self
    }

    pub(super) fn bytes(self) -> Vec<u8> {
        self.0.into_inner().expect("an archive")
    }
}

pub(super) fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    // The checksum of much data at once takes very long in builds without optimization.
    for piece in bytes.chunks(4 << 10) {
        encoder.write_all(piece).expect("compressed");
    }
    encoder.finish().expect("compressed")
}

pub(super) fn zstd(bytes: &[u8]) -> Vec<u8> {
    zstd::encode_all(bytes, 1).expect("compressed")
}

/// Bytes that do not compress, so a layer is as large as its content.
pub(super) fn noise(length: usize) -> Vec<u8> {
    let next = |state: &mut u64| {
        *state ^= *state << 13;
        *state ^= *state >> 7;
        *state ^= *state << 17;
        Some(*state as u8)
    };
    std::iter::successors(Some(0x2545_f491_4f6c_dd1d), |state| {
        let mut state = *state;
        next(&mut state).map(|_| state)
    })
    .map(|state| (state >> 24) as u8)
    .take(length)
    .collect()
}

/// Files of an image in a registry.
#[derive(Clone, Debug)]
pub(super) struct ImageParts {
    pub(super) manifest: Vec<u8>,
    pub(super) config: Vec<u8>,
    /// Compressed, lowest first.
    pub(super) layers: Vec<Vec<u8>>,
}

impl ImageParts {
    /// `layers` are not compressed.
    pub(super) fn new(layers: &[Vec<u8>]) -> Self {
        let ids: Vec<String> = layers.iter().map(|layer| digest::of(layer)).collect();
        Self::with_config(
            layers,
            &json!({"config": {"Cmd": ["run"]}, "rootfs": {"type": "layers", "diff_ids": ids}}),
        )
    }

    pub(super) fn with_config(layers: &[Vec<u8>], config: &serde_json::Value) -> Self {
        let config = config.to_string().into_bytes();
        let layers: Vec<Vec<u8>> = layers.iter().map(|layer| gzip(layer)).collect();
        let describe = |blob: &Vec<u8>| json!({"mediaType": "", "digest": digest::of(blob), "size": blob.len()});
        let manifest = json!({
            "schemaVersion": 2,
            "config": describe(&config),
            "layers": layers.iter().map(describe).collect::<Vec<_>>(),
        });
        Self {
            manifest: manifest.to_string().into_bytes(),
            config,
            layers,
        }
    }

    pub(super) fn id(&self) -> String {
        digest::of(&self.config)
    }
}
