//! Commands about tokens, grants and webhooks.

use std::collections::{BTreeMap, BTreeSet};

use muster_types::{
    access::{AccessToken, AnnouncedProblem, Grant, Webhook},
    id::TokenId,
    trust::Digest,
};
use serde::{Deserialize, Serialize};

use super::Command;
use crate::state::AccessCertificate;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum AccessCommand {
    /// `None` keeps a setting. Zero and an empty host close it.
    Configure {
        port: Option<u16>,
        host: Option<String>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        privileges: Option<BTreeSet<muster_types::privileges::Privilege>>,
    },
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
    /// Also removes the token's sessions.
    RemoveToken {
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
    /// Records an attempt at a delivery.
    NoteDelivery {
        name: String,
        begun: BTreeMap<String, AnnouncedProblem>,
        ended: Vec<String>,
        failure: Option<String>,
    },
}

impl From<AccessCommand> for Command {
    fn from(command: AccessCommand) -> Self {
        Command::Access(Box::new(command))
    }
}
