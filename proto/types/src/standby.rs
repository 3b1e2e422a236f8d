//! Standby copies. The volumes that a stack has on one node are copied to a second node in rounds (ADR 45).
//!
//! The managers store a [`Standby`], and send [orders](StandbyOrders) to its two nodes. Rounds are not in the log. The
//! nodes [report](StandbyReport) how old the copy is, and the leader keeps that in memory.

mod fence;
mod orders;
mod settings;

use std::{collections::BTreeMap, time::Duration};

use serde::{Deserialize, Serialize};

pub use self::{
    fence::lease_span,
    orders::{
        CopyReport, SenderReport, StandbyFailure, StandbyOrder, StandbyOrders, StandbyReport,
        StandbyStep,
    },
    settings::{
        LABEL, LABEL_KEYS, StandbyChoice, StandbySettings, VOLUME_KEY_PREFIX, label, volume_label,
    },
};
use crate::{
    id::{NodeId, StandbyId, UploadId},
    time::Timestamp,
    version::Version,
    volume::Marker,
};

/// The copy of a stack's volumes on a second node.
///
/// The nodes, the volumes and the fence belong to the id, and never change. A committed round with this id therefore
/// proves that the primary enforces this fence.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Standby {
    pub id: StandbyId,
    pub stack: String,
    /// The node that has the volumes.
    pub primary: NodeId,
    /// The node that has the copy.
    pub node: NodeId,
    /// The data that is copied, by the names of its volumes.
    pub volumes: BTreeMap<String, Marker>,
    pub settings: StandbySettings,
    /// The primary has frozen the tasks when this time has passed since its last lease. `None` if it never does.
    pub fence: Option<Duration>,
    pub since: Timestamp,
    pub promotion: Option<Promotion>,
    /// The row comes from a recovered state. The primary may have dropped its fence since.
    pub is_recovered: bool,
}

/// A promotion that has begun. The primary gets no further lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Promotion {
    /// The command that began it.
    pub version: Version,
    pub cause: PromotionCause,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PromotionCause {
    /// The primary is lost, and the loss is within `max_loss`.
    Failover,
    /// `muster volume promote`. It waits for the fence.
    Request,
    /// A user has confirmed that the primary's host is off.
    HostIsOff,
}

/// The time in which a former primary may have taken writes that the promoted copy lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LostPeriod {
    /// The former primary.
    pub node: NodeId,
    pub from: Timestamp,
    pub until: Timestamp,
}

impl StandbyId {
    /// Returns the id by which a claim names the copy as the next data of a volume.
    #[must_use]
    pub const fn upload(self) -> UploadId {
        UploadId::from_bits(self.bits())
    }
}
