//! Commands about this host and its daemon.

pub mod doctor;
pub(crate) mod engine;
pub mod info;
pub mod init;
pub mod join;
pub mod leave;
pub mod recover;
pub mod unlock;
pub mod version;
