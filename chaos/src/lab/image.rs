//! The lab's registry, and the versions of its one image.

use std::{
    fs::{self, File},
    path::Path,
    process::{Child, Stdio},
};

use anyhow::{Context, Result};
use muster_lab::hosts::Hosts;
use ring::digest::{SHA256, digest};
use serde_json::{Value, json};

use super::{Http, shell, until};

#[derive(Debug)]
pub(crate) struct Registry {
    child: Child,
    url: String,
    http: Http,
    layer: Value,
}

impl Registry {
    pub(super) fn start(hosts: &Hosts, host: usize, http: &Http, logs: &Path) -> Result<Self> {
        let dir = hosts.dir();
        let address = format!("{}:5000", hosts.address(host));
        let settings = json!({"version": "0.1", "log": {"level": "error"}, "http": {"addr": address},
            "storage": {"filesystem": {"rootdirectory": dir.join("registry")}}});
        fs::write(dir.join("registry.yml"), settings.to_string())?;
        let child = hosts
            .command(host, "docker-registry")
            .arg("serve")
            .arg(dir.join("registry.yml"))
            .stdout(Stdio::null())
            .stderr(File::create(logs.join("registry.log"))?)
            .spawn()?;
        let mut registry = Self {
            child,
            url: format!("http://{address}/v2/app"),
            http: http.clone(),
            layer: Value::Null,
        };
        shell(
            include_str!("image.sh"),
            &[&dir.join("layer").to_string_lossy()],
        )
        .context("cannot build the image")?;
        until(50, || http.get(&format!("http://{address}/v2/")))?;
        registry.layer =
            registry.upload("image.rootfs.diff.tar", fs::read(dir.join("layer.tar"))?)?;
        Ok(registry)
    }

    pub(crate) fn image(version: u32) -> String {
        format!("registry.test:5000/app:{version}")
    }

    /// Stores the image with this value of `$VERSION`, and returns its digest.
    pub(crate) fn push(&self, version: u32) -> Result<String> {
        // Docker Engine 20.10 does not name the platform of an OCI manifest, and `cluster check` needs it.
        const MANIFEST: &str = "application/vnd.docker.distribution.manifest.v2+json";
        let architecture = if cfg!(target_arch = "aarch64") {
            "arm64"
        } else {
            "amd64"
        };
        let config = json!({"architecture": architecture, "os": "linux",
            "config": {"Env": ["PATH=/bin", format!("VERSION={version}")]},
            "rootfs": {"type": "layers", "diff_ids": [self.layer["digest"]]}});
        let config = self.upload("container.image.v1+json", config.to_string().into())?;
        let manifest = json!({"schemaVersion": 2, "mediaType": MANIFEST, "config": config, "layers": [self.layer]});
        let request = self
            .http
            .client
            .put(format!("{}/manifests/{version}", self.url));
        self.http.send(
            request
                .header("content-type", MANIFEST)
                .body(manifest.to_string()),
        )?;
        Ok(sha256(manifest.to_string().as_bytes()))
    }

    /// Returns the blob's descriptor.
    fn upload(&self, kind: &str, content: Vec<u8>) -> Result<Value> {
        let id = sha256(&content);
        let size = content.len();
        let client = &self.http.client;
        let (headers, _) = self
            .http
            .send(client.post(format!("{}/blobs/uploads/", self.url)))?;
        let location = headers
            .get("location")
            .context("the registry names no upload")?
            .to_str()?;
        self.http.send(
            client
                .put(format!("{location}&digest={id}"))
                .timeout(super::BOUND)
                .body(content),
        )?;
        Ok(
            json!({"mediaType": format!("application/vnd.docker.{kind}"), "digest": id, "size": size}),
        )
    }
}

fn sha256(content: &[u8]) -> String {
    let hex: String = digest(&SHA256, content)
        .as_ref()
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect();
    format!("sha256:{hex}")
}

impl Drop for Registry {
    fn drop(&mut self) {
        drop((self.child.kill(), self.child.wait()));
    }
}
