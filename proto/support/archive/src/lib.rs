//! Reads tar archives: layers, volumes, the files of `muster cp`, and the archives of `docker save` and of OCI tools.

mod blob;
pub mod compression;
pub mod copy;
pub mod entries;
mod files;
mod local_image;
pub mod tree;

pub use self::{
    blob::as_blob,
    files::{ArchiveError, ArchiveFiles, DockerImage, Extent, NAME_ANNOTATIONS},
    local_image::{ArchivedFile, LocalImage},
};
