//! A directory as a tar archive, with owners, modes, times, links and extended attributes. Volumes are exported
//! and imported in this form. Unlike in a layer, no name has a special meaning.

mod export;
mod import;
#[cfg(test)]
mod tests;

pub(crate) use self::export::export_layer;
pub use self::{export::export, import::import};

/// The label belongs to the host's policy, not to the data.
const SELINUX_LABEL: &[u8] = b"security.selinux";
