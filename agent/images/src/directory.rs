//! Converts between a directory and a tar archive, and keeps owners, modes, times, links and extended attributes.
//!
//! Volumes are exported and imported in this form. Unlike in a layer, no file name has a special meaning.

mod export;
mod import;
#[cfg(test)]
mod tests;

pub(crate) use self::export::export_layer;
pub use self::{
    export::{export, export_handle},
    import::import,
};
