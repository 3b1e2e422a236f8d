//! The client for registries. Pulls use it to read manifests, configurations and layers.
//!
//! [`Sources`] tries the mirrors of a registry and then the registry itself, and a [`Repository`] sends the requests
//! to one of these servers. A mirror never receives credentials. Manifests and configurations are read into memory,
//! so their size is limited.
//!
//! The crate `oci-client` (0.18) cannot replace this module. It has no identity tokens and no client certificates,
//! and it responds only to the challenge of `/v2/`, not to that of a later request or of a redirect's target. It also
//! reads manifests of any size, and its errors drop the header `Retry-After` and the status of a token server.

mod access;
mod cache;
mod daemon_json;
mod failure;
mod retry;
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
    retry::RetryPolicy,
    server::{Server, Timeouts},
};
use crate::{
    ContentError, PullError, RegistryError, Store, digest,
    name::{Name, Version},
};

/// Maximum size of manifests and configurations. Registries accept manifests of up to 4 MiB.
pub(crate) const DOCUMENT_BYTES_MAX: usize = 8 << 20;
pub(crate) const OCI_INDEX: &str = "application/vnd.oci.image.index.v1+json";
pub(crate) const OCI_MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";
const ACCEPTED_MEDIA_TYPES: HeaderValue = HeaderValue::from_static(
    "application/vnd.oci.image.index.v1+json, application/vnd.docker.distribution.manifest.list.v2+json, \
     application/vnd.oci.image.manifest.v1+json, application/vnd.docker.distribution.manifest.v2+json",
);
const DIGEST_HEADER: &str = "docker-content-digest";
/// Configuration of Docker Engine.
const DAEMON_JSON: &str = "/etc/docker/daemon.json";

/// A part of a blob.
pub(crate) type Chunk = bytes::Bytes;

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
    credentials: Option<&'a Credentials>,
    settings: DaemonJson,
}

impl<'a> Sources<'a> {
    pub(crate) fn of(
        store: &'a Store,
        name: &'a Name,
        credentials: Option<&'a Credentials>,
    ) -> Self {
        Self {
            store,
            name,
            credentials,
            settings: DaemonJson::read(Path::new(DAEMON_JSON)),
        }
    }

    /// Runs `operation` with each source in turn, and returns the first success. If all sources fail, the error is
    /// that of the registry itself. The errors of mirrors are only logged.
    pub(crate) async fn first_success<T, E, F>(
        &self,
        operation: impl Fn(Repository) -> F,
    ) -> Result<T, E>
    where
        E: From<RegistryError> + std::fmt::Display,
        F: Future<Output = Result<T, E>>,
    {
        let name = self.name;
        for mirror in self.settings.mirrors_of(&name.registry) {
            // The credentials are Docker Hub's, so a mirror gets none.
            let result = match self.connect(mirror, None).await {
                Ok(repository) => operation(repository).await,
                Err(error) => Err(error.into()),
            };
            match result {
                Ok(value) => return Ok(value),
                Err(error) => {
                    tracing::info!(mirror, %name, %error, "a mirror does not give the image")
                }
            }
        }
        let scheme = if name.is_plain_http { "http://" } else { "" };
        let registry = format!("{scheme}{}", name.registry);
        let repository = self.connect(&registry, self.credentials).await?;
        operation(repository).await
    }

    /// Returns the image's repository at one server.
    async fn connect(
        &self,
        address: &str,
        credentials: Option<&Credentials>,
    ) -> Result<Repository, RegistryError> {
        let timeouts = self.store.shared.retry_policy.timeouts;
        let server = Server::connect(address, credentials, timeouts, &self.settings).await?;
        Ok(Repository {
            server: server.for_repository(&self.name.path),
            path: self.name.path.clone(),
            cache: self.store.shared.cache.clone(),
        })
    }
}

