//! Parses the names of images into a normal form.
//!
//! Two spellings of one name are equal as a [`Name`] and are displayed alike. For example, both `web` and
//! `docker.io/library/web` are displayed as `web:latest`. The store files an image under that string, so the way in
//! which a name is displayed is a stored format.

use std::fmt;

use muster_types::{
    parse::{self, ParseError},
    registry::Registry,
};

const DEFAULT_TAG: &str = "latest";
/// Names of Docker Hub. Short names omit them.
const HUB_HOSTS: [&str; 2] = ["docker.io", "index.docker.io"];
/// Namespace of Docker Hub's official images. Short names omit it.
const HUB_NAMESPACE: &str = "library/";

/// The repository of an image, and one version in it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Name {
    pub(crate) registry: Registry,
    /// Path in the registry, such as `library/web`.
    pub(crate) path: String,
    pub(crate) version: Version,
    /// The name began with `http://`, for a registry without TLS.
    pub(crate) is_plain_http: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Version {
    Tag(String),
    Digest(String),
}

impl Name {
    /// Parses `name[:tag]` or `name@digest`. A digest takes precedence over a tag.
    pub(crate) fn parse(text: &str) -> Result<Self, ParseError> {
        let after_http_scheme = text.strip_prefix("http://");
        let parsed = parse::image(after_http_scheme.unwrap_or(text))?;
        let registry = Registry::of_image(&parsed.name);
        let is_registry_host = |host: &str| {
            let host = host.to_ascii_lowercase();
            host == registry.as_str() || HUB_HOSTS.contains(&host.as_str())
        };
        let path = match parsed.name.split_once('/') {
            Some((host, path)) if is_registry_host(host) => path,
            Some(_) | None => &parsed.name,
        };
        let path = if registry == Registry::docker_hub() && !path.contains('/') {
            format!("{HUB_NAMESPACE}{path}")
        } else {
            path.to_owned()
        };
        let version = match (parsed.digest, parsed.tag) {
            (Some(digest), _) => Version::Digest(digest),
            (None, Some(tag)) => Version::Tag(tag),
            (None, None) => Version::Tag(DEFAULT_TAG.to_owned()),
        };
        Ok(Self {
            registry,
            path,
            version,
            is_plain_http: after_http_scheme.is_some(),
        })
    }

    /// Returns the name of the image with this digest in the same repository.
    pub(crate) fn with_digest(&self, digest: &str) -> Self {
        Self {
            version: Version::Digest(digest.to_owned()),
            ..self.clone()
        }
    }
}

/// Writes the shortest name of the image.
impl fmt::Display for Name {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let is_hub = self.registry == Registry::docker_hub();
        match self.path.strip_prefix(HUB_NAMESPACE) {
            Some(short) if is_hub && !short.contains('/') => out.write_str(short)?,
            // The first part of a name without a host must not look like one.
            Some(_) | None if is_hub && !begins_like_host(&self.path) => {
                out.write_str(&self.path)?;
            }
            Some(_) | None => write!(out, "{}/{}", self.registry, self.path)?,
        }
        match &self.version {
            Version::Tag(tag) => write!(out, ":{tag}"),
            Version::Digest(digest) => write!(out, "@{digest}"),
        }
    }
}

fn begins_like_host(path: &str) -> bool {
    let first = path.split('/').next().unwrap_or_default();
    first == "localhost" || first.contains('.')
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn names_of_one_image_are_equal() {
        let digest = format!("sha256:{}", "a".repeat(64));
        let at = |name: &str| format!("{name}@{digest}");
        for (text, short) in [
            ("web", "web:latest"),
            ("docker.io/library/web", "web:latest"),
            ("index.docker.io/library/web:1", "web:1"),
            ("docker.io/team/web:1", "team/web:1"),
            ("Host.example:5000/web:1", "host.example:5000/web:1"),
            ("localhost/library/web:1", "localhost/library/web:1"),
            ("http://host.example/web:1", "host.example/web:1"),
            (&at("web:1"), &at("web")),
        ] {
            assert_eq!(Name::parse(text).expect(text).to_string(), short);
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(500))]
        #[test]
        fn short_names_parse_to_the_same_image(
            text in "((docker\\.io|localhost|a\\.b:5000|library|x)/){0,3}[a-z]{1,3}(:[a-z0-9]{1,3})?",
        ) {
            if let Ok(name) = Name::parse(&text) {
                prop_assert_eq!(Name::parse(&name.to_string()), Ok(name));
            }
        }

        #[test]
        fn any_text_is_a_name_or_an_error(text in ".{0,80}") {
            let _ = Name::parse(&text);
        }
    }
}
