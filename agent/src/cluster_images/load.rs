//! Loads an image of the cluster into this node's engine, as an archive of `docker save`.
//!
//! The agent calls this before it starts a task whose image the engine lacks. There are at most two attempts. All
//! engines accept an archive without the layers that they have, so the first attempt leaves out the layers that this
//! node has loaded before. If it fails, the second attempt verifies all blobs and sends the whole image.

use std::{
    collections::BTreeSet,
    fmt::Display,
    fs::File,
    io::{self, BufReader, BufWriter, Read, Seek, Write},
};

use futures_util::future::BoxFuture;
use muster_proto::{
    digest::{ContentDigester, digest_of},
    v1,
};
use muster_types::{
    cluster_image::{CHUNK_BYTES, ImageVariant, engine_tag},
    container::ContainerSpec,
    placement::go_architecture,
};
use rand::seq::SliceRandom;
use serde_json::{Value, json};

use super::{
    BlobDirectory, NodeImageStore,
    loaded_layers::{self, LayerFile},
};
use crate::{
    executor::{
        ExecutorError, Result,
        embedded::{ImageConfig, declarations},
        images::{ImageStore, Progress},
    },
    provisions::ClusterImageLoader,
};

const CONFIG_BYTES_MAX: u64 = 8 << 20;
/// The key of the lock for the file of [`loaded_layers`].
const LOADED_LAYERS_LOCK: &str = "loaded layers";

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

    /// Returns the files of the variant's lowest layers, as far as the engine has received them before.
    async fn find_loaded(&self, variant: &ImageVariant) -> Vec<LayerFile> {
        let _guard = self.lock(LOADED_LAYERS_LOCK.to_owned()).await;
        let layers = variant.layers.clone();
        let files = self.on_disk(move |blobs| Ok(loaded_layers::find(&blobs, &layers)));
        files.await.unwrap_or_default()
    }

    /// Loads a variant without the layers in `skipped`, and records its layers.
    async fn load_variant(
        &self,
        store: &dyn ImageStore,
        spec: &ContainerSpec,
        digest: &str,
        variant: &ImageVariant,
        skipped: Vec<LayerFile>,
    ) -> Result<()> {
        let is_partial = !skipped.is_empty();
        let layers = variant.layers.clone();
        let variant = variant.clone();
        let tag = engine_tag(digest);
        let written = self.on_disk(move |blobs| write_archive(&blobs, &variant, &tag, skipped));
        let (archive, files) = written.await.map_err(|error| fetch_error(spec, error))?;
        store.load(archive.into(), &|_| ()).await?;
        // Docker's containerd store reports success if it lacks the file of a layer that it has unpacked.
        if is_partial && store.held(spec).await?.is_none() {
            return Err(fetch_error(spec, "the engine lacks a layer"));
        }
        let _guard = self.lock(LOADED_LAYERS_LOCK.to_owned()).await;
        let recorded = self.on_disk(move |blobs| {
            loaded_layers::record(&blobs, &layers, &files);
            Ok(())
        });
        drop(recorded.await);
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
        // Images with the same new base take turns, so only the first one loads it.
        let base = variant.layers.first().cloned().unwrap_or_default();
        let base_guard = self.lock(format!("base {base}")).await;
        let loaded = self.find_loaded(&variant).await;
        let _base_guard = loaded.is_empty().then_some(base_guard);
        let report_percent =
            |percent: usize| progress(format!("fetching {} ({percent} %)", spec.image));
        let mut result = Ok(());
        for skipped in [loaded, Vec::new()] {
            // A damaged blob may be the reason why the first attempt has failed.
            let verify = result.is_err();
            self.fetch_variant(
                &variant,
                skipped.len(),
                &mut holders,
                verify,
                &report_percent,
            )
            .await
            .map_err(|error| fetch_error(spec, error))?;
            progress(format!("loading {}", spec.image));
            result = self
                .load_variant(store, spec, digest, &variant, skipped)
                .await;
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

fn read_config(blobs: &BlobDirectory, blob: &str) -> io::Result<Vec<u8>> {
    let mut config = Vec::new();
    flate2::read::GzDecoder::new(blobs.open(blob)?)
        .take(CONFIG_BYTES_MAX)
        .read_to_end(&mut config)?;
    Ok(config)
}

/// Writes a variant into a temporary file, and returns that with the files of all layers. The archive's manifests list
/// all layers, but the lowest ones are left out, whose files are in `skipped`.
fn write_archive(
    blobs: &BlobDirectory,
    variant: &ImageVariant,
    tag: &str,
    skipped: Vec<LayerFile>,
) -> io::Result<(File, Vec<LayerFile>)> {
    let config = read_config(blobs, &variant.config)?;
    let output = BufWriter::with_capacity(CHUNK_BYTES, tempfile::tempfile_in(&blobs.0)?);
    let mut tar = tar::Builder::new(output);
    let mut files = skipped;
    let mut written = BTreeSet::new();
    for layer in &variant.layers[files.len()..] {
        let mut blob = blobs.open(layer)?;
        let mut digester = ContentDigester::default();
        let size = io::copy(
            &mut BufReader::with_capacity(CHUNK_BYTES, &blob),
            &mut digester,
        )?;
        let digest = digester.finish();
        if written.insert(digest.clone()) {
            blob.rewind()?;
            append_file(&mut tar, blobs, &blob_path(&digest), size, blob)?;
        }
        files.push(LayerFile { digest, size });
    }
    for (name, content) in documents(config, &files, tag) {
        append_file(
            &mut tar,
            blobs,
            &name,
            content.len() as u64,
            content.as_slice(),
        )?;
    }
    let mut archive = tar.into_inner()?.into_inner()?;
    archive.rewind()?;
    Ok((archive, files))
}

fn blob_path(digest: &str) -> String {
    format!("blobs/{}", digest.replace(':', "/"))
}

fn descriptor(kind: &str, digest: &str, size: u64) -> Value {
    json!({"mediaType": format!("application/vnd.oci.image.{kind}"), "digest": digest, "size": size})
}

/// Returns the names and contents of an archive's files other than layers.
///
/// Like that of `docker save`, the archive has two formats. The embedded engine and Docker's classic store read
/// `manifest.json`. The containerd store reads `index.json`, and only with that format does it allow missing layers.
fn documents(config: Vec<u8>, layers: &[LayerFile], tag: &str) -> [(String, Vec<u8>); 5] {
    let config_digest = format!("sha256:{}", digest_of(&config));
    let mut paths = Vec::new();
    let mut descriptors = Vec::new();
    for layer in layers {
        paths.push(blob_path(&layer.digest));
        descriptors.push(descriptor("layer.v1.tar+gzip", &layer.digest, layer.size));
    }
    let manifest = json!({
        "schemaVersion": 2,
        "mediaType": "application/vnd.oci.image.manifest.v1+json",
        "config": descriptor("config.v1+json", &config_digest, config.len() as u64),
        "layers": descriptors,
    });
    let manifest = manifest.to_string().into_bytes();
    let manifest_digest = format!("sha256:{}", digest_of(&manifest));
    let mut entry = descriptor("manifest.v1+json", &manifest_digest, manifest.len() as u64);
    entry["annotations"] = json!({"io.containerd.image.name": tag});
    let index = json!({"schemaVersion": 2, "manifests": [entry]});
    let list = json!([{"Config": blob_path(&config_digest), "RepoTags": [tag], "Layers": paths}]);
    let layout = json!({"imageLayoutVersion": "1.0.0"});
    [
        (blob_path(&config_digest), config),
        (blob_path(&manifest_digest), manifest),
        ("index.json".to_owned(), index.to_string().into_bytes()),
        ("manifest.json".to_owned(), list.to_string().into_bytes()),
        ("oci-layout".to_owned(), layout.to_string().into_bytes()),
    ]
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

#[cfg(test)]
mod tests {
    use muster_archive::{ArchiveFiles, LocalImage, as_blob};
    use muster_types::placement::Platform;

    use super::*;
    use crate::cluster_images::blobs::chunks;

    fn store(blobs: &BlobDirectory, content: &str) -> String {
        let digest = format!("sha256:{}", digest_of(content.as_bytes()));
        let blob = as_blob(content.as_bytes()).unwrap();
        blobs.store(&digest, chunks(blob)).unwrap();
        digest
    }

    #[test]
    fn an_archive_without_the_base_describes_the_same_image() {
        let dir = tempfile::tempdir().unwrap();
        let blobs = BlobDirectory(dir.path().join("blobs"));
        let layers = vec![store(&blobs, "base"), store(&blobs, "edit")];
        let config =
            json!({"os": "linux", "architecture": "amd64", "rootfs": {"diff_ids": layers}});
        let variant = ImageVariant {
            platform: Platform {
                os: "linux".to_owned(),
                architecture: "amd64".to_owned(),
            },
            config: store(&blobs, &config.to_string()),
            layers,
        };
        let (whole, files) = write_archive(&blobs, &variant, "app:1", Vec::new()).unwrap();
        let index = ArchiveFiles::read(&whole).unwrap().document("index.json");
        let mut image = LocalImage::default();
        image.add(whole, "app:1").unwrap();
        assert_eq!(image.variants, std::slice::from_ref(&variant));

        let (partial, _) = write_archive(&blobs, &variant, "app:1", files[..1].to_vec()).unwrap();
        let mut partial = ArchiveFiles::read(partial).unwrap();
        assert!(!partial.has(blob_path(&files[0].digest)));
        assert!(partial.has(blob_path(&files[1].digest)));
        assert_eq!(partial.document("index.json").unwrap(), index.unwrap());
    }
}
