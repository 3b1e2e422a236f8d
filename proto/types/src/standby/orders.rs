//! What the leader requests from the two nodes of a standby, and what they report.
//!
//! Both travel as JSON. Fields may be added, but never changed or removed. Times are durations that the reporting node
//! has measured until it made the report, so no two hosts have to agree on a clock.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use serde::{Deserialize, Serialize};

use super::StandbySettings;
use crate::{
    assignment::Assignment,
    id::{NodeId, StandbyId, UploadId},
    version::Version,
    volume::{Claim, Marker},
};

/// All standbys in which a node has a part. The node stores them, and continues without a leader.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StandbyOrders {
    /// With `version`, the state that the orders come from. The node ignores those of an earlier one.
    pub incarnation: u64,
    pub version: Version,
    /// The node is the primary of these.
    pub sends: Vec<StandbyOrder>,
    /// The node keeps the copies of these.
    pub receives: Vec<StandbyOrder>,
    /// The uploads that a claim of the node has yet to put in place. A promoted copy is among them, and must stay.
    pub kept: BTreeSet<UploadId>,
    /// The present markers of the volumes that have had other data. A copy of that data may be all that is left of it.
    pub replaced: Vec<Marker>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StandbyOrder {
    pub id: StandbyId,
    pub stack: String,
    /// The other node.
    pub peer: NodeId,
    /// Empty if that node has left the cluster.
    pub peer_address: String,
    /// The primary's volumes, in the order of their names.
    pub claims: Vec<Claim>,
    pub settings: StandbySettings,
    /// See [`super::Standby::fence`].
    pub fence: Option<Duration>,
    pub step: StandbyStep,
    /// For the node with the copy: a task of each service that would run there. They name the images and the options
    /// of the volumes.
    pub tasks: Vec<Assignment>,
}

/// The versions tell one move or promotion from the next.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StandbyStep {
    Rounds,
    /// A move has stopped the tasks. One more round follows at once, without a freeze.
    LastRound(Version),
    /// A promotion has begun. The node with the copy takes no further round, and grants no lease.
    Seal(Version),
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StandbyReport {
    pub sends: BTreeMap<StandbyId, SenderReport>,
    pub copies: BTreeMap<StandbyId, CopyReport>,
}

/// The primary's view of a standby.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SenderReport {
    /// The time since the moment of the latest round whose commit this daemon has seen.
    pub age: Option<Duration>,
    /// The nodes are connected, and the passes have got as far as a freeze, even if that took too long.
    pub is_caught_up: bool,
    /// The age that the copy had reached when the latest round replaced it. It is zero after the first round.
    pub age_peak: Duration,
    /// The round of this [`StandbyStep::LastRound`] is committed, and the volumes record that they were copied.
    pub last_round: Option<Version>,
    /// The length of the latest freeze.
    pub pause: Duration,
    /// The progress of the present round.
    pub done_bytes: u64,
    pub total_bytes: u64,
    /// Why the latest attempt has failed. A committed round clears it.
    pub failure: Option<StandbyFailure>,
}

/// The view of the node that has the copy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CopyReport {
    /// An upper bound of the time since the moment of the committed round. `None` if there is no usable copy.
    pub age: Option<Duration>,
    /// The host has rebooted since that round, so `age` rests on its wall clock.
    pub is_age_estimated: bool,
    /// The time since the node last granted the primary a lease, or else since its daemon began to serve this standby.
    pub silence: Duration,
    /// The node has the images, and has prepared the volumes.
    pub is_ready: bool,
    /// The committed round is that of this [`StandbyStep::LastRound`].
    pub last_round: Option<Version>,
    /// The node has stored this [`StandbyStep::Seal`], and has carried it out.
    pub sealed: Option<Version>,
    pub failure: Option<StandbyFailure>,
}

/// Why a standby gets no new round.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StandbyFailure {
    /// The primary cannot connect to the node with the copy, or has lost the connection.
    Unreachable,
    /// The changes could not be read within `max_pause`.
    PauseTooLong,
    /// The disk of the copy has no room.
    DiskFull,
    /// The disk of the copy is gone or not mounted.
    DiskMissing,
    /// The data of the volume with this name, or a mount below it, is missing on the primary.
    SourceMissing(String),
    /// Has the reason why the node with the copy lacks an image.
    Image(String),
    /// Has the message of any other error, such as a foreign writer.
    Other(String),
}

impl StandbyFailure {
    /// Returns what has happened, and the next step. `primary` and `node` are the names of the standby's nodes.
    #[must_use]
    pub fn describe(&self, primary: &str, node: &str) -> (String, String) {
        match self {
            Self::Unreachable => (
                format!("node {primary} cannot reach node {node}"),
                format!("check node {node} and the network between them"),
            ),
            Self::PauseTooLong => (
                "the changes cannot be read within max_pause".to_owned(),
                "raise max_pause, or let the database replicate itself".to_owned(),
            ),
            Self::DiskFull => (
                format!("the disk of node {node} has no room for the copy"),
                "free some space there".to_owned(),
            ),
            Self::DiskMissing => (
                format!("the disk for the copy is missing on node {node}"),
                "mount it again".to_owned(),
            ),
            Self::SourceMissing(volume) => (
                format!("data of volume {volume} is missing on node {primary}"),
                "mount it again".to_owned(),
            ),
            Self::Image(reason) => (
                format!("node {node} lacks an image: {reason}"),
                "make the image available to that node".to_owned(),
            ),
            Self::Other(message) => (
                message.clone(),
                format!("check the logs of the daemons on nodes {primary} and {node}"),
            ),
        }
    }
}
