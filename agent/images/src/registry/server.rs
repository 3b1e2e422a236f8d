//! The connection to a registry. It follows redirects, and responds to the challenge of each host that rejects
//! a request.

use std::{collections::HashMap, net::IpAddr, path::Path, sync::Mutex, time::Duration};

use muster_types::lock::MutexExt;
use reqwest::{
    Method, NoProxy, Proxy, Response, StatusCode, Url,
    header::{AUTHORIZATION, HeaderName, HeaderValue, LOCATION},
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
const CERTIFICATES: &str = "/etc/docker/certs.d";
/// Maximum number of redirects and challenges of one request.
const STEPS_MAX: usize = 12;
const USER_AGENT: &str = concat!("muster/", env!("CARGO_PKG_VERSION"));
/// Maximum size of an error.
const ERROR_MAX: usize = 64 << 10;
/// Docker Hub's name, and the host that serves it.
const HUB: (&str, &str) = ("docker.io", "registry-1.docker.io");

/// Maximum times without progress.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Timeouts {
    pub(crate) connect: Duration,
    pub(crate) read: Duration,
}

pub(super) struct Request<'a> {
    pub(super) method: Method,
    /// Below `/v2/`.
    pub(super) path: &'a str,
    pub(super) header: Option<(HeaderName, HeaderValue)>,
    /// Blobs are often on the hosts of other companies, which must not get the credentials.
    pub(super) is_blob: bool,
}

pub(crate) struct Server {
    /// Ends with `/v2/`.
    base: Url,
    pub(super) http: reqwest::Client,
    access: Option<Credentials>,
    /// Such as `repository:library/web:pull`.
    pub(super) scope: Option<String>,
    /// The hosts that serve the registry's API, with the header that each has accepted.
    origins: Mutex<HashMap<Origin, Option<HeaderValue>>>,
}

type Origin = (String, Option<String>, Option<u16>);

fn origin(url: &Url) -> Origin {
    (
        url.scheme().to_owned(),
        url.host_str().map(str::to_owned),
        url.port_or_known_default(),
    )
}