/// Checks whether a registry, `[http://]host[:port]`, accepts the credentials.
pub(crate) async fn check_credentials(
    registry: &str,
    credentials: &Credentials,
    timeouts: Timeouts,
) -> Result<(), RegistryError> {
    let settings = DaemonJson::read(Path::new(DAEMON_JSON));
    Server::connect(registry, Some(credentials), timeouts, &settings)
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
        // Docker Hub does not count HEAD requests, but some registries do not support them.
        let response = self.manifest_request(Method::HEAD, version).await?;
        let lacks_head = matches!(response.status().as_u16(), 400 | 405 | 501);
        if !lacks_head {
            let response = server::error_for_status(response).await?;
            if let Some(header) = response.headers().get(DIGEST_HEADER)
                && let Ok(digest) = header.to_str()
                && digest::digits(digest).is_some()
            {
                return Ok(digest.to_owned());
            }
        }
        Ok(digest::of(&self.manifest(version).await?))
    }

    /// Returns a manifest or index. The caller must verify its digest.
    pub(crate) async fn manifest(&self, version: &Version) -> Result<Arc<[u8]>, RegistryError> {
        if let Version::Digest(digest) = version
            && let Some(cached) = self.cache.document(&self.cache_key(), digest)
        {
            return Ok(cached);
        }
        let response = self.manifest_request(Method::GET, version).await?;
        let response = server::error_for_status(response).await?;
        let manifest = server::read_body(response, DOCUMENT_BYTES_MAX).await?;
        Ok(self.cache.insert(self.cache_key(), manifest))
    }

    /// Identifies the repository in the cache.
    fn cache_key(&self) -> String {
        format!("{} {}", self.server.account(), self.path)
    }

    /// Sends a request for a manifest. While a delay that the registry has requested lasts, this fails at once and
    /// sends nothing. A limit that a `GET` has met does not hold back `HEAD`, because Docker Hub counts only `GET`.
    async fn manifest_request(
        &self,
        method: Method,
        version: &Version,
    ) -> Result<Response, RegistryError> {
        let account = self.server.account();
        let limit_key = if method == Method::HEAD {
            format!("{account} HEAD")
        } else {
            account.clone()
        };
        self.cache.check_limit(&limit_key)?;
        let (Version::Tag(version) | Version::Digest(version)) = version;
        let path = format!("{}/manifests/{version}", self.path);
        let request = Request {
            method,
            path: &path,
            header: Some((ACCEPT, ACCEPTED_MEDIA_TYPES)),
            is_blob: false,
        };
        let response = self.server.send(request).await?;
        if response.status() == StatusCode::TOO_MANY_REQUESTS {
            // A registry that limits `HEAD` limits `GET` too.
            self.cache.record_limit(account, response.headers());
            return Err(self.cache.record_limit(limit_key, response.headers()));
        }
        Ok(response)
    }

    /// Returns the configuration of an image, after its digest was verified.
    pub(crate) async fn config(&self, digest: &str) -> Result<Arc<[u8]>, PullError> {
        if let Some(cached) = self.cache.document(&self.cache_key(), digest) {
            return Ok(cached);
        }
        let mut document = Vec::new();
        let mut chunks = self.blob(digest, 0).await?;
        while let Some(chunk) = chunks.next().await {
            document.extend_from_slice(&chunk?);
            if document.len() > DOCUMENT_BYTES_MAX {
                let reason = format!(
                    "its configuration is larger than {} MiB",
                    DOCUMENT_BYTES_MAX >> 20
                );
                return Err(ContentError::Damaged(reason).into());
            }
        }
        verify_digest(digest, &digest::of(&document), "configuration")?;
        Ok(self.cache.insert(self.cache_key(), document))
    }

    /// Reads a blob from an offset to its end. The caller must verify the digest.
    pub(crate) async fn blob(
        &self,
        digest: &str,
        offset: u64,
    ) -> Result<impl Stream<Item = Result<Chunk, RegistryError>> + Unpin + use<>, RegistryError>
    {
        if digest::digits(digest).is_none() {
            return Err(RegistryError::Unknown(
                "its manifest has a digest that is not SHA-256".to_owned(),
            ));
        }
        let range = match offset {
            0 => None,
            _ => HeaderValue::try_from(format!("bytes={offset}-")).ok(),
        };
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
                .record_limit(self.server.account(), response.headers()));
        }
        let response = server::error_for_status(response).await?;
        // Some registries ignore the range, and send the blob from its beginning.
        let bytes_to_skip = if response.status() == StatusCode::PARTIAL_CONTENT {
            0
        } else {
            offset
        };
        let body = BlobBody {
            response,
            bytes_to_skip,
        };
        Ok(stream::try_unfold(body, BlobBody::next_chunk).boxed())
    }
}

/// The rest of a response with a blob.
struct BlobBody {
    response: Response,
    /// Number of bytes at the start of the rest that the caller has received in an earlier attempt.
    bytes_to_skip: u64,
}

impl BlobBody {
    /// Returns the next chunk and the rest after it. The chunk is empty if all of its bytes were skipped.
    async fn next_chunk(mut self) -> Result<Option<(Chunk, Self)>, RegistryError> {
        let Some(mut chunk) = self.response.chunk().await.map_err(failure::of_request)? else {
            return Ok(None);
        };
        let skipped = self.bytes_to_skip.min(chunk.len() as u64);
        self.bytes_to_skip -= skipped;
        let new_bytes = chunk.split_off(usize::try_from(skipped).unwrap_or_default());
        Ok(Some((new_bytes, self)))
    }
}

/// Fails if content does not have the expected digest. `what` names the content in the error, for example "layer".
pub(crate) fn verify_digest(expected: &str, actual: &str, what: &str) -> Result<(), ContentError> {
    if expected == actual {
        return Ok(());
    }
    let reason = format!("its {what} has the digest {actual} instead of {expected}");
    Err(ContentError::Damaged(reason))
}
