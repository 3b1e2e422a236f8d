//! Images of the embedded container engine: from a registry or an archive into directories that overlayfs
//! can stack.
//!
//! A [`Store`] is a directory with four others. All of them can be read without this crate:
//!
//! | Directory | Content |
//! |---|---|
//! | `configs` | The configuration of each image, named by its digest, which is the image's id. It lists the layers. |
//! | `names` | A small file for each tag and digest, with the id of the image. |
//! | `layers` | The content of each layer, named by the digest of the layer and everything below it. |
//! | `tmp` | Work in progress, in locked directories. A store that opens removes those of dead processes. |
//!
//! An image exists as soon as its configuration and all of its layers do. There is no other index that
//! could disagree with them. Layers get their names after they were synced to the disk.
//!
//! Layers are unpacked by processes of their own ([`main`]). Nothing in the daemon interprets their
//! content, and a compressed layer is never written to the disk.
//!
//! Deliberately absent: containers, mounts, and the decision when to remove something.

mod archive;
mod config;
mod describe;
mod digest;
pub mod directory;
mod error;
mod layer;
mod manifest;
mod name;
mod process;
mod pull;
mod registry;
mod remove;
mod save;
mod space;
mod store;

pub use self::{
    config::{Config, Healthcheck},
    describe::Description,
    error::{ContentError, LoadError, PullError, RegistryError, RemoveError},
    manifest::Platform,
    process::{PROCESS, main},
    registry::{Credentials, Secret, check_host_roots},
    store::{Image, PruneResult, Store, UnpackCommand},
};

#[cfg(test)]
mod tests;
