//! The cluster's settings for routes and certificates.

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
}
