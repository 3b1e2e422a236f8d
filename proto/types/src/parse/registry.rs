//! Addresses of registries, as users type them and as Docker's configuration has them.

use super::{ParseError, image::is_domain};
use crate::registry::Registry;

const ACCEPTED: &str = "write it like registry.example:5000, or leave it out for Docker Hub";

/// Parses `[http[s]://]HOST[:PORT][/PATH]`. Like docker, it ignores the scheme and the path: credentials
/// apply to the whole registry.
pub fn registry(text: &str) -> Result<Registry, ParseError> {
    let reject = |wrong: &str| ParseError::new("registry", text, wrong, ACCEPTED);
    let address = match super::scheme(text) {
        Some("http" | "https") => text.split_once("://").map_or(text, |(_, rest)| rest),
        Some(_) => return Err(reject("its scheme is neither http nor https")),
        None => text,
    };
    let host = address.split('/').next().unwrap_or_default();
    if host.is_empty() {
        return Err(reject("it has no host name"));
    }
    if !is_domain(host) {
        return Err(reject("it is neither a host name nor an address"));
    }
    Ok(Registry::new(host))
}

#[cfg(test)]
mod tests {
    use super::{super::check, *};

    #[test]
    fn accepted() {
        for (text, address) in [
            ("ghcr.io", "ghcr.io"),
            ("ghcr.io/team", "ghcr.io"),
            ("https://Registry.example:5000/v2/", "registry.example:5000"),
            ("[::1]:5000", "[::1]:5000"),
            ("localhost", "localhost"),
            ("docker.io", "docker.io"),
            ("index.docker.io", "docker.io"),
            ("https://index.docker.io/v1/", "docker.io"),
        ] {
            assert_eq!(
                registry(text).map(|read| read.to_string()),
                Ok(address.to_owned())
            );
        }
    }

    #[test]
    fn rejected() {
        check::rejected(
            registry,
            &["", "https://", "ftp://host", "a b", "host:x", "user@host"],
        );
        check::says(
            registry,
            "host:port",
            r#"invalid registry "host:port": it is neither a host name nor an address; write it like registry.example:5000, or leave it out for Docker Hub"#,
        );
    }
}
