//! Gets an image out of Docker Engine without the layers that the cluster has.
//!
//! An export always has all layers. A push has only those that the registry lacks. So the command plays a registry on
//! the loopback address, and has the engine push to it. The builds of a stack use this, and export the image whenever
//! it fails. This module knows nothing about the cluster.
//!
//! The engine names a layer by the digest of a compressed file, and the cluster by that of the plain content. Only the
//! manifest and the configuration relate the two. In the first push, the endpoint therefore claims to have every layer.
//! If the cluster then lacks a layer that has not arrived, a second push delivers it.
//!
//! The endpoint never serves content, and accepts only connections of root and of this user. Its caller compares what
//! has arrived with the id of the build.

mod peer;
mod server;

use std::{
    collections::BTreeSet,
    io::{self, Read},
    net::Ipv4Addr,
    ops::Range,
    os::fd::AsFd,
};

use muster_archive::LocalImage;
use muster_proto::digest::digest_of;
use muster_types::{cluster_image::ImageVariant, placement::Platform};
use serde::Deserialize;
use tokio::{net::TcpListener, process::Child};

use self::server::{Claim, Received};
use super::builder::ImageBuilder;

/// The first free one is used. Docker's classic image store remembers the digests of small layers for each address, and
/// would compress them again for a new port. The kernel does not choose these ports for outgoing connections.
const PORTS: Range<u16> = 61_437..61_445;
/// Maximum size of an image's configuration.
const CONFIG_BYTES_MAX: u64 = 8 << 20;

/// A registry that the builder's engine is known to reach.
#[derive(Debug)]
pub(crate) struct Endpoint<'a> {
    builder: &'a ImageBuilder,
    listener: TcpListener,
    /// The name under which the engine pushes. It begins with `127.0.0.1:PORT`.
    target: String,
    /// The id of the image that has this name.
    tagged_id: Option<String>,
    /// The process that removes the name when the endpoint is dropped. It starts before the first image gets the name.
    remover: Option<Child>,
}

/// An image for one platform, as a push has delivered it.
#[derive(Clone, Debug)]
pub(crate) struct PushedImage {
    /// Its `blobs` have the configuration, and only those layers that have arrived.
    pub(crate) image: LocalImage,
    /// Whether the engine has pushed as Docker's containerd store does. The id of a build does not show the store.
    pub(crate) is_from_containerd_store: bool,
    /// For each layer, the cluster's digest and the engine's.
    layers: Vec<(String, String)>,
}

#[derive(Deserialize)]
struct Manifest {
    config: Descriptor,
    layers: Vec<Descriptor>,
}

#[derive(Deserialize)]
struct Descriptor {
    digest: String,
}

#[derive(Deserialize)]
struct Config {
    os: String,
    architecture: String,
    rootfs: RootFs,
}

#[derive(Deserialize)]
struct RootFs {
    diff_ids: Vec<String>,
}

impl<'a> Endpoint<'a> {
    /// Returns `None` unless the builder is docker, and its engine has this machine's loopback address.
    ///
    /// An engine elsewhere would push to its own loopback address, where another user may listen. So it first has to
    /// deliver a search for a random word.
    pub(crate) async fn open(builder: &'a ImageBuilder) -> Option<Self> {
        if builder.name != "docker" {
            return None;
        }
        let listener = listen().await?;
        let address = listener.local_addr().ok()?.to_string();
        let word = format!("muster{:032x}", rand::random::<u128>());
        let term = format!("{address}/{word}");
        let claim = Claim::Only(BTreeSet::new());
        let received = server::serve_during(&listener, claim, builder.search(&term)).await;
        received.search.contains(&word).then_some(Self {
            builder,
            listener,
            target: format!("{address}/{}:latest", server::REPOSITORY),
            tagged_id: None,
            remover: None,
        })
    }

    /// Returns the image with this name and as few of its layers as the engine allows. `id` is the id of its build.
    pub(crate) async fn describe(&mut self, name: &str, id: &str) -> Option<PushedImage> {
        self.tag(name, id).await?;
        let config = id.to_owned();
        self.receive(name, Claim::AllLayers { config }).await
    }

