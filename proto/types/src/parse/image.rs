//! Parses names of images in the grammar of Docker's references: `registry:5000/team/app:1.0@sha256:…`.
//!
//! A parsed reference keeps its parts as the user wrote them: parsing adds no default registry or tag. A whole image id
//! is rejected, because it may exist on one host only.

use std::fmt;

use super::ParseError;

const ACCEPTED: &str = "write it like app:1.0 or registry.example:5000/team/app:1.0";

/// Docker's limits.
const NAME_BYTES_MAX: usize = 255;
const TAG_BYTES_MAX: usize = 128;
/// Minimum number of hexadecimal digits in a digest.
const DIGEST_HEX_MIN: usize = 32;

/// Parts of an image's name, as the user wrote them.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ImageReference {
    /// Includes the registry, if one was given.
    pub name: String,
    pub tag: Option<String>,
    /// `sha256:…`
    pub digest: Option<String>,
}

impl ImageReference {
    /// Returns whether the reference leaves the version open. It may mean another image tomorrow,
    /// and does not say which one it means today.
    #[must_use]
    pub fn is_unpinned(&self) -> bool {
        self.digest.is_none() && self.tag.as_deref().is_none_or(|tag| tag == "latest")
    }
}

impl fmt::Display for ImageReference {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.name)?;
        if let Some(tag) = &self.tag {
            write!(out, ":{tag}")?;
        }
        if let Some(digest) = &self.digest {
            write!(out, "@{digest}")?;
        }
        Ok(())
    }
}

/// Splits a reference into name, tag and digest without validating them, so it also accepts image ids.
#[must_use]
pub fn split(text: &str) -> (&str, Option<&str>, Option<&str>) {
    let (rest, digest) = match text.split_once('@') {
        Some((rest, digest)) => (rest, Some(digest)),
        None => (text, None),
    };
    // A colon before the last slash belongs to the registry's port.
    match rest
        .rsplit_once('/')
        .map_or(rest, |(_, last)| last)
        .split_once(':')
    {
        Some((_, tag)) => (&rest[..rest.len() - tag.len() - 1], Some(tag), digest),
        None => (rest, None, digest),
    }
}

/// Parses `NAME[:TAG][@DIGEST]`.
pub fn image(text: &str) -> Result<ImageReference, ParseError> {
    let reject = |wrong: &str| ParseError::new("image", text, wrong, ACCEPTED);
    if let Some(scheme) = super::scheme(text) {
        let wrong = format!("it starts with {scheme}://");
        return Err(ParseError::new(
            "image",
            text,
            wrong,
            format!("leave out {scheme}://"),
        ));
    }
    let (name, tag, digest) = split(text);
    if name.is_empty() {
        return Err(reject("it has no name"));
    }
    if name.len() > NAME_BYTES_MAX {
        return Err(reject("its name is longer than 255 characters"));
    }
    if name.len() == 64
        && name
            .bytes()
            .all(|b| b.is_ascii_digit() || (b'a'..=b'f').contains(&b))
    {
        return Err(reject(
            "it is an image id, which may exist on one host only",
        ));
    }
    if let Err(wrong) = check_name(name) {
        return Err(reject(wrong));
    }
    if tag.is_some_and(str::is_empty) {
        return Err(reject("there is no tag after its colon"));
    }
    if tag.is_some_and(|tag| !is_tag(tag)) {
        return Err(reject(
            "the tag may have letters, digits, _ . and - (128 at most)",
        ));
    }
    if digest.is_some_and(|digest| !is_digest(digest)) {
        return Err(reject(
            "its digest does not look like sha256: and 64 hexadecimal digits",
        ));
    }
    Ok(ImageReference {
        name: name.to_owned(),
        tag: tag.map(str::to_owned),
        digest: digest.map(str::to_owned),
    })
}

fn check_name(name: &str) -> Result<(), &'static str> {
    let path = match name.split_once('/') {
        Some((domain, path)) if is_meant_as_domain(domain) => {
            if !is_domain(domain) {
                return Err("its registry is neither a host name nor an address");
            }
            path
        }
        Some(_) | None => name,
    };
    if path.split('/').all(is_component) {
        Ok(())
    } else if path.bytes().any(|b| b.is_ascii_uppercase()) {
        Err("its name has capital letters")
    } else {
        Err("its name is not made of lower-case letters and digits, joined by one of . _ - /")
    }
}

/// Returns whether the part before the first slash looks like a host. It is then the registry.
pub(crate) fn is_meant_as_domain(domain: &str) -> bool {
    domain == "localhost"
        || domain.contains(['.', ':'])
        || domain.bytes().any(|b| b.is_ascii_uppercase())
}

pub(super) fn is_domain(domain: &str) -> bool {
    let (host, after) = match domain
        .strip_prefix('[')
        .and_then(|rest| rest.split_once(']'))
    {
        Some((host, after)) if host.parse::<std::net::Ipv6Addr>().is_ok() => ("v6", after),
        Some(_) => return false,
        None => domain.split_at(domain.find(':').unwrap_or(domain.len())),
    };
    let port_is_fine = match after.strip_prefix(':') {
        Some(port) => super::port::digits(port).is_some(),
        None => after.is_empty(),
    };
    super::is_dns_name(host) && port_is_fine
}

