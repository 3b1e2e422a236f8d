//! The client for ACME authorities and webhooks.

use std::time::Duration;

use http::{HeaderMap, header};
use muster_dial::tls;

use super::routes::certificates_in;

/// Returns a client that trusts the roots of the host, and these.
pub fn client(further_roots: &str) -> reqwest::ClientBuilder {
    let mut roots = tls::host_roots();
    roots.add_parsable_certificates(certificates_in(further_roots).unwrap_or_default());
    reqwest::Client::builder()
        .tls_backend_preconfigured(tls::trusting(roots))
        .user_agent("muster")
}

/// Returns the delay that a response asks for.
pub fn retry_after(headers: &HeaderMap) -> Option<Duration> {
    let field = |name| headers.get(name)?.to_str().ok();
    let date = |name| httpdate::parse_http_date(field(name)?).ok();
    let seconds = field(header::RETRY_AFTER)?.parse().ok();
    seconds
        .and_then(|seconds| Duration::try_from_secs_f64(seconds).ok())
        .or_else(|| {
            date(header::RETRY_AFTER)?
                .duration_since(date(header::DATE)?)
                .ok()
        })
}