    /// Returns the image with this name, with those layers of `described` that `wanted` lists by the cluster's digests.
    pub(crate) async fn fetch(
        &mut self,
        name: &str,
        described: &PushedImage,
        wanted: &[String],
    ) -> Option<PushedImage> {
        let image = &described.image;
        let tagged_id = self.tagged_id.as_ref();
        if tagged_id.is_none_or(|id| !image.ids.contains(id)) {
            self.tag(name, &image.variants[0].config).await?;
        }
        self.receive(name, described.claim_without(wanted)).await
    }

    /// Makes the image with this name and id the one that the engine pushes.
    async fn tag(&mut self, name: &str, id: &str) -> Option<()> {
        if self.remover.is_none() {
            let socket = self.listener.as_fd();
            self.remover = Some(self.builder.untag_later(&self.target, socket).ok()?);
        }
        let is_tagged = self.builder.tag(name, &self.target).await;
        self.tagged_id = is_tagged.then(|| id.to_owned());
        is_tagged.then_some(())
    }

    async fn receive(&self, name: &str, claim: Claim) -> Option<PushedImage> {
        let push = self.builder.push(&self.target);
        let received = server::serve_during(&self.listener, claim, push).await;
        match PushedImage::read(&received) {
            Ok(image) => Some(image),
            Err(error) => {
                tracing::debug!(name, %error, "the builder has not pushed the image");
                None
            }
        }
    }
}

async fn listen() -> Option<TcpListener> {
    for port in PORTS {
        if let Ok(listener) = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await {
            return Some(listener);
        }
    }
    None
}

impl PushedImage {
    /// Fails if the push was incomplete, or was that of an index. The node that stores a layer verifies it.
    fn read(received: &Received) -> io::Result<Self> {
        let manifest: Manifest = serde_json::from_slice(&received.manifest)?;
        let Some(config_file) = received.blobs.get(&manifest.config.digest) else {
            return Err(io::Error::other("the configuration is missing"));
        };
        let mut config_bytes = Vec::new();
        let mut reader = config_file.open()?.take(CONFIG_BYTES_MAX);
        reader.read_to_end(&mut config_bytes)?;
        let config_digest = format!("sha256:{}", digest_of(&config_bytes));
        let config: Config = serde_json::from_slice(&config_bytes)?;
        if config_digest != manifest.config.digest
            || config.rootfs.diff_ids.len() != manifest.layers.len()
        {
            return Err(io::Error::other("the configuration is of another image"));
        }

        let mut image = LocalImage::default();
        let manifest_digest = format!("sha256:{}", digest_of(&received.manifest));
        image.ids.extend([manifest_digest, config_digest.clone()]);
        image
            .blobs
            .insert(config_digest.clone(), config_file.clone());
        let mut layers = Vec::new();
        for (digest, descriptor) in config.rootfs.diff_ids.iter().zip(manifest.layers) {
            if let Some(file) = received.blobs.get(&descriptor.digest) {
                image.blobs.insert(digest.clone(), file.clone());
            }
            layers.push((digest.clone(), descriptor.digest));
        }
        image.variants.push(ImageVariant {
            platform: Platform {
                os: config.os,
                architecture: config.architecture,
            },
            config: config_digest,
            layers: config.rootfs.diff_ids,
        });
        Ok(Self {
            image,
            is_from_containerd_store: received.has_config_type,
            layers,
        })
    }

    /// Returns the cluster's digest of the lowest layer.
    pub(crate) fn base_layer(&self) -> Option<&String> {
        self.layers.first().map(|(digest, _)| digest)
    }

    fn claim_without(&self, wanted: &[String]) -> Claim {
        let mut claimed = BTreeSet::new();
        for (digest, engine_digest) in &self.layers {
            if !wanted.contains(digest) {
                claimed.insert(engine_digest.clone());
            }
        }
        Claim::Only(claimed)
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use serde_json::json;
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        net::TcpStream,
    };

    use super::*;

    const CONFIG: &str =
        r#"{"os":"linux","architecture":"amd64","rootfs":{"diff_ids":["base","edit"]}}"#;
    const CONFIG_TYPE: &str = "application/vnd.oci.image.config.v1+json";

