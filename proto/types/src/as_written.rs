//! Objects as clients of Docker's API wrote them.

use serde::{Deserialize, Serialize};

/// The differences between a spec as a client of Docker's API wrote it, and as that API would show it
/// otherwise. Examples are a section that the client left out, and a setting for which the spec has no
/// field. Only the API reads the string.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct AsWritten(pub String);

impl AsWritten {
    /// Maximum length of the string.
    pub const BYTES_MAX: usize = 64 << 10;

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}
