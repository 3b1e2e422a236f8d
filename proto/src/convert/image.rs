//! Converts the variants of the cluster's images to and from their messages.
//!
//! A variant is the configuration and the layers for one platform. Both conversions keep every field and validate
//! nothing.

use muster_types::{cluster_image::ImageVariant, placement::Platform};

use crate::v1;

impl From<&ImageVariant> for v1::ImageVariant {
    fn from(domain: &ImageVariant) -> Self {
        let ImageVariant {
            platform,
            config,
            layers,
        } = domain.clone();
        Self {
            os: platform.os,
            architecture: platform.architecture,
            config,
            layers,
        }
    }
}

impl From<v1::ImageVariant> for ImageVariant {
    fn from(wire: v1::ImageVariant) -> Self {
        Self {
            platform: Platform {
                os: wire.os,
                architecture: wire.architecture,
            },
            config: wire.config,
            layers: wire.layers,
        }
    }
}
