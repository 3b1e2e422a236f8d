//! Why a command about tokens, grants or webhooks changed nothing.

use muster_types::access::Grant;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum AccessError {
    #[error(
        "a token named {0} exists already; choose another name, or remove it with `muster token rm {0}`"
    )]
    TokenExists(String),
    #[error("no token {0:?}; `muster token ls` lists them")]
    NoToken(String),
    #[error("this link was used already or has expired; get another with `muster dashboard`")]
    LinkUsed,
    #[error("there can be at most {max} {what}; remove some first")]
    TooMany { what: String, max: usize },
    #[error("the stack has no grant {0}; `muster stack allow STACK` lists its grants")]
    NoGrant(Grant),
    #[error(
        "a webhook named {0} exists already; choose another name, or remove it with `muster notify rm {0}`"
    )]
    WebhookExists(String),
    #[error("no webhook {0:?}; `muster notify ls` lists them")]
    NoWebhook(String),
    #[error(
        "secret {secret} has the URL of webhook {webhook}; remove that first with `muster notify rm {webhook}`"
    )]
    SecretInUse { secret: String, webhook: String },
    #[error(
        "secret {0} has the URL of the log sink; first run `muster cluster update --log-sink none`"
    )]
    SinkSecretInUse(String),
    #[error("there is no secret {0:?}; store the URL with `muster secret create NAME FILE`")]
    NoSinkSecret(String),
    #[error("service {service} has a route for {host}; give the dashboard a host name of its own")]
    HostRouted { host: String, service: String },
    #[error(
        "port {0} is for routes or published by a service; choose another port, or move that one first"
    )]
    PortTaken(u16),
    #[error("the rotation of keys has changed meanwhile; run `muster cluster rotate-keys` again")]
    RotationChanged,
    #[error(
        "this cluster was restored, and a rotation would revoke the certificates of its original; run \
         `muster cluster update --replace-original` first"
    )]
    OriginalNotReplaced,
}
