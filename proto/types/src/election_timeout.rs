//! The time without contact with a leader after which a manager may stand for election.

use std::{fmt, str::FromStr, time::Duration};

use crate::{
    parse::{self, ParseError},
    show,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ElectionTimeout(Duration);

impl ElectionTimeout {
    /// Also the minimum, because voters reject every candidate during the leader's lease.
    pub const DEFAULT: Self = Self(Duration::from_millis(500));
    /// Even tripled, as in the largest clusters, this is shorter than a command waits for a leader.
    const MAX: Self = Self(Duration::from_secs(2));

    #[must_use]
    pub const fn duration(self) -> Duration {
        self.0
    }
}

impl fmt::Display for ElectionTimeout {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&show::duration(self.0))
    }
}

impl FromStr for ElectionTimeout {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        let duration = parse::duration(text)?;
        if (Self::DEFAULT.0..=Self::MAX.0).contains(&duration) {
            return Ok(Self(duration));
        }
        Err(ParseError {
            what: "election timeout",
            text: text.to_owned(),
            wrong: "it is out of range".to_owned(),
            accepted: format!("use {} to {}", Self::DEFAULT, Self::MAX),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_timeouts_within_the_limits_are_accepted() {
        for text in ["500ms", "1s", "2s"] {
            assert_eq!(text.parse::<ElectionTimeout>().unwrap().to_string(), text);
        }
        for text in ["0", "499ms", "2001ms", "1h"] {
            let error = text.parse::<ElectionTimeout>().unwrap_err();
            assert_eq!(error.accepted, "use 500ms to 2s");
        }
    }
}
