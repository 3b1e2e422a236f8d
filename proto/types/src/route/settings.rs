//! The cluster's settings for routes and certificates.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::AddressRange;

/// The settings that nodes need.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ProxySettings {
    pub http_port: u16,
    pub https_port: u16,
    /// Peers whose statements about a client count.
    pub trusted_proxies: Vec<AddressRange>,
    /// Connections of trusted proxies begin with a header of the PROXY protocol.
    pub proxy_protocol: bool,
    pub access_log: bool,
}

impl Default for ProxySettings {
    fn default() -> Self {
        Self {
            http_port: 80,
            https_port: 443,
            trusted_proxies: Vec::new(),
            proxy_protocol: false,
            access_log: false,
        }
    }
}

impl ProxySettings {
    #[must_use]
    pub fn ports(&self) -> [u16; 2] {
        [self.http_port, self.https_port]
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AcmeSettings {
    /// Nothing is ordered while it is empty, because nobody has accepted the authority's terms.
    pub email: String,
    pub directory: String,
    /// Further roots for the connection to the authority, in PEM.
    pub roots: String,
    /// Id and encrypted key of an external account binding.
    pub binding: Option<(String, crate::file::SealedContent)>,
}

impl Default for AcmeSettings {
    fn default() -> Self {
        Self {
            email: String::new(),
            directory: "https://acme-v02.api.letsencrypt.org/directory".to_owned(),
            roots: String::new(),
            binding: None,
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RoutingSettings {
    pub proxy: ProxySettings,
    pub acme: AcmeSettings,
    pub traefik_labels: bool,
    /// Set when the labels are turned on, at the latest. Stored settings can lack it even then, and the module
    /// `migrate` of the manager's core has the rule for those.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub entry_points: Option<BTreeMap<String, EntryPointPort>>,
}

/// Where the routers of one of Traefik's entry points are served.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum EntryPointPort {
    Http,
    Https,
    None,
}

impl EntryPointPort {
    pub const ALL: [Self; 3] = [Self::Http, Self::Https, Self::None];

    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Http => "http",
            Self::Https => "https",
            Self::None => "none",
        }
    }
}

impl RoutingSettings {
    /// Returns the settings as they are once the labels are on.
    #[must_use]
    pub fn with_labels(mut self) -> Self {
        if !std::mem::replace(&mut self.traefik_labels, true) {
            self.entry_points.get_or_insert_default();
        }
        self
    }
}
