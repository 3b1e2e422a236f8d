//! The settings and certificates of routes. Private keys are encrypted with the cluster key.

use std::{collections::BTreeMap, sync::Arc};

use muster_types::{
    file::SealedContent, route::settings::RoutingSettings, time::Timestamp, version::Version,
};
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Routing {
    pub settings: RoutingSettings,
    pub settings_version: Version,
    pub account: Option<AcmeAccount>,
    /// Browsers trust it, so it is not the nodes' root.
    pub local_root: Option<Arc<StoredCertificate>>,
    /// By host.
    pub managed: BTreeMap<String, Arc<ManagedCertificate>>,
    /// The certificates that users have added, by their first name.
    pub own: BTreeMap<String, Arc<StoredCertificate>>,
    #[serde(default, skip_serializing_if = "super::DnsState::is_empty")]
    pub dns: super::DnsState,
}

impl Routing {
    pub(super) fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AcmeAccount {
    /// The contact that the authority knows.
    pub email: String,
    pub credentials: SealedContent,
    /// The same with the key that a rotation asks for. The authority may have taken it already.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<SealedContent>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredCertificate {
    pub issuer: CertificateIssuer,
    pub names: Vec<String>,
    /// In PEM, from the leaf on.
    pub chain: String,
    pub key: SealedContent,
    pub not_before: Timestamp,
    pub not_after: Timestamp,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CertificateIssuer {
    Acme { directory: String },
    Local,
    Own,
}

/// The certificate that the leader keeps valid for one host.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ManagedCertificate {
    pub version: Version,
    pub issued: Option<StoredCertificate>,
    pub renew_at: Timestamp,
    /// Time of the next request for renewal information (RFC 9773). After a failure, the time from which new
    /// addresses of the name start another attempt.
    pub check_at: Timestamp,
    pub order: Option<AcmeOrder>,
    /// The next order uses TLS-ALPN-01 instead of HTTP-01. An attempt tries both.
    pub prefers_alpn: bool,
    /// The host's addresses at the last order.
    pub addresses: Vec<String>,
    /// Number of failed attempts in a row.
    pub failures: u32,
    /// The last failure, and the time of the next attempt.
    pub backoff: Option<(String, Timestamp)>,
}

/// What a new leader needs to continue an order. The authority knows its state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AcmeOrder {
    pub url: String,
    pub key: SealedContent,
    pub key_authorization: Option<String>,
    /// The response to TLS-ALPN-01, in PEM. It has the order's key.
    pub challenge_certificate: Option<String>,
}
