//! Reasons why a snapshot is rejected.

use muster_types::{id::NodeId, version::TemplateVersion};

use super::SNAPSHOT_FORMAT;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SnapshotError {
    #[error(
        "the snapshot has format {found}, this version reads up to {SNAPSHOT_FORMAT}; start a newer muster"
    )]
    Format { found: u16 },
    #[error("the snapshot names template {0}, which is not in it")]
    NoTemplate(TemplateVersion),
    #[error("the snapshot has a task on node {0}, which is not in it")]
    NoNode(NodeId),
    #[error("the snapshot has two rows with the id {0}")]
    Twice(String),
    #[error("the snapshot has two services named {0}")]
    NameTwice(String),
}
