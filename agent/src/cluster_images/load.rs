//! Loads an image of the cluster into this node's engine, as an archive of `docker save`.
//!
//! The agent calls this before it starts a task whose image the engine lacks. There are at most two attempts. The
//! embedded engine and Docker's classic image store accept an archive without the layers that they have, so the first
//! attempt leaves out the layers that this node has loaded before. If it fails, as it does with Docker's containerd
//! store, the second attempt verifies all blobs and sends the whole image.

use std::{
    fmt::Display,
    fs::{self, File},
    io::{self, BufWriter, Read, Seek, Write},
    path::{Path, PathBuf},
};

use futures_util::future::BoxFuture;
use muster_proto::{digest::digest_of, v1};
use muster_types::{
    cluster_image::{CHUNK_BYTES, ImageVariant, engine_tag},
    container::ContainerSpec,
    placement::go_architecture,
};
use rand::seq::SliceRandom;

use super::{BlobDirectory, NodeImageStore};
use crate::{
    executor::{
        ExecutorError, Result,
        embedded::{ImageConfig, declarations},
        images::Progress,
    },
    provisions::ClusterImageLoader,
};

const CONFIG_BYTES_MAX: u64 = 8 << 20;
/// Maximum number of lines in the file of [`remember_layers`].
const CHAINS_MAX: usize = 4_096;

impl NodeImageStore {
    /// Returns what an image of the cluster declares.
    pub fn declarations<'a>(
        &'a self,
        digest: &'a str,
    ) -> BoxFuture<'a, Option<v1::ImageDeclarations>> {
        Box::pin(self.fetch_declarations(digest))
    }

    async fn fetch_declarations(&self, digest: &str) -> Option<v1::ImageDeclarations> {
        let mut image = self.peers.find_image(digest).await.ok()?;
        let blob = ImageVariant::from(image.variants.pop()?).config;
        self.fetch(&blob, &mut image.holders).await.ok()?;
        let config = self
            .on_disk(move |blobs| read_config(&blobs, &blob))
            .await
            .ok()?;
        ImageConfig::parse(&config).ok().map(declarations)
    }

    /// Fetches the configuration of a variant and all of its layers but the first `skipped_layers`. With `verify`, the
    /// copies that this node already has are checked first.
    async fn fetch_variant(
        &self,
        variant: &ImageVariant,
        skipped_layers: usize,
        holders: &mut [v1::ImageHolder],
        verify: bool,
        report_percent: &(dyn Fn(usize) + Sync),
    ) -> io::Result<()> {
        let mut digests = variant.layers[skipped_layers..].to_vec();
        digests.push(variant.config.clone());
        for (index, digest) in digests.iter().enumerate() {
            report_percent(index * 100 / digests.len());
            if verify {
                self.discard_if_damaged(digest).await;
            }
            self.fetch(digest, holders).await?;
        }
        Ok(())
    }
}

#[async_trait::async_trait]
impl ClusterImageLoader for NodeImageStore {
    async fn has(&self, digest: &str) -> bool {
        self.peers.find_image(digest).await.is_ok()
    }

    async fn load(&self, spec: &ContainerSpec, digest: &str, progress: Progress<'_>) -> Result<()> {
        let Some(store) = self.executor.images() else {
            return Ok(());
        };
        progress(format!("fetching {}", spec.image));
        // Another task of the same image may be loading it.
        let _guard = self.lock(engine_tag(digest)).await;
        if store.held(spec).await?.is_some() {
            return Ok(());
        }
        let image = self.peers.find_image(digest).await;
        let image = image.map_err(|error| fetch_error(spec, error))?;
        let mut holders = image.holders;
        // This spreads the downloads of many nodes over all holders.
        holders.shuffle(&mut rand::rng());
        let engine = self.executor.describe().await;
        let Some(variant) = best_variant(image.variants, &engine.os, &engine.arch) else {
            return Err(fetch_error(
                spec,
                "it is for another platform; push it for this one too",
            ));
        };
        let layers = variant.layers.clone();
        let loaded_layers = self
            .on_disk(move |blobs| Ok(remember_layers(&chains_file(&blobs), &layers)))
            .await
            .unwrap_or(0);
        let report_percent =
            |percent: usize| progress(format!("fetching {} ({percent} %)", spec.image));
        let mut result = Ok(());
        for skipped_layers in [loaded_layers, 0] {
            // A damaged blob may be the reason why the first attempt has failed.
            let verify = result.is_err();
            self.fetch_variant(
                &variant,
                skipped_layers,
                &mut holders,
                verify,
                &report_percent,
            )
            .await
            .map_err(|error| fetch_error(spec, error))?;
            progress(format!("loading {}", spec.image));
            let variant = variant.clone();
            let tag = engine_tag(digest);
            let archive = self
                .on_disk(move |blobs| write_archive(&blobs, &variant, &tag, skipped_layers))
                .await;
            result = match archive {
                Ok(file) => store.load(file.into(), &|_| ()).await.map(drop),
                Err(error) => Err(fetch_error(spec, error)),
            };
            if result.is_ok() {
                break;
            }
        }
        result
    }
}

