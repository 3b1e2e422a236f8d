//! The HTTP client for one registry or mirror. It follows redirects, and responds to the challenges of the hosts that
//! reject a request.
//!
//! Redirects are followed here and not by `reqwest`, because each origin has its own `Authorization` header. The
//! credentials are used only for the origins that serve the registry's API. These are the registry itself, and the
//! targets of redirects of requests that are not for a blob. A target without TLS does not count if the registry has
//! TLS.

use std::{collections::HashMap, fmt, net::IpAddr, path::Path, sync::Mutex, time::Duration};

use muster_types::lock::MutexExt;
use reqwest::{
    Method, NoProxy, Proxy, Response, StatusCode, Url,
    header::{AUTHORIZATION, HeaderMap, HeaderName, HeaderValue, LOCATION},
    redirect::Policy,
};

use super::{
    Credentials, DaemonJson,
    daemon_json::Proxies,
    failure,
    tls::{TlsFiles, TrustPolicy},
};
use crate::error::RegistryError;

/// Certificates of registries, in the directory where Docker has them too.
const CERTS_DIR: &str = "/etc/docker/certs.d";
/// Maximum number of redirects and challenges of one request.
const STEPS_MAX: usize = 12;
const USER_AGENT: &str = concat!("muster/", env!("CARGO_PKG_VERSION"));
/// Maximum size of an error.
const ERROR_BYTES_MAX: usize = 64 << 10;
/// The name of Docker Hub in image names.
const HUB_NAME: &str = "docker.io";
/// The host that serves Docker Hub's API.
const HUB_HOST: &str = "registry-1.docker.io";

/// Maximum times to wait for a connection, and for the next bytes of a response.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Timeouts {
    pub(crate) connect: Duration,
    pub(crate) read: Duration,
}

pub(super) struct Request<'a> {
    pub(super) method: Method,
    /// The path after `/v2/`.
    pub(super) path: &'a str,
    pub(super) header: Option<(HeaderName, HeaderValue)>,
    /// Blobs are often on the hosts of other companies, which must not get the credentials.
    pub(super) is_blob: bool,
}

pub(crate) struct Server {
    /// The root of the API. It ends with `/v2/`.
    base: Url,
    pub(super) http: reqwest::Client,
    credentials: Option<Credentials>,
    /// The scope of a token if a challenge names none, such as `repository:library/web:pull`.
    pub(super) scope: Option<String>,
    /// The origins that serve the registry's API, each with the `Authorization` header to send to it.
    origins: Mutex<HashMap<Origin, Option<HeaderValue>>>,
}

/// The scheme, host and port of a URL.
type Origin = (String, Option<String>, Option<u16>);

fn origin(url: &Url) -> Origin {
    (
        url.scheme().to_owned(),
        url.host_str().map(str::to_owned),
        url.port_or_known_default(),
    )
}