/// Returns whether the component consists of lower-case letters and digits. One dot, one or two
/// underscores, or any number of hyphens may join runs of them.
fn is_component(component: &str) -> bool {
    let is_word = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
    let mut rest = component;
    loop {
        let after = rest.trim_start_matches(is_word);
        if after.len() == rest.len() {
            return false;
        }
        if after.is_empty() {
            return true;
        }
        rest = after.trim_start_matches(['.', '_', '-']);
        let joint = &after[..after.len() - rest.len()];
        if !matches!(joint, "." | "_" | "__")
            && (joint.is_empty() || joint.bytes().any(|b| b != b'-'))
        {
            return false;
        }
    }
}

fn is_tag(tag: &str) -> bool {
    let is_word = |b: u8| b.is_ascii_alphanumeric() || b == b'_';
    tag.len() <= TAG_BYTES_MAX
        && tag.bytes().next().is_some_and(is_word)
        && tag.bytes().all(|b| is_word(b) || matches!(b, b'.' | b'-'))
}

/// Returns whether the digest is `sha256:` with 64 hexadecimal digits, or another algorithm with at
/// least 32.
#[must_use]
pub fn is_digest(digest: &str) -> bool {
    let Some((algorithm, hex)) = digest.split_once(':') else {
        return false;
    };
    let algorithm_is_fine = algorithm.split(['-', '_', '+', '.']).all(|part| {
        part.starts_with(|c: char| c.is_ascii_alphabetic())
            && part.bytes().all(|b| b.is_ascii_alphanumeric())
    });
    let length_is_fine = if algorithm == "sha256" {
        hex.len() == 64
    } else {
        hex.len() >= DIGEST_HEX_MIN
    };
    algorithm_is_fine && length_is_fine && hex.bytes().all(|b| b.is_ascii_hexdigit())
}

#[cfg(test)]
mod tests {
    use super::{super::check, *};

    const DIGEST: &str = "sha256:e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";

    #[test]
    fn accepted() {
        for (text, name, tag) in [
            ("app", "app", None),
            ("app:1.0", "app", Some("1.0")),
            ("team/app:v1_2-rc.3", "team/app", Some("v1_2-rc.3")),
            ("registry:5000/app", "registry:5000/app", None),
            (
                "registry.example:5000/team/app:1",
                "registry.example:5000/team/app",
                Some("1"),
            ),
            ("localhost/app", "localhost/app", None),
            ("REGISTRY/app", "REGISTRY/app", None),
            ("[fd00::1]:5000/app:1", "[fd00::1]:5000/app", Some("1")),
            ("a__b/c--d/e.f", "a__b/c--d/e.f", None),
        ] {
            let read = image(text).expect(text);
            assert_eq!(
                (
                    read.name.as_str(),
                    read.tag.as_deref(),
                    read.digest.as_deref()
                ),
                (name, tag, None),
                "{text}"
            );
            assert_eq!(read.to_string(), text);
            let with_digest = image(&format!("{text}@{DIGEST}")).expect(text);
            assert_eq!(with_digest.digest.as_deref(), Some(DIGEST));
        }
    }

    #[test]
    fn rejected() {
        check::rejected(
            image,
            &[
                "", ":1", "App", "app:", "app:1:2", "app/", "/app", "a//b", "app:-1", "app:a b",
                "a..b", "a___b", "-a", "a-",
            ],
        );
        check::rejected(
            image,
            &[
                "app@",
                "app@sha256:1",
                "app@sha256",
                "@sha256:1",
                "http://host/app",
                "a_b.c:1/app",
                "host:x/app",
                "app\n",
            ],
        );
        let long = "a".repeat(256);
        check::rejected(
            image,
            &[&DIGEST[7..], &long, &format!("app:{}", &long[..129])],
        );
        check::says(
            image,
            "myApp:1.0",
            r#"invalid image "myApp:1.0": its name has capital letters; write it like app:1.0 or registry.example:5000/team/app:1.0"#,
        );
    }

    #[test]
    fn slips_of_the_hand_are_named() {
        check::rejected(image, &["app:1.0 ", "“app:1”", "–-replicas"]);
        for (text, wrong) in [
            ("app:", "there is no tag after its colon"),
            (
                "app::1",
                "the tag may have letters, digits, _ . and - (128 at most)",
            ),
        ] {
            check::says(
                image,
                text,
                &format!("invalid image {text:?}: {wrong}; {ACCEPTED}"),
            );
        }
        check::says(
            image,
            "https://docker.io/library/app:1",
            r#"invalid image "https://docker.io/library/app:1": it starts with https://; leave out https://"#,
        );
    }

    #[test]
    fn unpinned() {
        let unpinned = |text: &str| image(text).map(|image| image.is_unpinned());
        assert_eq!(unpinned("app"), Ok(true));
        assert_eq!(unpinned("app:latest"), Ok(true));
        assert_eq!(unpinned("app:1"), Ok(false));
        assert_eq!(unpinned(&format!("app@{DIGEST}")), Ok(false));
    }
}
