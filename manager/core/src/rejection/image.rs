//! Defines the reasons why a command about the cluster's images is rejected.
//!
//! A rejected command changes nothing. Each message names the command that the user can run next.

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum ImageError {
    #[error("the cluster has no image {0}; `muster image ls --cluster` lists them")]
    NoImage(String),

    #[error(
        "the cluster keeps at most {0} images; remove some with `muster image rm --cluster IMAGE`"
    )]
    TooMany(usize),
}
