//! Requests to one repository of a registry.

mod access;
mod cache;
mod daemon_json;
mod failure;
mod server;
mod tls;

use std::{path::Path, sync::Arc};

use futures_util::{Stream, StreamExt, stream};
use reqwest::{
    Method, Response, StatusCode,
    header::{ACCEPT, HeaderValue, RANGE},
};

use self::server::Request;
pub use self::{
    access::{Credentials, Secret},
    tls::check_host_roots,
};
pub(crate) use self::{
    cache::Cache,
    daemon_json::DaemonJson,
    server::{Server, Timeouts},
};
use crate::{
    ContentError, PullError, RegistryError, Store, digest,
    name::{Name, Version},
};

/// Maximum size of manifests and configurations. Registries accept manifests of up to 4 MiB.
pub(crate) const DOCUMENT_MAX: usize = 8 << 20;
pub(crate) const OCI_INDEX: &str = "application/vnd.oci.image.index.v1+json";
pub(crate) const OCI_MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";
const ACCEPTED: HeaderValue = HeaderValue::from_static(
    "application/vnd.oci.image.index.v1+json, application/vnd.docker.distribution.manifest.list.v2+json, \
     application/vnd.oci.image.manifest.v1+json, application/vnd.docker.distribution.manifest.v2+json",
);
const DIGEST: &str = "docker-content-digest";
/// Configuration of Docker Engine.
const DAEMON_JSON: &str = "/etc/docker/daemon.json";

/// A part of a blob.
pub(crate) type Piece = bytes::Bytes;

/// A repository at one server, with the rights of one set of credentials.
pub(crate) struct Repository {
    server: Server,
    path: String,
    cache: Arc<Cache>,
}

/// The servers that may have an image: the mirrors of Docker Hub, then the registry itself.
pub(crate) struct Sources<'a> {
    store: &'a Store,
    name: &'a Name,
    access: Option<&'a Credentials>,
    settings: DaemonJson,
}

impl<'a> Sources<'a> {
    pub(crate) fn of(store: &'a Store, name: &'a Name, access: Option<&'a Credentials>) -> Self {
        Self {
            store,
            name,
            access,
            settings: DaemonJson::read(Path::new(DAEMON_JSON)),
        }
    }

    /// Does the work with each source, until it succeeds. Returns the error of the registry itself.
    pub(crate) async fn first<T, E, F>(&self, work: impl Fn(Repository) -> F) -> Result<T, E>
    where
        E: From<RegistryError> + std::fmt::Display,
        F: Future<Output = Result<T, E>>,
    {
        let name = self.name;
        let timeouts = self.store.shared.retry_policy.timeouts;
        let repository = |server: Server| Repository {
            server: server.for_repository(&name.path),
            path: name.path.clone(),
            cache: self.store.shared.cache.clone(),
        };
        for mirror in self.settings.mirrors_of(&name.registry) {
            // The credentials are Docker Hub's, so a mirror gets none.
            let result = match Server::connect(mirror, None, timeouts, &self.settings).await {
                Ok(server) => work(repository(server)).await,
                Err(error) => Err(error.into()),
            };
            match result {
                Ok(done) => return Ok(done),
                Err(error) => {
                    tracing::info!(mirror, %name, %error, "a mirror does not give the image")
                }
            }
        }
        let scheme = if name.is_plain { "http://" } else { "" };
        let registry = format!("{scheme}{}", name.registry);
        work(repository(
            Server::connect(&registry, self.access, timeouts, &self.settings).await?,
        ))
        .await
    }
}

/// Checks whether a registry, `[http://]host[:port]`, accepts the credentials.
pub(crate) async fn check_credentials(
    registry: &str,
    access: &Credentials,
    timeouts: Timeouts,
) -> Result<(), RegistryError> {
    let settings = DaemonJson::read(Path::new(DAEMON_JSON));
    Server::connect(registry, Some(access), timeouts, &settings)
        .await?
        .check()
        .await
}

impl Repository {
    /// Makes the next request get a new token.
    pub(crate) fn forget_tokens(&self) {
        self.server.forget_tokens();
    }

    /// Returns the digest of the manifest or index that a tag stands for now.
    pub(crate) async fn digest(&self, version: &Version) -> Result<String, RegistryError> {
        let response = self.manifest_request(Method::HEAD, version).await?;
        let lacks_head = matches!(response.status().as_u16(), 400 | 405 | 501);
        if !lacks_head {
            let response = server::success(response).await?;
            let digest = response
                .headers()
                .get(DIGEST)
                .and_then(|digest| digest.to_str().ok());
            if let Some(digest) = digest.filter(|digest| digest::digits(digest).is_some()) {
                return Ok(digest.to_owned());
            }
        }
        Ok(digest::of(&self.manifest(version).await?))
    }

