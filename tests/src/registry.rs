//! A registry for a single test. It listens on loopback, where Docker Engine accepts it without
//! TLS. It keeps pushed images when it is stopped and started again.

use std::{
    fs::{self, File},
    net::{Ipv4Addr, TcpStream},
    process::{Child, Command, Stdio},
};

use muster_demo::image::{Image, digest_of};
use muster_lab::{reserve_port, wait};
use reqwest::{Client, RequestBuilder, Response};
use serde_json::json;

use crate::engine::{self, block_on};

const BINARY: &str = "docker-registry";

const MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";
/// The only user of registries that need credentials.
pub const USER: &str = "anna";
/// The question marks make the two alphabets of Base64 differ.
pub const PASSWORD: &str = "correct-password-9b27f04e???";
/// The password as `htpasswd` stores it, with the lowest cost.
const PASSWORD_HASH: &str = "$2y$05$abcdefghijklmnopqrstuu6iESm4WU4uxdXfBpPLFYbnd0oshjMrG";

#[derive(Debug)]
pub struct Registry {
    dir: tempfile::TempDir,
    port: u16,
    needs_credentials: bool,
    child: Option<Child>,
    /// Names without tags that were pushed here. The engine's images of these names are removed
    /// with the registry.
    pushed: Vec<String>,
}

/// Ids of a pushed image in the engine and in the registry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PushedImage {
    /// Equal on every host of the test that has the image. Docker's containerd store takes the digest for it.
    pub id: String,
    pub digest: String,
}

/// Checks that a registry is installed.
pub fn present() -> Result<(), String> {
    muster_lab::require::command(&[BINARY, "--version"])
}

impl Registry {
    #[must_use]
    pub fn start() -> Self {
        Self::start_with(false)
    }

    /// Starts a registry that only [`USER`] can use.
    #[must_use]
    pub fn start_private() -> Self {
        Self::start_with(true)
    }

    fn start_with(needs_credentials: bool) -> Self {
        let dir = tempfile::Builder::new()
            .prefix("muster-registry-")
            .tempdir()
            .expect("a temporary directory");
        let mut registry = Self {
            dir,
            port: reserve_port(),
            needs_credentials,
            child: None,
            pushed: Vec::new(),
        };
        registry.write_config();
        registry.restart();
        registry
    }

    fn write_config(&self) {
        let store = self.dir.path().join("store");
        let mut config = format!(
            "version: 0.1\nlog: {{level: warn}}\nstorage: {{filesystem: {{rootdirectory: {}}}}}\nhttp: {{addr: \
             '127.0.0.1:{}', secret: test}}\n",
            store.display(),
            self.port
        );
        if self.needs_credentials {
            let users = self.dir.path().join("users");
            fs::write(&users, format!("{USER}:{PASSWORD_HASH}\n")).expect("the registry's users");
            let path = users.display();
            config += &format!("auth: {{htpasswd: {{realm: test, path: {path}}}}}\n");
        }
        fs::write(self.dir.path().join("config.yml"), config).expect("the registry's settings");
    }

    /// Returns the address of the registry.
    #[must_use]
    pub fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    /// Returns the name of an image in this registry. `path` is `app` or `app:1`.
    #[must_use]
    pub fn name(&self, path: &str) -> String {
        format!("{}/{path}", self.address())
    }

    pub fn restart(&mut self) {
        assert!(self.child.is_none(), "the registry still runs");
        let log = File::options()
            .create(true)
            .append(true)
            .open(self.dir.path().join("registry.log"));
        let child = Command::new(BINARY)
            .arg("serve")
            .arg(self.dir.path().join("config.yml"))
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log.expect("a log file"))
            .spawn();
        self.child = Some(child.expect("the registry starts"));
        wait::until("the registry to listen", || {
            TcpStream::connect((Ipv4Addr::LOCALHOST, self.port)).map(drop)
        });
    }

    pub fn stop(&mut self) {
        let mut child = self.child.take().expect("the registry runs");
        child.kill().expect("the registry is ours to stop");
        child
            .wait()
            .expect("a registry that was stopped can be waited for");
    }

    /// Pushes a new image of the demo app as `path:tag`. No engine has it.
    pub fn push(&mut self, version: &str, path: &str, tag: &str) -> PushedImage {
        // Fails if this process has a provider already, which is as good.
        let _ = rustls::crypto::ring::default_provider().install_default();
        let image =
            Image::new(&self.name(&format!("{path}:{version}"))).expect("an image of the demo app");
        let id = image.id();
        let describe = |kind: &str, blob: &[u8]| {
            json!({
                "mediaType": format!("application/vnd.oci.image.{kind}"),
                "digest": digest_of(blob),
                "size": blob.len()
            })
        };
        let manifest = json!({
            "schemaVersion": 2,
            "mediaType": MANIFEST,
            "config": describe("config.v1+json", &image.config),
            "layers": [describe("layer.v1.tar", &image.layer)],
        })
        .to_string();
        let digest = digest_of(manifest.as_bytes());
        let client = Client::builder().no_proxy().build().expect("a client");
        let send = async |request: RequestBuilder| {
            let response = request.basic_auth(USER, Some(PASSWORD)).send().await;
            response
                .and_then(Response::error_for_status)
                .expect("the registry takes the image")
        };
        let base = format!("http://{}/v2/{path}", self.address());
        block_on(async {
            for blob in [image.config, image.layer] {
                let begun = send(client.post(format!("{base}/blobs/uploads/"))).await;
                let upload = begun.headers()["location"].to_str().expect("a URL");
                send(
                    client
                        .put(format!("{upload}&digest={}", digest_of(&blob)))
                        .body(blob),
                )
                .await;
            }
            let request = client.put(format!("{base}/manifests/{tag}"));
            send(request.header("content-type", MANIFEST).body(manifest)).await;
        });
        let repository = self.name(path);
        if !self.pushed.contains(&repository) {
            self.pushed.push(repository);
        }
        let engine = muster_lab::sandbox::current().and_then(|test| test.engine);
        let is_digest = engine == Some(muster_lab::sandbox::ContainerEngine::Docker)
            && muster_lab::docker::has_containerd_store();
        let id = if is_digest { digest.clone() } else { id };
        PushedImage { id, digest }
    }
}

impl Drop for Registry {
    fn drop(&mut self) {
        if let Some(mut child) = self.child.take() {
            // Errors are ignored, because this may be the cleanup of a failed test.
            drop(child.kill());
            drop(child.wait());
        }
        for repository in &self.pushed {
            engine::remove_repository(repository);
        }
        if std::thread::panicking() {
            let log = fs::read_to_string(self.dir.path().join("registry.log")).unwrap_or_default();
            eprintln!("--- log of the registry on port {}:\n{log}", self.port);
        }
    }
}