impl Server {
    /// `registry` is a host with an optional port, or a URL. Hosts on loopback have no TLS, unless there is a
    /// certificate for them. Insecure registries have any certificate or no TLS, which only a request shows.
    pub(crate) async fn connect(
        registry: &str,
        access: Option<&Credentials>,
        timeouts: Timeouts,
        settings: &DaemonJson,
    ) -> Result<Self, RegistryError> {
        let (scheme, rest) = registry.split_once("://").unwrap_or(("", registry));
        let (host, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        let files = TlsFiles::read(&Path::new(CERTIFICATES).join(host))?;
        let is_insecure = scheme != "http" && settings.insecure().contains(host, name(host)).await;
        let is_plain =
            scheme == "http" || scheme.is_empty() && is_loopback(host) && files.is_empty();
        let tls = files.config(if is_insecure {
            TrustPolicy::Any
        } else {
            TrustPolicy::HostRoots
        })?;
        let http =
            client(tls, timeouts, settings, is_loopback(host)).map_err(failure::of_request)?;
        let host = if host == HUB.0 { HUB.1 } else { host };
        let path = Path::new("/").join(prefix).join("v2/");
        let url = |scheme: &str| {
            let url = Url::parse(&format!("{scheme}://{host}{}", path.display()));
            url.map_err(|error| RegistryError::Unknown(format!("its address: {error}")))
        };
        let has_tls = if is_insecure {
            http.get(url("https")?)
                .timeout(timeouts.connect)
                .send()
                .await
                .is_ok()
        } else {
            !is_plain
        };
        Ok(Self {
            base: url(if has_tls { "https" } else { "http" })?,
            http,
            access: access.cloned(),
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
        let user = self.access.as_ref().map(|access| access.username.as_str());
        format!("{} {user:?}", self.base)
    }

    pub(super) fn forget_tokens(&self) {
        self.origins
            .locked()
            .values_mut()
            .for_each(|header| *header = None);
    }

    /// Checks whether the registry accepts the credentials.
    pub(crate) async fn check(&self) -> Result<(), RegistryError> {
        success(self.exchange(&Self::ROOT).await?).await.map(drop)
    }

    const ROOT: Request<'static> = Request {
        method: Method::GET,
        path: "",
        header: None,
        is_blob: false,
    };

    /// Returns the last response, whatever its status.
    pub(super) async fn send(&self, request: Request<'_>) -> Result<Response, RegistryError> {
        // Some registries hide private images from strangers without a challenge, and Docker Hub has a
        // lower rate limit for them. The root of the API says how to log in.
        if self.access.is_some() && self.origins.locked().is_empty() {
            let root = self.exchange(&Self::ROOT).await?;
            if root.status().is_server_error() || root.status() == StatusCode::TOO_MANY_REQUESTS {
                return Ok(root);
            }
            let basic = self.access.as_ref().and_then(Credentials::basic);
            let mut origins = self.origins.locked();
            let known = origins.entry(origin(&self.base)).or_default();
            *known = known.take().or(basic);
        }
        self.exchange(&request).await
    }

    async fn exchange(&self, request: &Request<'_>) -> Result<Response, RegistryError> {
        let url = self.base.join(&format!("./{}", request.path));
        let mut url =
            url.map_err(|error| RegistryError::Unknown(format!("its address: {error}")))?;
        let mut challenged = Vec::new();
        for _ in 0..STEPS_MAX {
            let at = origin(&url);
            let is_downgraded = self.base.scheme() == "https" && url.scheme() != "https";
            let known = {
                let mut origins = self.origins.locked();
                if at == origin(&self.base) || !request.is_blob && !is_downgraded {
                    origins.entry(at.clone()).or_default();
                }
                origins.get(&at).cloned()
            };
            let headers = request.header.clone().into_iter();
            let headers = headers.chain(
                known
                    .clone()
                    .flatten()
                    .map(|header| (AUTHORIZATION, header)),
            );
            let sent = self
                .http
                .request(request.method.clone(), url.clone())
                .headers(headers.collect());
            let response = sent.send().await.map_err(failure::of_request)?;
            if let Some(next) = redirect(&response) {
                url = next;
                continue;
            }
            // A host that serves only blobs must not get the credentials.
            let is_other_host = known.is_none() && self.access.is_some();
            if response.status() != StatusCode::UNAUTHORIZED
                || is_other_host
                || challenged.contains(&at)
            {
                return Ok(response);
            }
            let Some(header) = self
                .respond(response.headers(), self.access.as_ref())
                .await?
            else {
                return Ok(response);
            };
            self.origins.locked().insert(at.clone(), Some(header));
            challenged.push(at);
        }
        Err(RegistryError::Unknown("it redirects too often".to_owned()))
    }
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
    let exceptions = || {
        NoProxy::from_string(no_proxy)
            .filter(|_| !no_proxy.is_empty())
            .or_else(NoProxy::from_env)
    };
    if !http_proxy.is_empty() {
        builder = builder.proxy(Proxy::http(http_proxy)?.no_proxy(exceptions()));
    }
    if !https_proxy.is_empty() {
        builder = builder.proxy(Proxy::https(https_proxy)?.no_proxy(exceptions()));
    }
    builder.build()
}

/// Returns the target of a redirect.
pub(super) fn redirect(response: &Response) -> Option<Url> {
    let location = response
        .headers()
        .get(LOCATION)
        .filter(|_| response.status().is_redirection())?;
    response.url().join(location.to_str().ok()?).ok()
}

/// Converts a response that is not a success into an error.
pub(super) async fn success(response: Response) -> Result<Response, RegistryError> {
    let status = response.status();
    if status.is_success() {
        return Ok(response);
    }
    let body = whole(response, ERROR_MAX).await.unwrap_or_default();
    Err(failure::of_response(status.as_u16(), &body))
}

/// Reads a response of limited size.
pub(super) async fn whole(mut response: Response, max: usize) -> Result<Vec<u8>, RegistryError> {
    let mut body = Vec::new();
    while let Some(piece) = response.chunk().await.map_err(failure::of_request)? {
        body.extend_from_slice(&piece);
        if body.len() > max {
            let wrong = format!("a response is larger than {max} bytes");
            return Err(RegistryError::Unknown(wrong));
        }
    }
    Ok(body)
}

/// Returns a registry's host without its port.
fn name(registry: &str) -> &str {
    let end = registry
        .rfind(':')
        .filter(|colon| !registry[*colon..].contains(']'));
    registry[..end.unwrap_or(registry.len())].trim_matches(['[', ']'])
}

fn is_loopback(registry: &str) -> bool {
    let name = name(registry);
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
