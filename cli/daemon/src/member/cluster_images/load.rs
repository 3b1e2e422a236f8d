//! Loads an image of the cluster into this node's engine, as an archive of `docker save`.
//!
//! The embedded engine and Docker's own image store skip the layers that they have. So the first archive lacks those
//! that this node has loaded before. Docker's containerd store rejects it, and gets the whole image.

use std::{
    fs::{self, File},
    io::{self, BufWriter, Read, Seek},
    path::PathBuf,
};

use muster_agent::{
    ClusterImageLoader,
    executor::{
        ExecutorError, Result,
        embedded::{ImageConfig, declarations},
        images::Progress,
    },
};
use muster_proto::{digest::digest_of, v1};
use muster_types::{
    cluster_image::{CHUNK_BYTES, ImageVariant, engine_tag},
    container::ContainerSpec,
    placement::go_architecture,
};
use rand::seq::SliceRandom;

use super::{BlobDirectory, NodeImageStore};
use crate::transport::managers::Managers;

const CONFIG_BYTES_MAX: u64 = 8 << 20;
/// Maximum number of chains of layers that are remembered.
const CHAINS_MAX: usize = 4_096;

impl NodeImageStore {
    fn managers(&self) -> Managers {
        Managers {
            keeper: self.keeper.clone(),
            addresses: self.managers.all(),
        }
    }

    /// Returns what an image of the cluster declares.
    pub(crate) async fn declarations(&self, digest: &str) -> Option<v1::ImageDeclarations> {
        let mut image = self.managers().find_image(digest).await.ok()?;
        let blob = ImageVariant::from(image.variants.pop()?).config;
        self.fetch(&blob, &mut image.holders).await.ok()?;
        let config = self
            .on_disk(move |blobs| read_config(&blobs, &blob))
            .await
            .ok()?;
        ImageConfig::parse(&config).ok().map(declarations)
    }
}

#[async_trait::async_trait]
impl ClusterImageLoader for NodeImageStore {
    async fn has(&self, digest: &str) -> bool {
        self.managers().find_image(digest).await.is_ok()
    }

    async fn load(&self, spec: &ContainerSpec, digest: &str, progress: Progress<'_>) -> Result<()> {
        let failed = |why: &dyn std::fmt::Display| {
            ExecutorError::Failed(format!(
                "image {} could not be fetched from the cluster: {why}",
                spec.image
            ))
        };
        let Some(store) = self.executor.images() else {
            return Ok(());
        };
        progress(format!("fetching {}", spec.image));
        let _turn = self.turn(engine_tag(digest)).await;
        if store.held(spec).await?.is_some() {
            return Ok(());
        }
        let v1::ClusterImage {
            variants,
            mut holders,
            ..
        } = self
            .managers()
            .find_image(digest)
            .await
            .map_err(|error| failed(&error))?;
        holders.shuffle(&mut rand::rng());
        let engine = self.executor.describe().await;
        let fitting = variants
            .into_iter()
            .map(ImageVariant::from)
            .filter(|one| one.platform.runs_on(&engine.os, &engine.arch));
        let variant = fitting
            .max_by_key(|one| one.platform.architecture == go_architecture(&engine.arch))
            .ok_or_else(|| failed(&"it is for another platform; push it for this one too"))?;
        let layers = variant.layers.clone();
        let known = self
            .on_disk(move |blobs| Ok(remember(&chains_file(&blobs), &layers)))
            .await
            .unwrap_or(0);
        let mut result = Ok(());
        for skipped in [known, 0] {
            let needed: Vec<_> = variant.layers[skipped..]
                .iter()
                .chain([&variant.config])
                .cloned()
                .collect();
            for (at, blob) in needed.iter().enumerate() {
                progress(format!(
                    "fetching {} ({} %)",
                    spec.image,
                    at * 100 / needed.len()
                ));
                if result.is_err() {
                    let blob = blob.clone();
                    drop(self.on_disk(move |blobs| blobs.verify(&blob)).await);
                }
                self.fetch(blob, &mut holders)
                    .await
                    .map_err(|error| failed(&error))?;
            }
            progress(format!("loading {}", spec.image));
            let variant = variant.clone();
            let tag = engine_tag(digest);
            result = match self
                .on_disk(move |blobs| archive(&blobs, &variant, &tag, skipped))
                .await
            {
                Ok(file) => store.load(file.into(), &|_| ()).await.map(drop),
                Err(error) => Err(failed(&error)),
            };
            if result.is_ok() {
                break;
            }
        }
        result
    }
}

fn chains_file(blobs: &BlobDirectory) -> PathBuf {
    blobs.0.with_file_name("layers.txt")
}

/// Notes the layers, and returns how many of the lowest were noted before. The file is only a hint.
fn remember(file: &std::path::Path, layers: &[String]) -> usize {
    let chains: Vec<_> = (1..=layers.len())
        .map(|count| digest_of(layers[..count].concat().as_bytes()).to_string())
        .collect();
    let noted = fs::read_to_string(file).unwrap_or_default();
    let known = chains
        .iter()
        .take_while(|chain| noted.contains(*chain))
        .count();
    drop(fs::write(
        file,
        chains[known..]
            .iter()
            .map(String::as_str)
            .chain(noted.lines())
            .take(CHAINS_MAX)
            .collect::<Vec<_>>()
            .join("\n"),
    ));
    known
}

fn read_config(blobs: &BlobDirectory, blob: &str) -> io::Result<Vec<u8>> {
    let mut config = Vec::new();
    flate2::read::GzDecoder::new(blobs.open(blob)?)
        .take(CONFIG_BYTES_MAX)
        .read_to_end(&mut config)?;
    Ok(config)
}

fn archive(
    blobs: &BlobDirectory,
    variant: &ImageVariant,
    tag: &str,
    skipped: usize,
) -> io::Result<File> {
    let config = read_config(blobs, &variant.config)?;
    let names: Vec<_> = (0..variant.layers.len())
        .map(|at| format!("{at}.tar"))
        .collect();
    let manifest =
        serde_json::json!([{"Config": "config.json", "RepoTags": [tag], "Layers": names}])
            .to_string();
    let mut tar = tar::Builder::new(BufWriter::with_capacity(
        CHUNK_BYTES,
        tempfile::tempfile_in(&blobs.0)?,
    ));
    let mut add = |name: &str, size: u64, content: &mut dyn Read| {
        blobs.check_room(size)?;
        let mut header = tar::Header::new_gnu();
        header.set_size(size);
        header.set_mode(0o644);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(0);
        tar.append_data(&mut header, name, content)
    };
    add(
        "manifest.json",
        manifest.len() as u64,
        &mut manifest.as_bytes(),
    )?;
    add("config.json", config.len() as u64, &mut &config[..])?;
    for (name, layer) in names.iter().zip(&variant.layers).skip(skipped) {
        let mut file = blobs.open(layer)?;
        add(name, file.metadata()?.len(), &mut file)?;
    }
    let mut file = tar.into_inner()?.into_inner()?;
    file.rewind()?;
    Ok(file)
}
