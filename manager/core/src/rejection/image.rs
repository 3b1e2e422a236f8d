//! Why a command about the cluster's images changed nothing.

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum ImageError {
    #[error("the cluster has no image {0}; `muster image ls --cluster` lists them")]
    NoImage(String),

    #[error("the cluster keeps at most {0} images; remove some with `muster image rm --cluster`")]
    TooMany(usize),
}
