//! Parses manifests and indexes, and chooses the image for this host's platform.
//!
//! A manifest lists the configuration and the layers of one image. An index lists manifests, or further indexes, for
//! several platforms. Pulls and loads both use this module. The two kinds of documents are told apart by their
//! fields, because a document need not state its media type.

use std::cmp::Reverse;

use serde::Deserialize;

use crate::{config::or_default, error::ContentError};

/// This host's platform, with the names that Go and images use.
const OS: &str = "linux";
const ARCHITECTURE: &str = match std::env::consts::ARCH.as_bytes() {
    b"x86_64" => "amd64",
    b"aarch64" => "arm64",
    b"x86" => "386",
    b"powerpc64" => "ppc64le",
    b"loongarch64" => "loong64",
    _ => std::env::consts::ARCH,
};

/// Maximum number of an index's platforms that an error names.
const PLATFORMS_SHOWN_MAX: usize = 20;

/// What a tag or digest in a registry refers to.
#[derive(Debug)]
pub(crate) enum Document {
    Image(Manifest),
    Index(Index),
}

#[derive(Debug, Deserialize)]
pub(crate) struct Manifest {
    pub(crate) config: Descriptor,
    /// The layers, base layer first.
    #[serde(deserialize_with = "or_default")]
    pub(crate) layers: Vec<Descriptor>,
}

#[derive(Debug, Deserialize)]
pub(crate) struct Descriptor {
    pub(crate) digest: String,
    pub(crate) size: u64,
}

#[derive(Debug, Deserialize)]
pub(crate) struct Index {
    #[serde(deserialize_with = "or_default")]
    pub(crate) manifests: Vec<IndexEntry>,
}

#[derive(Debug, Deserialize)]
pub(crate) struct IndexEntry {
    pub(crate) digest: String,
    #[serde(default)]
    pub(crate) platform: Option<Platform>,
    #[serde(default, deserialize_with = "or_default")]
    pub(crate) annotations: std::collections::BTreeMap<String, String>,
}

/// Platform of an image, with Go's names. Missing parts are empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct Platform {
    /// Such as `amd64`.
    pub architecture: String,
    pub os: String,
    /// Generation of the CPU, such as `v8`.
    pub variant: String,
}

impl Document {
    pub(crate) fn parse(bytes: &[u8]) -> Result<Self, ContentError> {
        #[derive(Deserialize)]
        struct DocumentKind {
            manifests: Option<serde::de::IgnoredAny>,
        }
        let damaged = |error: serde_json::Error| {
            ContentError::Damaged(format!("its manifest cannot be read: {error}"))
        };
        let kind: DocumentKind = serde_json::from_slice(bytes).map_err(damaged)?;
        let document = match kind.manifests {
            Some(_) => serde_json::from_slice(bytes).map(Document::Index),
            None => serde_json::from_slice(bytes).map(Document::Image),
        };
        document.map_err(damaged)
    }
}

impl Index {
    /// Maximum number of documents that are read on the way from a name to its image.
    pub(crate) const DOCUMENTS_MAX: usize = 16;

    /// Returns the entries that may run on this host, the best one first.
    pub(crate) fn candidates(&self) -> Vec<&IndexEntry> {
        let cpu_level = host_cpu_level();
        let mut entries: Vec<&IndexEntry> = self
            .manifests
            .iter()
            .filter(|entry| entry.rank(cpu_level).is_some())
            .collect();
        entries.sort_by_key(|entry| Reverse(entry.rank(cpu_level)));
        entries
    }

    /// Returns the best entry for this host. If there is none, returns a Linux image for another architecture.
    pub(crate) fn nearest_to_host(&self) -> Result<&IndexEntry, ContentError> {
        self.best_for_host().or_else(|error| {
            self.manifests
                .iter()
                .find(|entry| entry.has_host_os())
                .ok_or(error)
        })
    }

    /// Returns the best entry for this host. The error names the platforms that the index has instead.
    pub(crate) fn best_for_host(&self) -> Result<&IndexEntry, ContentError> {
        match self.candidates().first() {
            Some(entry) => Ok(entry),
            None => Err(platform_mismatch(self.describe_platforms())),
        }
    }

    fn describe_platforms(&self) -> String {
        let names: Vec<String> = self
            .manifests
            .iter()
            .filter_map(|entry| entry.platform.as_ref())
            // Builders list attestations under the platform `unknown/unknown`.
            .filter(|platform| platform.os != "unknown")
            .take(PLATFORMS_SHOWN_MAX)
            .map(platform_name)
            .collect();
        if names.is_empty() {
            "no platform".to_owned()
        } else {
            names.join(", ")
        }
    }
}

/// Returns a name such as `linux/arm64/v8` or `linux/amd64`.
fn platform_name(platform: &Platform) -> String {
    let Platform {
        architecture,
        os,
        variant,
    } = platform;
    let name = format!("{os}/{architecture}/{variant}");
    name.trim_end_matches('/').to_owned()
}

impl IndexEntry {
    fn has_host_os(&self) -> bool {
        self.platform
            .as_ref()
            .is_some_and(|platform| platform.os == OS)
    }

