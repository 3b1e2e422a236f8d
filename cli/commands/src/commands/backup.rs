//! The commands that back up and restore the cluster's state. The data of volumes is the subject of `muster volume`.
//!
//! `muster backup` ([`create`]) writes the state to an encrypted file. `muster restore` ([`restore`]) starts a cluster
//! from such a file or from a backup store. `muster backup-store` ([`store`]) manages the stores, which also receive
//! the backups of volumes.
//!
//! A backup file is encrypted and decrypted in this process, so no daemon receives its passphrase or key.

pub mod create;
mod file;
pub mod restore;
mod seal;
mod secret;
pub mod store;

pub use secret::SecretFlags;
