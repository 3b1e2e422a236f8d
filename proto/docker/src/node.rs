//! The spec of a node.

use muster_types::node::{Availability, Role};
use serde_json::{Value, json};

use crate::object::StringMap;

/// Converts the settings of a node.
#[must_use]
pub fn write_spec(role: Role, availability: Availability, labels: &StringMap) -> Value {
    json!({
        "Labels": labels,
        "Role": role.to_string(),
        "Availability": availability.to_string().to_ascii_lowercase(),
    })
}