impl Server {
    /// Creates the client for `registry`, which is a host with an optional port, or a URL.
    ///
    /// A host on loopback is reached without TLS, unless `certs.d` has files for it. A registry that is listed in
    /// `insecure-registries` may have any certificate, or no TLS at all. A first request finds out which.
    pub(crate) async fn connect(
        registry: &str,
        credentials: Option<&Credentials>,
        timeouts: Timeouts,
        settings: &DaemonJson,
    ) -> Result<Self, RegistryError> {
        let (scheme, rest) = registry.split_once("://").unwrap_or(("", registry));
        let (host, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        let files = TlsFiles::read(&Path::new(CERTS_DIR).join(host))?;
        let is_insecure =
            scheme != "http" && settings.insecure().contains(host, without_port(host)).await;
        let is_plain_by_default = scheme.is_empty() && is_loopback(host) && files.is_empty();
        let is_plain = scheme == "http" || is_plain_by_default;
        let trust = if is_insecure {
            TrustPolicy::Any
        } else {
            TrustPolicy::HostRoots
        };
        let tls = files.config(trust)?;
        let http =
            client(tls, timeouts, settings, is_loopback(host)).map_err(failure::of_request)?;
        let host = if host == HUB_NAME { HUB_HOST } else { host };
        let path = Path::new("/").join(prefix).join("v2/");
        let base_url = |scheme: &str| {
            Url::parse(&format!("{scheme}://{host}{}", path.display())).map_err(invalid_address)
        };
        let has_tls = if is_insecure {
            let probe = http.get(base_url("https")?).timeout(timeouts.connect);
            probe.send().await.is_ok()
        } else {
            !is_plain
        };
        Ok(Self {
            base: base_url(if has_tls { "https" } else { "http" })?,
            http,
            credentials: credentials.cloned(),
            scope: None,
            origins: Mutex::default(),
        })
    }

    pub(super) fn for_repository(self, path: &str) -> Self {
        Self {
            scope: Some(format!("repository:{path}:pull")),
            ..self
        }
    }

    /// Identifies the user at this server.
    pub(super) fn account(&self) -> String {
        let user = self
            .credentials
            .as_ref()
            .map(|credentials| credentials.username.as_str());
        format!("{} {user:?}", self.base)
    }

    pub(super) fn forget_tokens(&self) {
        for authorization in self.origins.locked().values_mut() {
            *authorization = None;
        }
    }

    /// Checks whether the registry accepts the credentials.
    pub(crate) async fn check(&self) -> Result<(), RegistryError> {
        let response = self.exchange(&Self::ROOT).await?;
        error_for_status(response).await?;
        Ok(())
    }

    const ROOT: Request<'static> = Request {
        method: Method::GET,
        path: "",
        header: None,
        is_blob: false,
    };

    /// Sends a request, and returns the last response, whatever its status.
    pub(super) async fn send(&self, request: Request<'_>) -> Result<Response, RegistryError> {
        // A client with credentials logs in before its first request, with the challenge of the API's root. Some
        // registries hide private images from anonymous requests without a challenge, and Docker Hub has a lower
        // rate limit for such requests.
        if self.credentials.is_some() && self.origins.locked().is_empty() {
            let root = self.exchange(&Self::ROOT).await?;
            if root.status().is_server_error() || root.status() == StatusCode::TOO_MANY_REQUESTS {
                return Ok(root);
            }
            let basic = self
                .credentials
                .as_ref()
                .and_then(Credentials::basic_header);
            let mut origins = self.origins.locked();
            let authorization = origins.entry(origin(&self.base)).or_default();
            if authorization.is_none() {
                *authorization = basic;
            }
        }
        self.exchange(&request).await
    }

    /// Sends a request again after each redirect, and after the first challenge of each origin.
    async fn exchange(&self, request: &Request<'_>) -> Result<Response, RegistryError> {
        let mut url = self
            .base
            .join(&format!("./{}", request.path))
            .map_err(invalid_address)?;
        let mut challenged_origins = Vec::new();
        for _ in 0..STEPS_MAX {
            let target = origin(&url);
            let (serves_api, authorization) = self.classify_origin(&url, request);
            let mut headers = HeaderMap::new();
            if let Some((name, value)) = request.header.clone() {
                headers.insert(name, value);
            }
            if let Some(authorization) = authorization {
                headers.insert(AUTHORIZATION, authorization);
            }
            let builder = self
                .http
                .request(request.method.clone(), url.clone())
                .headers(headers);
            let response = builder.send().await.map_err(failure::of_request)?;
            if let Some(next_url) = redirect_target(&response) {
                url = next_url;
                continue;
            }
            // A host that serves only blobs must not get the credentials.
            let would_leak_credentials = !serves_api && self.credentials.is_some();
            if response.status() != StatusCode::UNAUTHORIZED
                || would_leak_credentials
                || challenged_origins.contains(&target)
            {
                return Ok(response);
            }
            let authorization = self
                .authorize(response.headers(), self.credentials.as_ref())
                .await?;
            if authorization.is_none() {
                return Ok(response);
            }
            self.origins.locked().insert(target.clone(), authorization);
            challenged_origins.push(target);
        }
        Err(RegistryError::Unknown("it redirects too often".to_owned()))
    }

