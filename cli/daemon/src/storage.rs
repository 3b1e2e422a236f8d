//! The data directory, and durable writes to it.

pub(crate) mod data_dir;
pub(crate) mod files;