    /// Returns a manifest or index. The caller compares the digest.
    pub(crate) async fn manifest(&self, version: &Version) -> Result<Arc<[u8]>, RegistryError> {
        if let Version::Digest(digest) = version
            && let Some(known) = self.cache.document(&self.key(), digest)
        {
            return Ok(known);
        }
        let response = server::success(self.manifest_request(Method::GET, version).await?).await?;
        Ok(self
            .cache
            .keep(self.key(), server::whole(response, DOCUMENT_MAX).await?))
    }

    /// Identifies the repository in the cache.
    fn key(&self) -> String {
        format!("{} {}", self.server.account(), self.path)
    }

    /// Waits for no registry that has requested a delay, but fails at once.
    async fn manifest_request(
        &self,
        method: Method,
        version: &Version,
    ) -> Result<Response, RegistryError> {
        self.cache.check_limit(&self.server.account())?;
        let (Version::Tag(version) | Version::Digest(version)) = version;
        let path = format!("{}/manifests/{version}", self.path);
        let request = Request {
            method,
            path: &path,
            header: Some((ACCEPT, ACCEPTED)),
            is_blob: false,
        };
        let response = self.server.send(request).await?;
        if response.status() == StatusCode::TOO_MANY_REQUESTS {
            return Err(self
                .cache
                .note_limit(self.server.account(), response.headers()));
        }
        Ok(response)
    }

    /// Returns a small blob after it was compared with its digest.
    pub(crate) async fn document(&self, digest: &str) -> Result<Arc<[u8]>, PullError> {
        if let Some(known) = self.cache.document(&self.key(), digest) {
            return Ok(known);
        }
        let mut document = Vec::new();
        let mut pieces = self.blob(digest, 0).await?;
        while let Some(piece) = pieces.next().await {
            document.extend_from_slice(&piece?);
            if document.len() > DOCUMENT_MAX {
                let wrong = format!(
                    "its configuration is larger than {} MiB",
                    DOCUMENT_MAX >> 20
                );
                return Err(ContentError::Damaged(wrong).into());
            }
        }
        compare(digest, &digest::of(&document), "configuration")?;
        Ok(self.cache.keep(self.key(), document))
    }

    /// Reads a blob from an offset. Does not compare the digest.
    pub(crate) async fn blob(
        &self,
        digest: &str,
        offset: u64,
    ) -> Result<impl Stream<Item = Result<Piece, RegistryError>> + Unpin + use<>, RegistryError>
    {
        if digest::digits(digest).is_none() {
            return Err(RegistryError::Unknown(
                "its manifest has a digest that is not SHA-256".to_owned(),
            ));
        }
        let range = HeaderValue::try_from(format!("bytes={offset}-"))
            .ok()
            .filter(|_| offset > 0);
        let path = format!("{}/blobs/{digest}", self.path);
        let request = Request {
            method: Method::GET,
            path: &path,
            header: range.map(|range| (RANGE, range)),
            is_blob: true,
        };
        let response = self.server.send(request).await?;
        if response.status() == StatusCode::TOO_MANY_REQUESTS
            && cache::requests_long_delay(response.headers())
        {
            return Err(self
                .cache
                .note_limit(self.server.account(), response.headers()));
        }
        let response = server::success(response).await?;
        // Some registries cannot begin in the middle.
        let skipped = if response.status() == StatusCode::PARTIAL_CONTENT {
            0
        } else {
            offset
        };
        let pieces =
            stream::try_unfold((response, skipped), |(mut response, skipped)| async move {
                let piece = response.chunk().await.map_err(failure::of_request)?;
                Ok(piece.map(|mut piece| {
                    let known = skipped.min(piece.len() as u64);
                    (
                        piece.split_off(usize::try_from(known).unwrap_or_default()),
                        (response, skipped - known),
                    )
                }))
            });
        Ok(pieces.boxed())
    }
}

/// Compares a digest that was promised with the real one.
pub(crate) fn compare(promised: &str, real: &str, what: &str) -> Result<(), ContentError> {
    if promised == real {
        return Ok(());
    }
    let wrong = format!("its {what} has the digest {real} instead of {promised}");
    Err(ContentError::Damaged(wrong))
}
