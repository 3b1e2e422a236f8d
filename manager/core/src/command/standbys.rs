//! Commands about standby copies and their promotion.

use muster_types::{
    id::StandbyId,
    standby::{LostPeriod, PromotionCause, Standby, StandbySettings},
    version::Version,
};
use serde::{Deserialize, Serialize};

use super::{Command, VolumeCommand};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum StandbyCommand {
    /// Begins a copy, in place of those that have one of its volumes. Rejected if a volume has changed, or if a move
    /// or a promotion uses one of those copies.
    Put(Box<Standby>),
    /// Gives up a copy. Rejected while a move or a promotion uses it.
    Remove(StandbyId),
    SetSettings {
        id: StandbyId,
        settings: StandbySettings,
    },
    /// Ends the primary's leases. If a promotion has begun already, only a user's request changes its cause.
    BeginPromotion {
        id: StandbyId,
        cause: PromotionCause,
    },
    /// Lets the primary get leases again. `version` is that of the promotion.
    CancelPromotion { id: StandbyId, version: Version },
    /// Makes the copy the next generation of its volumes, and stops the tasks of the primary.
    Promote {
        id: StandbyId,
        version: Version,
        lost: LostPeriod,
    },
}

impl From<StandbyCommand> for Command {
    fn from(command: StandbyCommand) -> Self {
        Command::Volumes(VolumeCommand::Standby(Box::new(command)))
    }
}
