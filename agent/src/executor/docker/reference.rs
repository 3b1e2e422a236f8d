//! Docker Engine's conventions for image names: the default registry, namespace and tag.

use muster_types::parse;

/// Docker Hub and its namespace of official images. Short names omit both.
const DEFAULT_REGISTRIES: [&str; 2] = ["docker.io/", "index.docker.io/"];
const DEFAULT_NAMESPACE: &str = "library/";
const DEFAULT_TAG: &str = "latest";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ImageReference<'a> {
    pub(super) name: &'a str,
    pub(super) tag: Option<&'a str>,
    pub(super) digest: Option<&'a str>,
}

impl<'a> ImageReference<'a> {
    pub(super) fn parse(image: &'a str) -> Self {
        let (name, tag, digest) = parse::image::split(image);
        Self { name, tag, digest }
    }

    /// Returns the reference to request from the engine. It always has a tag or a digest, because
    /// the engine would pull all tags of a plain name.
    pub(super) fn tagged(&self) -> String {
        match self.digest {
            Some(digest) => self.at(digest),
            None => format!("{}:{}", self.name, self.tag_or_default()),
        }
    }

    pub(super) fn tag_or_default(&self) -> &'a str {
        self.tag.unwrap_or(DEFAULT_TAG)
    }

    pub(super) fn at(&self, digest: &str) -> String {
        format!("{}@{digest}", self.name)
    }

    /// Returns the name without its registry.
    pub(super) fn path(&self) -> &'a str {
        match self.name.split_once('/') {
            Some((host, path)) if host.contains(['.', ':']) || host == "localhost" => path,
            Some(_) | None => self.name,
        }
    }

    /// Returns true if the name includes a registry other than Docker Hub. An image with such a
    /// name belongs to the owner of that registry. In contrast, a short name may stand for a local
    /// image and for an unrelated image on Docker Hub.
    pub(super) fn names_registry(&self) -> bool {
        let name = self.familiar();
        name != ImageReference { name, ..*self }.path()
    }

    /// Returns the name as the engine shows it in `RepoDigests`.
    fn familiar(&self) -> &'a str {
        let name = DEFAULT_REGISTRIES
            .iter()
            .find_map(|host| self.name.strip_prefix(host))
            .unwrap_or(self.name);
        name.strip_prefix(DEFAULT_NAMESPACE).unwrap_or(name)
    }

    /// Returns the digest that the engine lists under this name. An image may also have digests
    /// under other names.
    pub(super) fn digest_among<'b>(&self, repo_digests: &'b [String]) -> Option<&'b str> {
        repo_digests.iter().find_map(|known| {
            let (name, digest) = known.split_once('@')?;
            self.is_of(name).then_some(digest)
        })
    }

    /// Returns true if this image belongs to the repository `name`.
    pub(super) fn is_of(&self, name: &str) -> bool {
        ImageReference {
            name,
            tag: None,
            digest: None,
        }
        .familiar()
            == self.familiar()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_has_no_registry() {
        for (name, path) in [
            ("web", "web"),
            ("a/web", "a/web"),
            ("host:5000/a/web", "a/web"),
            ("localhost/web", "web"),
        ] {
            assert_eq!(ImageReference::parse(name).path(), path);
        }
    }

    #[test]
    fn dockers_own_registry_is_everybodys() {
        let names_registry = |image| ImageReference::parse(image).names_registry();
        assert!(
            ["h:5000/web", "ghcr.io/a/web:1", "localhost/web"]
                .into_iter()
                .all(names_registry)
        );
        assert!(
            !["web", "a/web:1", "docker.io/a/web", "docker.io/library/web"]
                .into_iter()
                .any(names_registry)
        );
    }

    #[test]
    fn splits_name_tag_and_digest() {
        let parts = |image| {
            let ImageReference { name, tag, digest } = ImageReference::parse(image);
            (name, tag, digest)
        };
        assert_eq!(parts("web"), ("web", None, None));
        assert_eq!(parts("web:1.0"), ("web", Some("1.0"), None));
        assert_eq!(
            parts("10.0.0.1:5000/a/web"),
            ("10.0.0.1:5000/a/web", None, None)
        );
        assert_eq!(parts("host:5000/web:2"), ("host:5000/web", Some("2"), None));
        assert_eq!(
            parts("web:1@sha256:ab"),
            ("web", Some("1"), Some("sha256:ab"))
        );
    }

    #[test]
    fn requests_one_tag() {
        assert_eq!(ImageReference::parse("web").tagged(), "web:latest");
        assert_eq!(
            ImageReference::parse("web:1@sha256:ab").tagged(),
            "web@sha256:ab"
        );
    }

    #[test]
    fn finds_the_digest_of_its_own_name_only() {
        let known = [
            "other@sha256:aa".to_owned(),
            "nginx@sha256:bb".to_owned(),
            "h:5000/web@sha256:cc".to_owned(),
        ];
        let digest = |image| ImageReference::parse(image).digest_among(&known);
        assert_eq!(digest("docker.io/library/nginx:1"), Some("sha256:bb"));
        assert_eq!(digest("h:5000/web"), Some("sha256:cc"));
        assert_eq!(digest("web"), None);
    }
}
