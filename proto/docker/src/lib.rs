//! Docker's JSON form of Muster's objects. Docker's API and the `inspect` commands both use it.
//!
//! Each module has the objects of one subject and their conversions: `write` converts a domain type to
//! Docker's form, and `read` converts it back. Durations are in nanoseconds, memory is in bytes, and CPU
//! is in billionths of a core. The conversions of specs name every field, so a new field does not
//! compile until both directions handle it.
//!
//! Deliberately absent: IO, HTTP and the state of the cluster. Callers supply the ids of objects.

pub mod container;
mod field;
pub mod file;
pub mod health;
pub mod mount;
pub mod network;
pub mod node;
mod object;
pub mod service;
pub mod task;

use muster_types::file::FileMount;

pub use field::{SpecError, duration, nanos};
pub use object::{Driver, Empty, StringMap, field_names};

/// Resolves the objects that a spec names. Docker's form refers to them by id.
pub trait ObjectIds {
    /// Returns the id of the network with this name.
    fn network(&self, name: &str) -> String;

    /// Returns the id of a secret or config. An empty id is left out.
    fn file(&self, mount: &FileMount) -> String;
}