fn fetch_error(spec: &ContainerSpec, reason: impl Display) -> ExecutorError {
    ExecutorError::Failed(format!(
        "image {} could not be fetched from the cluster: {reason}",
        spec.image
    ))
}

/// Returns a variant that runs on this engine. One for exactly the engine's architecture is preferred.
fn best_variant(variants: Vec<v1::ImageVariant>, os: &str, arch: &str) -> Option<ImageVariant> {
    variants
        .into_iter()
        .map(ImageVariant::from)
        .filter(|variant| variant.platform.runs_on(os, arch))
        .max_by_key(|variant| variant.platform.architecture == go_architecture(arch))
}

fn chains_file(blobs: &BlobDirectory) -> PathBuf {
    blobs.0.with_file_name("layers.txt")
}

/// Records that these layers are being loaded. Returns how many of them, from the base layer up, were recorded before.
///
/// An engine reuses a layer only on top of the same lower layers. So each line of the file is the digest of a chain,
/// which is a layer together with all layers below it. New chains come first. The file is only a hint, because the
/// engine may have removed layers since, and errors are ignored.
fn remember_layers(file: &Path, layers: &[String]) -> usize {
    let chains: Vec<_> = (1..=layers.len())
        .map(|count| digest_of(layers[..count].concat().as_bytes()).to_string())
        .collect();
    let recorded = fs::read_to_string(file).unwrap_or_default();
    let recorded_count = chains
        .iter()
        .take_while(|chain| recorded.contains(*chain))
        .count();
    let new_chains = chains[recorded_count..].iter().map(String::as_str);
    let lines: Vec<&str> = new_chains
        .chain(recorded.lines())
        .take(CHAINS_MAX)
        .collect();
    drop(fs::write(file, lines.join("\n")));
    recorded_count
}

fn read_config(blobs: &BlobDirectory, blob: &str) -> io::Result<Vec<u8>> {
    let mut config = Vec::new();
    flate2::read::GzDecoder::new(blobs.open(blob)?)
        .take(CONFIG_BYTES_MAX)
        .read_to_end(&mut config)?;
    Ok(config)
}

/// Writes a variant into a temporary file, in the format of `docker save`. The archive's manifest lists all layers,
/// but the files of the first `skipped_layers` are left out.
fn write_archive(
    blobs: &BlobDirectory,
    variant: &ImageVariant,
    tag: &str,
    skipped_layers: usize,
) -> io::Result<File> {
    let config = read_config(blobs, &variant.config)?;
    let names: Vec<_> = (0..variant.layers.len())
        .map(|index| format!("{index}.tar"))
        .collect();
    let manifest =
        serde_json::json!([{"Config": "config.json", "RepoTags": [tag], "Layers": names}])
            .to_string();
    let output = BufWriter::with_capacity(CHUNK_BYTES, tempfile::tempfile_in(&blobs.0)?);
    let mut tar = tar::Builder::new(output);
    for (name, content) in [
        ("manifest.json", manifest.as_bytes()),
        ("config.json", config.as_slice()),
    ] {
        append_file(&mut tar, blobs, name, content.len() as u64, content)?;
    }
    for (name, layer) in names.iter().zip(&variant.layers).skip(skipped_layers) {
        let file = blobs.open(layer)?;
        let size = file.metadata()?.len();
        append_file(&mut tar, blobs, name, size, file)?;
    }
    let mut file = tar.into_inner()?.into_inner()?;
    file.rewind()?;
    Ok(file)
}

/// Adds a file to an archive that is on the disk of `blobs`, if that disk has room for it.
fn append_file(
    tar: &mut tar::Builder<impl Write>,
    blobs: &BlobDirectory,
    name: &str,
    size: u64,
    content: impl Read,
) -> io::Result<()> {
    blobs.check_room(size)?;
    let mut header = tar::Header::new_gnu();
    header.set_size(size);
    header.set_mode(0o644);
    header.set_uid(0);
    header.set_gid(0);
    header.set_mtime(0);
    tar.append_data(&mut header, name, content)
}
