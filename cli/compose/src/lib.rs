//! Reads Compose files: the v3 format as Docker Swarm reads it, and the current Compose
//! specification.
//!
//! The command line calls [`Project::load`] for the merged model, and [`Project::stack`] for
//! Muster's specs. Both collect everything that is wrong, that Muster does differently or that
//! production practice would change as [`Finding`]s.
//!
//! The steps, each in its own module: [`yaml`] reads a file, [`interpolate`] replaces variables,
//! [`canonical`] turns short forms into long ones, [`merge`] joins several files, [`project`]
//! follows `include` and `extends`, [`read`] makes specs, and [`advice`] compares them with
//! production practice.
//!
//! Deliberately absent: calls to a cluster, async code, and knowledge of the objects that exist.
//! Everything outside of the process is behind [`ProjectInputs`].

pub mod advice;
pub mod build;
pub mod canonical;
pub mod dotenv;
pub mod finding;
pub mod interpolate;
pub mod merge;
pub mod print;
pub mod project;
pub mod read;
mod similar;
pub mod stack;
#[cfg(test)]
mod tests;
pub mod variables;
pub mod volumes;
pub mod words;
pub mod yaml;

use std::{
    io,
    path::{Path, PathBuf},
};

pub use finding::{Finding, Findings, Severity};
pub use project::{Dialect, LoadRequest, Project};
pub use stack::Stack;

/// Files and variables of the caller.
pub trait ProjectInputs {
    /// Reads at most `max` bytes from the start of a file. The path `-` is the standard input.
    fn read(&self, path: &Path, max: u64) -> io::Result<Vec<u8>>;
    fn variable(&self, name: &str) -> Option<String>;
    /// Returns the directory at which relative paths start.
    fn dir(&self) -> io::Result<PathBuf>;
}
