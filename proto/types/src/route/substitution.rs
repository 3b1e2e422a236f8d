//! A regular expression with its replacement, as in Traefik's `redirectRegex` and `replacePathRegex`.

use regex_lite::{Regex, RegexBuilder};
use serde::{Deserialize, Serialize};

/// The time of a search is at most the product of the first two.
pub const INPUT_BYTES_MAX: usize = 8 << 10;
const COMPILED_BYTES_MAX: usize = 16 << 10;
const SOURCE_BYTES_MAX: usize = 512;

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(try_from = "(String, String)", into = "(String, String)")]
pub struct Substitution {
    pattern: std::sync::Arc<Regex>,
    replacement: String,
}

impl Substitution {
    /// Returns the path in the replacement, up to its first group.
    #[must_use]
    pub fn fixed_path(&self) -> Option<&str> {
        let rest = self.replacement.split("://").last()?;
        rest[rest.find('/')?..].split(['$', '?', '#']).next()
    }

    /// Replaces the first match. Returns `None` if that changes nothing, or if the input is too long.
    #[must_use]
    pub fn apply(&self, input: &str) -> Option<String> {
        let output = (input.len() <= INPUT_BYTES_MAX)
            .then(|| self.pattern.replace(input, &self.replacement))?;
        (output != input).then(|| output.into_owned())
    }
}

impl TryFrom<(String, String)> for Substitution {
    type Error = &'static str;

    fn try_from((pattern, replacement): (String, String)) -> Result<Self, Self::Error> {
        if pattern.is_empty() || pattern.len().max(replacement.len()) > SOURCE_BYTES_MAX {
            return Err("its regex is missing, or it or its replacement has more than 512 bytes");
        }
        if !replacement.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err("its replacement has a character that a URL has to encode");
        }
        let pattern = RegexBuilder::new(&pattern)
            .size_limit(COMPILED_BYTES_MAX)
            .build();
        Ok(Self {
            pattern: pattern
                .map_err(|_| "its regex is invalid or too complex")?
                .into(),
            replacement,
        })
    }
}

impl From<Substitution> for (String, String) {
    fn from(substitution: Substitution) -> Self {
        (
            substitution.pattern.as_str().to_owned(),
            substitution.replacement,
        )
    }
}

impl PartialEq for Substitution {
    fn eq(&self, other: &Self) -> bool {
        (self.pattern.as_str(), &self.replacement) == (other.pattern.as_str(), &other.replacement)
    }
}

impl Eq for Substitution {}
