//! Versions of the API, which clients put in front of the path.

use std::{fmt, str::FromStr};

use http::HeaderValue;

use crate::error::ApiError;

/// A version such as 1.41. All versions begin with 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ApiVersion(u16);

/// Version of Docker Engine whose API this is. Clients compare it with the one that they need.
pub(crate) const VERSION: &str = "29.0.0";

/// The same, with the product name.
pub(crate) const SERVER: HeaderValue = HeaderValue::from_static("Docker/29.0.0 (linux)");

impl ApiVersion {
    /// Old versions of Traefik always request this one.
    pub(crate) const OLDEST: Self = Self(24);
    pub(crate) const NEWEST: Self = Self(55);

    pub(crate) const fn new(minor: u16) -> Self {
        Self(minor)
    }

    /// Reads the first part of a path. Returns `None` if it is no version.
    pub(crate) fn of_path(part: &str) -> Option<Result<Self, ApiError>> {
        let text = part.strip_prefix('v')?;
        if text.is_empty() || !text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'.')) {
            return None;
        }
        // Docker reads a missing number as zero.
        let number = |text: &str| match text {
            "" => 0,
            digits => digits.parse().unwrap_or(u16::MAX),
        };
        let mut numbers = text.split('.').map(number);
        let major = numbers.next()?;
        let minor = Self(numbers.next().unwrap_or_default());
        Some(if (major, minor) < (1, Self::OLDEST) {
            Err(ApiError::malformed(format!(
                "client version {text} is too old. Minimum supported API version is {}, please \
                 upgrade your client to a newer version",
                Self::OLDEST
            )))
        } else if (major, minor) > (1, Self::NEWEST) {
            Err(ApiError::malformed(format!(
                "client version {text} is too new. Maximum supported API version is {}",
                Self::NEWEST
            )))
        } else {
            Ok(minor)
        })
    }
}

impl fmt::Display for ApiVersion {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "1.{}", self.0)
    }
}

impl FromStr for ApiVersion {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let minor = text.strip_prefix("1.").ok_or(())?;
        let is_plain = minor.bytes().all(|byte| byte.is_ascii_digit());
        minor.parse().ok().filter(|_| is_plain).map(Self).ok_or(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_may_begin_with_a_version() {
        let of = |part| {
            ApiVersion::of_path(part)
                .map(|version| version.map_err(|rejected| rejected.status.as_u16()))
        };
        assert_eq!(of("v1.41"), Some(Ok(ApiVersion::new(41))));
        assert_eq!(of("v1.41.0"), of("v1.41"));
        for part in ["v1.23", "v1.56", "v2.0", "v1", "v1.", "v1.99999999"] {
            assert_eq!(of(part), Some(Err(400)), "{part}");
        }
        for part in ["services", "version", "v", "v1.+41", "V1.41", ""] {
            assert_eq!(of(part), None, "{part}");
        }
    }
}
