//! The client for ACME authorities and webhooks.

use muster_dial::tls;

use super::routes::certificates_in;

/// Returns a client that trusts the roots of the host, and these.
pub(crate) fn client(further_roots: &str) -> reqwest::ClientBuilder {
    let mut roots = tls::host_roots();
    roots.add_parsable_certificates(certificates_in(further_roots).unwrap_or_default());
    reqwest::Client::builder()
        .tls_backend_preconfigured(tls::trusting(roots))
        .user_agent("muster")
}