    /// Returns whether the origin of `url` serves the registry's API, and the `Authorization` header for it. The origin
    /// is remembered if this request shows that it serves the API.
    fn classify_origin(&self, url: &Url, request: &Request<'_>) -> (bool, Option<HeaderValue>) {
        let target = origin(url);
        let is_downgraded = self.base.scheme() == "https" && url.scheme() != "https";
        let is_api_redirect = !request.is_blob && !is_downgraded;
        let mut origins = self.origins.locked();
        if target == origin(&self.base) || is_api_redirect {
            origins.entry(target.clone()).or_default();
        }
        match origins.get(&target) {
            Some(authorization) => (true, authorization.clone()),
            None => (false, None),
        }
    }
}

fn invalid_address(error: impl fmt::Display) -> RegistryError {
    RegistryError::Unknown(format!("its address: {error}"))
}

fn client(
    tls: rustls::ClientConfig,
    timeouts: Timeouts,
    settings: &DaemonJson,
    is_loopback: bool,
) -> reqwest::Result<reqwest::Client> {
    let mut builder = reqwest::Client::builder()
        .tls_backend_preconfigured(tls)
        .connect_timeout(timeouts.connect)
        .read_timeout(timeouts.read)
        .user_agent(USER_AGENT)
        .redirect(Policy::none())
        // The few requests here are not worth the risk of a connection that was closed meanwhile.
        .pool_max_idle_per_host(0);
    let Proxies {
        http_proxy,
        https_proxy,
        no_proxy,
    } = &settings.proxies;
    if is_loopback {
        return builder.no_proxy().build();
    }
    let exceptions = proxy_exceptions(no_proxy);
    if !http_proxy.is_empty() {
        builder = builder.proxy(Proxy::http(http_proxy)?.no_proxy(exceptions.clone()));
    }
    if !https_proxy.is_empty() {
        builder = builder.proxy(Proxy::https(https_proxy)?.no_proxy(exceptions));
    }
    builder.build()
}

/// Returns the hosts that are reached without a proxy: those of `daemon.json`, or else those of the environment.
fn proxy_exceptions(no_proxy: &str) -> Option<NoProxy> {
    if no_proxy.is_empty() {
        return NoProxy::from_env();
    }
    NoProxy::from_string(no_proxy).or_else(NoProxy::from_env)
}

/// Returns the target of a redirect, or `None` if the response is not a valid redirect.
pub(super) fn redirect_target(response: &Response) -> Option<Url> {
    if !response.status().is_redirection() {
        return None;
    }
    let location = response.headers().get(LOCATION)?;
    response.url().join(location.to_str().ok()?).ok()
}

/// Converts a response that is not a success into an error.
pub(super) async fn error_for_status(response: Response) -> Result<Response, RegistryError> {
    let status = response.status();
    if status.is_success() {
        return Ok(response);
    }
    let body = read_body(response, ERROR_BYTES_MAX)
        .await
        .unwrap_or_default();
    Err(failure::of_response(status.as_u16(), &body))
}

/// Reads the whole body, and fails if it has more than `bytes_max` bytes.
pub(super) async fn read_body(
    mut response: Response,
    bytes_max: usize,
) -> Result<Vec<u8>, RegistryError> {
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await.map_err(failure::of_request)? {
        body.extend_from_slice(&chunk);
        if body.len() > bytes_max {
            let reason = format!("a response is larger than {bytes_max} bytes");
            return Err(RegistryError::Unknown(reason));
        }
    }
    Ok(body)
}

/// Returns a registry's host without its port.
fn without_port(registry: &str) -> &str {
    let host = match registry.rsplit_once(':') {
        // A colon inside of brackets belongs to an IPv6 address.
        Some((host, port)) if !port.contains(']') => host,
        Some(_) | None => registry,
    };
    host.trim_matches(['[', ']'])
}

fn is_loopback(registry: &str) -> bool {
    let name = without_port(registry);
    name == "localhost" || name.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_addresses_of_this_host_are_loopback() {
        for host in [
            "localhost",
            "localhost:5000",
            "127.0.0.1:5000",
            "127.9.9.9",
            "[::1]:5000",
        ] {
            assert!(is_loopback(host), "{host}");
        }
        for host in [
            "index.docker.io",
            "10.0.0.1:5000",
            "localhost.example",
            "[fe80::1]:80",
        ] {
            assert!(!is_loopback(host), "{host}");
        }
    }
}
