//! A directory as a tar archive, with owners, modes, times, links and extended attributes. Volumes are exported
//! and imported in this form. Unlike in a layer, no name has a special meaning.

mod export;
mod import;
#[cfg(test)]
mod tests;

pub(crate) use self::export::export_layer;
pub use self::{
    export::{export, export_handle},
    import::import,
};
