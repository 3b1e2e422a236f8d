//! Tokens, grants and webhooks.

use std::collections::{BTreeMap, BTreeSet};

use muster_types::{
    access::{AccessSettings, AccessToken, EVERY_STACK, Grant, Webhook},
    file::SealedContent,
    id::TokenId,
    trust::Digest,
};
use serde::{Deserialize, Serialize};

use super::State;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessState {
    pub settings: AccessSettings,
    pub tokens: BTreeMap<TokenId, AccessToken>,
    /// By the cluster's root at their creation. A rotation of the root thus breaks no token, and later tokens get a
    /// new key.
    pub certificates: BTreeMap<Digest, AccessCertificate>,
    /// By stack. They outlive the stack.
    pub grants: BTreeMap<String, BTreeSet<Grant>>,
    pub webhooks: BTreeMap<String, Webhook>,
    /// The tokens of a restored state that no admin has confirmed.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub suspended: BTreeSet<TokenId>,
}

/// A self-signed certificate of the access port.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessCertificate {
    pub pem: String,
    pub digest: Digest,
    pub key: SealedContent,
}

impl AccessState {
    pub(super) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Returns the stack's own grants, and those of every stack.
    pub fn grants_of(&self, stack: &str) -> impl Iterator<Item = &Grant> {
        [stack, EVERY_STACK]
            .map(|name| self.grants.get(name))
            .into_iter()
            .flatten()
            .flatten()
    }

    #[must_use]
    pub fn is_sink_secret(&self, secret: &str) -> bool {
        let address = self.settings.log_sink.as_ref().map(|sink| &sink.address);
        matches!(address, Some(muster_types::log_sink::SinkAddress::Secret(name)) if name == secret)
    }

    /// Returns the name of a webhook whose URL is in this secret.
    #[must_use]
    pub fn webhook_with(&self, secret: &str) -> Option<&String> {
        self.webhooks
            .iter()
            .find(|(_, webhook)| webhook.url_secret == secret)
            .map(|(name, _)| name)
    }
}

impl State {
    #[must_use]
    pub fn access(&self) -> &AccessState {
        &self.access
    }
}
