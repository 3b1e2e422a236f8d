//! Supplies the engine of a member whose record names none.
//!
//! The releases that wrote those records had Docker Engine only.

use super::choice::{Choice, ChoiceReason, EngineKind};
use crate::settings::Engine;

/// Returns the engine that has the member's containers. That is Docker Engine, unless the containers are simulated.
pub(super) fn unrecorded_choice(requested: Engine) -> Choice {
    match requested {
        Engine::Sim => Choice::requested(EngineKind::Sim),
        Engine::Auto | Engine::Docker | Engine::Embedded => Choice {
            kind: EngineKind::Docker,
            reason: ChoiceReason::EarlierVersion,
        },
    }
}
