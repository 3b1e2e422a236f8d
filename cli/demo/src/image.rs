//! Images of the demo app. An image contains only one static executable and reaches the engine as an
//! archive, without a registry.

use std::{io::Read, path::Path, sync::LazyLock, time::Duration};

use anyhow::{Context, bail};
use bollard::{Docker, query_parameters::ImportImageOptions};
use flate2::bufread::DeflateDecoder;
use futures_util::TryStreamExt;
use muster_agent::executor::{ExecutorError, docker};
use muster_types::parse;
use ring::digest::{SHA256, digest};
use serde_json::json;

/// Compiled and compressed by the build script. The source is in `deploy/demo-app`.
const COMPRESSED: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/demo-app.deflate"));
static EXECUTABLE: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let mut executable = Vec::new();
    DeflateDecoder::new(COMPRESSED)
        .read_to_end(&mut executable)
        .expect("the build script compressed it");
    executable
});
const CALL_TIMEOUT: Duration = Duration::from_secs(60);
/// Port on which the app listens in its container.
pub const PORT: u16 = 8000;

/// Name of this CPU architecture in images.
const ARCHITECTURE: &str = match std::env::consts::ARCH.as_bytes() {
    b"x86_64" => "amd64",
    b"aarch64" => "arm64",
    _ => std::env::consts::ARCH,
};

/// Returns the app itself, which also runs without an engine.
#[must_use]
pub fn program() -> &'static [u8] {
    &EXECUTABLE
}

/// The two parts of an image.
#[derive(Clone, Debug)]
pub struct Image {
    /// The configuration, in JSON. Its digest is the image's id.
    pub config: Vec<u8>,
    /// The only layer, as an archive that is not compressed.
    pub layer: Vec<u8>,
}

impl Image {
    /// Creates the image `NAME:TAG`, whose app reports the tag as its version. Its id is the same on every host
    /// with the same binary, so hosts can run each other's tasks without a registry.
    pub fn new(reference: &str) -> anyhow::Result<Self> {
        let version = version(reference)?;
        let layer = archive(&[("demo-app", program())])?;

        let config = json!({

            "architecture": ARCHITECTURE,
            "os": "linux",
            "config": {
                "Entrypoint": ["/demo-app"],
                "Labels": {"name": reference},
                "Env": [format!("VERSION={version}")],
                "ExposedPorts": {format!("{PORT}/tcp"): {}},
            },
            "rootfs": {"type": "layers", "diff_ids": [digest_of(&layer)]},
        });
        Ok(Self {
            config: config.to_string().into_bytes(),
            layer,
        })
    }

    #[must_use]
    pub fn id(&self) -> String {
        digest_of(&self.config)
    }

    /// Returns an archive like one of `docker save`, which every engine loads.
    pub fn archive(&self, name: &str) -> anyhow::Result<Vec<u8>> {
        let row = json!({"Config": "config.json", "RepoTags": [name], "Layers": ["layer.tar"]});
        archive(&[
            ("manifest.json", json!([row]).to_string().as_bytes()),
            ("config.json", &self.config),
            ("layer.tar", &self.layer),
        ])
    }
}

fn archive(files: &[(&str, &[u8])]) -> anyhow::Result<Vec<u8>> {
    let mut archive = tar::Builder::new(Vec::new());
    for (name, content) in files {
        let mut header = tar::Header::new_gnu();
        header.set_size(content.len() as u64);
        header.set_mode(0o755);
        // Some tools do not read empty fields as zero.
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(0);
        archive.append_data(&mut header, name, *content)?;
    }
    Ok(archive.into_inner()?)
}

/// Returns the digest of the bytes, `sha256:…`.
#[must_use]
pub fn digest_of(bytes: &[u8]) -> String {
    let digest = digest(&SHA256, bytes);
    let digits = digest.as_ref().iter().map(|byte| format!("{byte:02x}"));
    format!("sha256:{}", digits.collect::<String>())
}

/// Returns the version of the app in the image `NAME:TAG`, which is the tag.
pub fn version(reference: &str) -> anyhow::Result<String> {
    let image = parse::image(reference).map_err(|error| anyhow::anyhow!("{error}"))?;
    match (image.tag, image.digest) {
        (Some(tag), None) => Ok(tag),
        _ => bail!(
            "invalid image name {reference:?}: the tag is the app's version; write it like myapp:1.0.0"
        ),
    }
}

pub async fn connect(socket: &Path) -> Result<Docker, ExecutorError> {
    docker::connect(socket, CALL_TIMEOUT).await
}

/// Creates the image `NAME:TAG` in Docker Engine. Returns the image's id.
pub async fn build(docker: &Docker, reference: &str) -> anyhow::Result<String> {
    let archive = Image::new(reference)?.archive(reference)?;
    let options = ImportImageOptions::default();
    let steps: Vec<_> = docker
        .import_image(options, bollard::body_full(archive.into()), None)
        .try_collect()
        .await
        .with_context(|| format!("cannot make the image {reference}"))?;
    match docker.inspect_image(reference).await {
        Ok(image) => image.id.context("the engine gave the image no id"),
        Err(error) => Err(error)
            .with_context(|| format!("the engine did not keep the image {reference}: {steps:?}")),
    }
}
