//! Commands about tokens, grants and webhooks.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use muster_types::{
    access::{AccessToken, AnnouncedProblem, Grant, Webhook},
    id::TokenId,
    route::AddressRange,
    trust::Digest,
};
use serde::{Deserialize, Serialize};

use super::Command;
use crate::state::AccessCertificate;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum AccessCommand {
    Configure(AccessChange),
    /// The certificate is stored unless the token's root has one.
    CreateToken {
        token: Box<AccessToken>,
        certificate: Option<AccessCertificate>,
    },
    /// Turns a login code into a session.
    OpenSession {
        id: TokenId,
        hash: Digest,
    },
    NoteUse {
        id: TokenId,
    },
    /// Also removes the token's sessions.
    RemoveToken {
        id: TokenId,
    },
    /// Ends the suspension that a restore has begun.
    ConfirmToken {
        id: TokenId,
    },
    Grant {
        stack: String,
        grants: BTreeSet<Grant>,
    },
    Revoke {
        stack: String,
        grants: BTreeSet<Grant>,
    },
    AddWebhook {
        name: String,
        webhook: Webhook,
    },
    RemoveWebhook {
        name: String,
    },
    /// Zero ends the silence.
    MuteWebhook {
        name: String,
        duration: Duration,
    },
    /// Records an attempt at a delivery.
    NoteDelivery {
        name: String,
        begun: BTreeMap<String, AnnouncedProblem>,
        ended: Vec<String>,
        failure: Option<String>,
    },
}

/// `None` keeps a setting. Zero and an empty value remove it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct AccessChange {
    pub port: Option<u16>,
    pub host: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub privileges: Option<BTreeSet<muster_types::privileges::Privilege>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster_name: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub allowed: Option<Vec<AddressRange>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub session_max: Option<Duration>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub log_sink: Option<String>,
}

impl From<AccessCommand> for Command {
    fn from(command: AccessCommand) -> Self {
        Command::Access(Box::new(command))
    }
}
