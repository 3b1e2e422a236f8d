//! Constraints and preferences.

use super::{Result, ValidationError, count};
use crate::{parse, placement::Placement, service::Mode};

/// Every constraint is checked for every node and every task.
const CONSTRAINTS_MAX: usize = 64;
const PREFERENCES_MAX: usize = 8;
const PLATFORMS_MAX: usize = 64;

pub(super) fn check(placement: &Placement, mode: Mode) -> Result {
    let rejected = |field: &str, error: parse::ParseError| ValidationError {
        field: field.to_owned(),
        text: error.to_string(),
    };
    let field = "task.placement.constraints";
    count(
        field,
        "constraints",
        placement.constraints.len(),
        CONSTRAINTS_MAX,
    )?;
    for constraint in &placement.constraints {
        parse::sent_constraint(&constraint.to_string()).map_err(|error| rejected(field, error))?;
    }
    let field = "task.placement.preferences";
    count(
        field,
        "placement preferences",
        placement.preferences.len(),
        PREFERENCES_MAX,
    )?;
    for preference in &placement.preferences {
        parse::preference(&preference.to_string()).map_err(|error| rejected(field, error))?;
    }
    let field = "task.placement.platforms";
    count(field, "platforms", placement.platforms.len(), PLATFORMS_MAX)?;
    let is_name = |name: &str| {
        name.len() <= 32 && name.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'_')
    };
    if let Some(wrong) = placement
        .platforms
        .iter()
        .find(|one| !is_name(&one.os) || !is_name(&one.architecture))
    {
        return Err(ValidationError::new(
            field,
            format!(
                "{} is not a platform",
                parse::QuotedInput(&wrong.to_string())
            ),
            "write it like linux/amd64",
        ));
    }
    let field = "task.placement.max_replicas_per_node";
    match (placement.max_replicas_per_node, mode) {
        (None, _) => Ok(()),
        (Some(_), Mode::Global | Mode::GlobalJob) => Err(ValidationError::new(
            field,
            "a global service has one task on each node already",
            "leave out the maximum of replicas per node",
        )),
        (Some(0), Mode::Replicated { .. } | Mode::ReplicatedJob { .. }) => {
            Err(ValidationError::new(
                field,
                "a maximum of 0 replicas per node lets none run",
                "use 1 or more, or leave it out",
            ))
        }
        (Some(_), Mode::Replicated { .. } | Mode::ReplicatedJob { .. }) => Ok(()),
    }
}
