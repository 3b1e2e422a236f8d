//! The table of stacks, and releases that are being uploaded.
//!
//! A release that does not fit into one log entry is uploaded in parts, before the command that deploys it.

use std::{collections::BTreeMap, sync::Arc};

use muster_types::{
    file::{FilePin, SealedContent},
    id::RequestId,
    network::NetworkSpec,
    stack::{ReleaseFile, ReleaseService, Stack},
    time::Timestamp,
};
use serde::{Deserialize, Serialize};

use super::State;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum ReleasePart {
    Service(Arc<ReleaseService>),
    Network(Box<NetworkSpec>),
    File(ReleaseFile),
    /// New content of a secret or config.
    Content(FilePin, SealedContent),
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Stacks {
    pub(crate) rows: BTreeMap<String, Arc<Stack>>,
    pub(crate) uploads: BTreeMap<RequestId, Arc<ReleaseUpload>>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct ReleaseUpload {
    pub(crate) updated_at: Timestamp,
    pub(crate) parts: Vec<ReleasePart>,
}

impl Stacks {
    pub(crate) fn is_empty(&self) -> bool {
        self.rows.is_empty() && self.uploads.is_empty()
    }
}

impl State {
    /// Returns `None` if the managers have never deployed the stack, even if objects have its label.
    #[must_use]
    pub fn stack(&self, name: &str) -> Option<&Stack> {
        self.stacks.rows.get(name).map(Arc::as_ref)
    }

    /// Returns the stacks that the managers have deployed, in order of name.
    pub fn stacks(&self) -> impl Iterator<Item = &Stack> {
        self.stacks.rows.values().map(Arc::as_ref)
    }
}