    /// Returns how well the image fits this host, or `None` if it cannot run here. A higher rank is better.
    ///
    /// An entry that names no architecture ranks lowest. An x86-64 image ranks higher the more of the CPU's features
    /// it uses, up to the microarchitecture level `cpu_level`.
    fn rank(&self, cpu_level: u32) -> Option<u32> {
        let Some(platform) = &self.platform else {
            return Some(0);
        };
        if !fits_host(&platform.os, &platform.architecture) {
            return None;
        }
        let variant = platform.variant.trim_start_matches('v');
        match (platform.architecture.as_str(), variant) {
            ("", _) => Some(0),
            ("amd64", "") | ("arm64", "" | "8" | "8.0") => Some(2),
            ("amd64", _) => {
                let required_level: u32 = variant.parse().ok()?;
                (required_level <= cpu_level).then(|| required_level + 1)
            }
            _ => Some(1),
        }
    }
}

/// Returns the microarchitecture level of this host's CPU, from 1 to 4. It is 1 unless the CPU is an x86-64.
fn host_cpu_level() -> u32 {
    #[cfg(target_arch = "x86_64")]
    {
        macro_rules! has {
            ($($feature:tt),*) => { $(std::arch::is_x86_feature_detected!($feature))&&* };
        }
        // The features that the levels 2, 3 and 4 add.
        let levels = [
            has!("cmpxchg16b", "popcnt", "sse3", "ssse3", "sse4.1", "sse4.2"),
            has!(
                "avx", "avx2", "bmi1", "bmi2", "f16c", "fma", "lzcnt", "movbe"
            ),
            has!("avx512f", "avx512bw", "avx512cd", "avx512dq", "avx512vl"),
        ];
        levels
            .into_iter()
            .take_while(|is_supported| *is_supported)
            .fold(1, |level, _| level + 1)
    }
    #[cfg(not(target_arch = "x86_64"))]
    1
}

/// Rejects the configuration of an image for another platform.
pub(crate) fn check_platform(os: &str, architecture: &str) -> Result<(), ContentError> {
    if fits_host(os, architecture) {
        Ok(())
    } else {
        Err(platform_mismatch(format!("{os}/{architecture}")))
    }
}

/// Returns whether an image of this platform runs on this host. An empty name fits every host.
fn fits_host(os: &str, architecture: &str) -> bool {
    matches!(os, "" | OS) && (architecture.is_empty() || architecture == ARCHITECTURE)
}

fn platform_mismatch(image: String) -> ContentError {
    ContentError::Platform {
        image,
        host: format!("{OS}/{ARCHITECTURE}"),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn index(platforms: &[&str]) -> Index {
        let member = |platform: &&str| {
            let (os, architecture) = platform.split_once('/').expect("a platform");
            json!({"digest": platform, "size": 1, "platform": {"os": os, "architecture": architecture}})
        };
        let members: Vec<_> = platforms.iter().map(member).collect();
        let text = json!({"schemaVersion": 2, "manifests": members}).to_string();
        match Document::parse(text.as_bytes()) {
            Ok(Document::Index(index)) => index,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn the_platform_of_this_host_is_chosen() {
        let own = format!("{OS}/{ARCHITECTURE}");
        let index = index(&["windows/amd64", "linux/mips", &own, "unknown/unknown"]);
        assert_eq!(index.best_for_host().expect("an image").digest, own);
    }

    #[test]
    fn another_platform_is_named() {
        let index = index(&["linux/mips", "unknown/unknown"]);
        let error = index
            .best_for_host()
            .expect_err("another platform")
            .to_string();
        assert!(
            error.starts_with("it is for linux/mips, and this host is linux/"),
            "{error}"
        );
        assert!(check_platform("", "").is_ok());
        assert!(check_platform("linux", "mips").is_err());
    }

    #[test]
    fn old_and_odd_documents_are_damaged() {
        for text in [
            "",
            "[]",
            "{}",
            r#"{"schemaVersion":1,"fsLayers":[]}"#,
            r#"{"manifests":{}}"#,
        ] {
            let error = Document::parse(text.as_bytes()).expect_err(text);
            assert!(matches!(error, ContentError::Damaged(_)), "{error}");
        }
    }

    #[test]
    #[cfg(target_arch = "x86_64")]
    fn the_best_variant_that_the_cpu_runs_wins() {
        let member = |variant: Option<&str>| IndexEntry {
            digest: String::new(),
            platform: variant.map(|variant| Platform {
                architecture: "amd64".to_owned(),
                os: "linux".to_owned(),
                variant: variant.to_owned(),
            }),
            annotations: Default::default(),
        };
        let ranks = [Some("v4"), None, Some(""), Some("v2"), Some("v3")]
            .map(|variant| member(variant).rank(3));
        assert_eq!(ranks[0], None);
        assert!(
            ranks.is_sorted_by(|worse, better| worse < better),
            "{ranks:?}"
        );
    }

    #[test]
    fn fuzz_manifests() {
        let blob = json!({"digest": "sha256:a", "size": 1});
        let platform = json!({"os": OS, "architecture": ARCHITECTURE, "variant": "v1"});
        let samples = [
            json!({"config": blob, "layers": [blob]}).to_string(),
            json!({"manifests": [{"digest": "sha256:a", "platform": platform}]}).to_string(),
        ];
        muster_fuzz::bytes(&samples, |input| match Document::parse(input) {
            Ok(Document::Index(index)) => index.best_for_host().is_ok(),
            Ok(Document::Image(_)) => true,
            Err(_) => false,
        });
    }
}
