//! Remembers the layers that this node has loaded into its engine, so [`super::load`] can leave them out next time.
//!
//! An engine reuses a layer only on top of the same lower layers. So each line of the file begins with the digest of a
//! chain, which is a layer together with all layers below it. New chains come first. The file is only a hint, because
//! the engine may have removed layers since, and errors are ignored. All functions here block.

use std::{collections::BTreeMap, fs, path::PathBuf};

use muster_proto::digest::digest_of;
use muster_types::cluster_image::digits;

use super::BlobDirectory;

/// Maximum number of lines in the file.
const CHAINS_MAX: usize = 4_096;

/// The compressed file in which the engine has received a layer. Docker's containerd store knows a layer only by this.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct LayerFile {
    pub(super) digest: String,
    pub(super) size: u64,
}

fn path(blobs: &BlobDirectory) -> PathBuf {
    blobs.0.with_file_name("layers.txt")
}

fn chains(layers: &[String]) -> Vec<String> {
    (1..=layers.len())
        .map(|count| digest_of(layers[..count].concat().as_bytes()).to_string())
        .collect()
}

fn parse_line(line: &str) -> Option<(&str, LayerFile)> {
    let (chain, rest) = line.split_once(' ')?;
    let (digest, size) = rest.split_once(' ')?;
    digits(digest)?;
    let file = LayerFile {
        digest: digest.to_owned(),
        size: size.parse().ok()?,
    };
    Some((chain, file))
}

/// Returns the files of the layers that were loaded before, from the base layer up to the first new one.
pub(super) fn find(blobs: &BlobDirectory, layers: &[String]) -> Vec<LayerFile> {
    let content = fs::read_to_string(path(blobs)).unwrap_or_default();
    let recorded: BTreeMap<&str, LayerFile> = content.lines().filter_map(parse_line).collect();
    chains(layers)
        .iter()
        .map_while(|chain| recorded.get(chain.as_str()).cloned())
        .collect()
}

/// Records that the engine has received `layers[i]` as `files[i]`.
pub(super) fn record(blobs: &BlobDirectory, layers: &[String], files: &[LayerFile]) {
    let chains = chains(layers);
    let mut lines = Vec::new();
    for (chain, file) in chains.iter().zip(files) {
        lines.push(format!("{chain} {} {}", file.digest, file.size));
    }
    let content = fs::read_to_string(path(blobs)).unwrap_or_default();
    for line in content.lines() {
        if !chains.iter().any(|chain| line.starts_with(chain.as_str())) {
            lines.push(line.to_owned());
        }
    }
    lines.truncate(CHAINS_MAX);
    drop(fs::write(path(blobs), lines.join("\n")));
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(size: u64) -> LayerFile {
        LayerFile {
            digest: format!("sha256:{size:064}"),
            size,
        }
    }

    #[test]
    fn a_layer_is_known_only_above_the_same_layers_and_by_its_latest_file() {
        let dir = tempfile::tempdir().unwrap();
        let blobs = BlobDirectory(dir.path().join("blobs"));
        let first = ["base", "one"].map(str::to_owned);
        let second = ["base", "two"].map(str::to_owned);
        // Version 0.3 has recorded no files.
        fs::write(path(&blobs), chains(&first).join("\n")).unwrap();
        assert!(find(&blobs, &first).is_empty());

        record(&blobs, &first, &[file(1), file(2)]);
        assert_eq!(find(&blobs, &second), [file(1)]);
        assert!(find(&blobs, &first[1..]).is_empty());

        record(&blobs, &second, &[file(3), file(4)]);
        assert_eq!(find(&blobs, &first), [file(3), file(2)]);
    }
}