    fn digest(content: &str) -> String {
        format!("sha256:{}", digest_of(content.as_bytes()))
    }

    /// Returns the whole response.
    async fn call(address: SocketAddr, line: &str, accept: &str, body: &str) -> String {
        let mut stream = TcpStream::connect(address).await.unwrap();
        let request = format!(
            "{line} HTTP/1.1\r\nhost: x\r\nconnection: close\r\naccept: {accept}\r\n\
             content-length: {}\r\n\r\n{body}",
            body.len()
        );
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).await.unwrap();
        response
    }

    /// Uploads `content` under the digest of `named`, unless the endpoint claims to have that.
    async fn offer(address: SocketAddr, named: &str, content: &str, accept: &str) {
        let blob = format!("/v2/muster-build/blobs/{}", digest(named));
        let head = format!("HEAD {blob}");
        if call(address, &head, accept, "").await.contains(" 200 ") {
            return;
        }
        let started = call(address, "POST /v2/muster-build/blobs/uploads/", "*/*", "").await;
        let location = started
            .lines()
            .find_map(|line| line.strip_prefix("location: "));
        let location = location.unwrap();
        let (start, end) = content.split_at(3);
        let patched = call(address, &format!("PATCH {location}"), "*/*", start).await;
        assert!(patched.contains("range: 0-2"), "{patched}");
        let encoded = digest(named).replace(':', "%3A");
        let put = format!("PUT {location}?digest={encoded}");
        assert!(call(address, &put, "*/*", end).await.contains(" 201 "));
        assert!(call(address, &head, accept, "").await.contains(" 200 "));
        let read = call(address, &format!("GET {blob}"), "*/*", "").await;
        assert!(read.contains(" 404 ") && !read.contains(content), "{read}");
    }

    async fn push(claim: Claim, config: &str, config_type: &str) -> io::Result<PushedImage> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let address = listener.local_addr().unwrap();
        let engine = async {
            for layer in ["base.gz", "edit.gz"] {
                offer(address, layer, layer, "*/*").await;
            }
            offer(address, CONFIG, config, config_type).await;
            let manifest = json!({
                "config": {"digest": digest(CONFIG)},
                "layers": [{"digest": digest("base.gz")}, {"digest": digest("edit.gz")}],
            });
            let put = "PUT /v2/muster-build/manifests/latest";
            let response = call(address, put, "*/*", &manifest.to_string()).await;
            assert!(response.contains(" 403 "), "{response}");
        };
        PushedImage::read(&server::serve_during(&listener, claim, engine).await)
    }

    #[tokio::test]
    async fn only_the_wanted_layers_arrive() {
        // The classic store names the configuration by the build's id, and the containerd store by its type.
        for (id, config_type) in [(digest(CONFIG), "*/*"), (digest("other"), CONFIG_TYPE)] {
            let claim = Claim::AllLayers { config: id };
            let described = push(claim, CONFIG, config_type).await.unwrap();
            assert_eq!(
                described.is_from_containerd_store,
                config_type == CONFIG_TYPE
            );
            assert_eq!(described.image.variants[0].layers, ["base", "edit"]);
            assert!(described.image.blobs.keys().eq([&digest(CONFIG)]));

            let claim = described.claim_without(&["edit".to_owned()]);
            let fetched = push(claim, CONFIG, config_type).await.unwrap();
            assert!(!fetched.image.blobs.contains_key("base"));
            let mut content = String::new();
            let mut layer = fetched.image.blobs["edit"].open().unwrap();
            Read::read_to_string(&mut layer, &mut content).unwrap();
            assert_eq!(content, "edit.gz");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_push_that_hangs_is_given_up() {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let claim = Claim::Only(BTreeSet::new());
        let received = server::serve_during(&listener, claim, std::future::pending()).await;
        assert!(PushedImage::read(&received).is_err());
    }

    #[tokio::test]
    async fn a_configuration_that_differs_from_its_digest_is_rejected() {
        let claim = Claim::Only(BTreeSet::new());
        let pushed = push(claim, &CONFIG.replace("edit", "else"), CONFIG_TYPE).await;
        assert!(pushed.unwrap_err().to_string().contains("another image"));
    }
}
