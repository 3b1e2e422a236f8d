//! Stored values on which only earlier versions act.
//!
//! This version keeps them unchanged, because its state must equal that of the managers of version 0.3 beside it.

use serde::{Deserialize, Serialize};

/// The generation of task settings that a node knows. A leader of version 0.3 keeps a task away from a node whose
/// generation lacks one of the task's settings. Every node that can have a session now has the newest one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum SettingsLevel {
    #[default]
    First,
    Applications,
    Compatibility,
    Delivery,
    Restrictions,
}

impl SettingsLevel {
    pub const NEWEST: SettingsLevel = SettingsLevel::Restrictions;

    #[expect(
        clippy::trivially_copy_pass_by_ref,
        reason = "serde passes a reference"
    )]
    pub(crate) fn is_first(&self) -> bool {
        *self == SettingsLevel::First
    }
}
