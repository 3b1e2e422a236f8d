//! `muster backup` and `muster restore`: write the cluster's state to an encrypted file, and
//! restore it from there. `muster backup-store` manages the places for scheduled backups.

pub mod create;
mod file;
pub mod restore;
mod seal;
mod secret;
pub mod store;
