//! Placement. Constraints and preferences are sent in the user's notation, so all clients
//! display the same text.

use muster_types::{
    parse,
    placement::{Placement, Platform},
};

use super::{ConvertError, Result, field};
use crate::v1;

impl From<&Placement> for v1::Placement {
    fn from(domain: &Placement) -> Self {
        Self {
            constraints: domain.constraints.iter().map(ToString::to_string).collect(),
            preferences: domain.preferences.iter().map(ToString::to_string).collect(),
            max_replicas_per_node: domain.max_replicas_per_node,
            platforms: (domain.platforms.iter().cloned())
                .map(|Platform { os, architecture }| v1::Platform { os, architecture })
                .collect(),
        }
    }
}

impl TryFrom<v1::Placement> for Placement {
    type Error = ConvertError;
    fn try_from(wire: v1::Placement) -> Result<Self> {
        Ok(Self {
            constraints: field::parsed("constraints", &wire.constraints, parse::sent_constraint)?,
            preferences: field::parsed("preferences", &wire.preferences, parse::preference)?,
            max_replicas_per_node: wire.max_replicas_per_node,
            platforms: (wire.platforms.into_iter())
                .map(|v1::Platform { os, architecture }| Platform { os, architecture })
                .collect(),
        })
    }
}
