//! Manifests, and indexes of manifests for several platforms.

use std::cmp::Reverse;

use serde::Deserialize;

use crate::{config::or_default, error::ContentError};

/// Go's names of this host's platform, which images use.
const OS: &str = "linux";
const ARCHITECTURE: &str = match std::env::consts::ARCH.as_bytes() {
    b"x86_64" => "amd64",
    b"aarch64" => "arm64",
    b"x86" => "386",
    b"powerpc64" => "ppc64le",
    b"loongarch64" => "loong64",
    _ => std::env::consts::ARCH,
};

/// A document about an image, or about several.
#[derive(Debug)]
pub(crate) enum Document {
    Image(Manifest),
    Index(Index),
}

#[derive(Debug, Deserialize)]
pub(crate) struct Manifest {
    pub(crate) config: Descriptor,
    /// Lowest first.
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
        match kind.manifests {
            Some(_) => serde_json::from_slice(bytes).map(Document::Index),
            None => serde_json::from_slice(bytes).map(Document::Image),
        }
        .map_err(damaged)
    }
}

impl Index {
    /// Maximum number of documents that are read on the way from a name to its image.
    pub(crate) const DOCUMENTS_MAX: usize = 16;

    /// Returns the members that may be for this host, the best one first.
    pub(crate) fn candidates(&self) -> Vec<&IndexEntry> {
        let mut members: Vec<&IndexEntry> = self
            .manifests
            .iter()
            .filter(|member| member.is_own())
            .collect();
        members.sort_by_key(|member| Reverse(member.rank(host_level())));
        members
    }

    /// Returns the best member for this host, or else one for another architecture.
    pub(crate) fn nearest(&self) -> Result<&IndexEntry, ContentError> {
        let has_own_os =
            |member: &&IndexEntry| member.platform.as_ref().is_some_and(|one| one.os == OS);
        self.own()
            .or_else(|error| self.manifests.iter().find(has_own_os).ok_or(error))
    }

    /// Returns the best image for this host's platform.
    pub(crate) fn own(&self) -> Result<&IndexEntry, ContentError> {
        let platforms = || {
            self.manifests
                .iter()
                .filter_map(|member| member.platform.as_ref())
        };
        self.candidates().first().copied().ok_or_else(|| {
            // Builders add documents for an unknown platform.
            let real = platforms().filter(|platform| platform.os != "unknown");
            let names: Vec<String> = real
                .take(20)
                .map(|platform| {
                    format!(
                        "{}/{}/{}",
                        platform.os, platform.architecture, platform.variant
                    )
                })
                .map(|name| name.trim_end_matches('/').to_owned())
                .collect();
            other_platform(if names.is_empty() {
                "no platform".to_owned()
            } else {
                names.join(", ")
            })
        })
    }
}

impl IndexEntry {
    /// Returns whether the image is for this host's platform, or names no platform.
    pub(crate) fn is_own(&self) -> bool {
        self.rank(host_level()).is_some()
    }

    /// Returns how well the image fits a CPU of this level. `None` if it cannot run there.
    fn rank(&self, level: u32) -> Option<u32> {
        let Some(platform) = &self.platform else {
            return Some(0);
        };
        if !is_own(&platform.os, &platform.architecture) {
            return None;
        }
        match (
            platform.architecture.as_str(),
            platform.variant.trim_start_matches('v'),
        ) {
            ("", _) => Some(0),
            ("amd64", "") | ("arm64", "" | "8" | "8.0") => Some(2),
            ("amd64", variant) => variant
                .parse::<u32>()
                .ok()
                .filter(|needed| *needed <= level)
                .map(|needed| needed + 1),
            _ => Some(1),
        }
    }
}

/// Returns the microarchitecture level of an x86-64 CPU, 1 to 4.
fn host_level() -> u32 {
    #[cfg(target_arch = "x86_64")]
    {
        macro_rules! has {
            ($($feature:tt),*) => { $(std::arch::is_x86_feature_detected!($feature))&&* };
        }
        let levels = [
            has!("cmpxchg16b", "popcnt", "sse3", "ssse3", "sse4.1", "sse4.2"),
            has!(
                "avx", "avx2", "bmi1", "bmi2", "f16c", "fma", "lzcnt", "movbe"
            ),
            has!("avx512f", "avx512bw", "avx512cd", "avx512dq", "avx512vl"),
        ];
        levels
            .into_iter()
            .take_while(|has| *has)
            .fold(1, |level, _| level + 1)
    }
    #[cfg(not(target_arch = "x86_64"))]
    1
}

/// Rejects the configuration of an image for another platform.
pub(crate) fn check_platform(os: &str, architecture: &str) -> Result<(), ContentError> {
    if is_own(os, architecture) {
        Ok(())
    } else {
        Err(other_platform(format!("{os}/{architecture}")))
    }
}

/// Empty names fit every platform.
fn is_own(os: &str, architecture: &str) -> bool {
    matches!(os, "" | OS) && (architecture.is_empty() || architecture == ARCHITECTURE)
}

fn other_platform(image: String) -> ContentError {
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
        assert_eq!(index.own().expect("an image").digest, own);
    }

    #[test]
    fn another_platform_is_named() {
        let index = index(&["linux/mips", "unknown/unknown"]);
        let error = index.own().expect_err("another platform").to_string();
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
            Ok(Document::Index(index)) => index.own().is_ok(),
            Ok(Document::Image(_)) => true,
            Err(_) => false,
        });
    }
}
