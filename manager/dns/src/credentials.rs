//! Reads the secret of a zone.

use base64::{Engine, prelude::BASE64_STANDARD};
use dns_update_lite::TsigAlgorithm;
use muster_types::parse;

pub(crate) const TOKEN: &str = "an API token alone on one line";
pub(crate) const TSIG_KEY: &str =
    "one TSIG key with SHA-2, as hmac-sha256:NAME:BASE64 or in the form of BIND or Knot";

pub(crate) fn token(content: &[u8]) -> Option<String> {
    let text = parse::decode(content).ok()?;
    let token = text.trim();
    let is_bare = token
        .trim_end_matches('=')
        .bytes()
        .all(|byte| byte.is_ascii_graphic() && !b"=\"'".contains(&byte));
    (is_bare && !token.is_empty()).then(|| token.to_owned())
}

/// Returns the name, the key and its algorithm.
pub(crate) fn tsig_key(content: &[u8]) -> Option<(String, Vec<u8>, TsigAlgorithm)> {
    let text = parse::decode(content).ok()?;
    let lines = text
        .lines()
        .map(str::trim)
        .filter(|line| !line.starts_with('#') && !line.starts_with("// "));
    let words = lines.flat_map(|line| line.split([' ', '\t', ':', ';', '"', '{', '}']));
    let words: Vec<_> = words.filter(|word| !word.is_empty()).collect();
    let (algorithm, name, key) = match words[..] {
        [algorithm, name, key] => (algorithm, name, key),
        ["key", "-", "id", name, ref fields @ ..] | ["key", name, ref fields @ ..] => {
            match *fields {
                ["algorithm", algorithm, "secret", key]
                | ["secret", key, "algorithm", algorithm] => (algorithm, name, key),
                _ => return None,
            }
        }
        _ => return None,
    };
    let algorithm = match algorithm.to_ascii_lowercase().trim_end_matches('.') {
        "hmac-sha256" => TsigAlgorithm::HmacSha256,
        "hmac-sha384" => TsigAlgorithm::HmacSha384,
        "hmac-sha512" => TsigAlgorithm::HmacSha512,
        _ => return None,
    };
    Some((
        name.to_ascii_lowercase(),
        BASE64_STANDARD.decode(key).ok()?,
        algorithm,
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEYS: [&str; 4] = [
        "hmac-sha256:ops:a2V5",
        "\u{feff}HMAC-SHA512:Ops:a2V5\r\n",
        "key \"ops\" {\n\talgorithm hmac-sha256;\n\tsecret \"a2V5\";\n};\n",
        "# hmac-sha256:ops:a2V5\nkey:\n  - id: ops\n    algorithm: hmac-sha256\n    secret: a2V5\n",
    ];

    #[test]
    fn credentials_are_read_as_tools_write_them() {
        for text in KEYS {
            let (name, key, _) = tsig_key(text.as_bytes()).expect(text);
            assert_eq!((&*name, &*key), ("ops", &b"key"[..]));
        }
        for text in [
            "",
            "a2V5",
            "hmac-md5:ops:a2V5",
            "hmac-sha256:ops:!",
            &KEYS[2].repeat(2),
        ] {
            assert!(tsig_key(text.as_bytes()).is_none(), "{text}");
        }
        assert_eq!(token("\u{feff}a-b_c\r\n".as_bytes()).unwrap(), "a-b_c");
        for text in ["\n", "a\nb", "TOKEN=a", "Bearer a"] {
            assert_eq!(token(text.as_bytes()), None, "{text}");
        }
    }

    #[test]
    fn fuzz_credentials() {
        muster_fuzz::bytes(&KEYS, |input| {
            tsig_key(input).is_some() | token(input).is_some()
        });
    }
}
