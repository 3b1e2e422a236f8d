//! Conversion between wire types and domain types, with one file for each concept.
//!
//! Only the edges call it: RPC servers and clients. Conversions to the wire always succeed (`impl
//! From<&Domain> for v1::X`). Conversions from the wire trust nothing (`impl TryFrom<v1::X> for
//! Domain`). If a message lacks a required field, or has a value that the domain cannot represent,
//! the result is a [`ConvertError`] that names the field. Required fields get no silent defaults,
//! and no message causes a panic.
//!
//! Two checks are deliberately elsewhere. [`muster_types::validate`] decides whether a well-formed
//! spec makes sense. The length of strings and lists is limited by the maximum size of a message and
//! by [`muster_types::validate`].
//!
//! Objects that are only displayed (Service, Task, Node, Rollout) are converted to the wire and
//! never back. Clients display the wire type. They convert only the parts that they decide by, such
//! as a spec, a status or a state.

mod access;
mod assignment;
mod choice;
mod cluster;
mod container;
mod credentials;
mod event;
mod field;
mod file;
mod image;
mod mount;
mod network;
mod node;
mod orders;
mod placement;
mod preview;
mod privileges;
mod problem;
mod progress;
mod resources;
mod rollout;
mod service;
mod task;
mod volume;

#[cfg(test)]
pub(crate) mod any;
#[cfg(test)]
mod properties;
#[cfg(test)]
mod rejected;

pub use credentials::registry;
pub use node::{ManagerNow, NodeNow};
pub use progress::service_outcome;
pub use service::spec_bytes;

/// Reason why a message is invalid: `task.container.mounts[0].target is missing`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{field} {wrong}")]
pub struct ConvertError {
    /// Path to the field.
    pub field: String,
    pub wrong: String,
}

impl ConvertError {
    fn new(field: &str, wrong: impl Into<String>) -> Self {
        Self {
            field: field.to_owned(),
            wrong: wrong.into(),
        }
    }

    /// Extends the path by `outer`, the field that holds this message.
    fn within(self, outer: &str) -> Self {
        let dot = if self.field.is_empty() { "" } else { "." };
        Self {
            field: format!("{outer}{dot}{}", self.field),
            wrong: self.wrong,
        }
    }
}

type Result<T> = std::result::Result<T, ConvertError>;
