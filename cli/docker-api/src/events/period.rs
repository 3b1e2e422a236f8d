//! The period for which a client requests events, and the stream of their lines.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures_util::stream;

use crate::{call::Call, error::ApiError};

/// Period that a client requests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Period {
    /// Time since 1970. `None` begins with the next event.
    pub(super) since: Option<Duration>,
    /// `None` goes on until the client leaves.
    pub(super) until: Option<Duration>,
}

impl Period {
    pub(super) fn of(call: &Call) -> Result<Self, ApiError> {
        let period = Self {
            since: time(call, "since")?,
            until: time(call, "until")?,
        };
        match period {
            Period {
                since: Some(since),
                until: Some(until),
            } if until < since => Err(ApiError::malformed(
                "`since` time cannot be after `until` time",
            )),
            _ => Ok(period),
        }
    }

    pub(super) fn is_over(self) -> bool {
        self.until.is_some_and(|until| until <= now())
    }
}

pub(crate) fn now() -> Duration {
    // Only a clock before 1970 has no value.
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default()
}

/// Reads seconds with up to nine decimals.
pub(crate) fn time(call: &Call, name: &str) -> Result<Option<Duration>, ApiError> {
    let text = call.value(name).unwrap_or_default();
    if text.is_empty() {
        return Ok(None);
    }
    let (seconds, fraction) = text.split_once('.').unwrap_or((text, ""));
    let is_number = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());
    let nanos = format!("{fraction:0<9}");
    let parts = seconds.parse().ok().zip(nanos.parse().ok());
    let parts = parts.filter(|_| is_number(seconds) && is_number(fraction) && nanos.len() == 9);
    match parts {
        Some((seconds, nanos)) => Ok(Some(Duration::new(seconds, nanos))),
        None => Err(ApiError::malformed(format!(
            "invalid {name} '{text}': write the seconds since 1970, with up to nine decimals"
        ))),
    }
}

/// Lines of JSON.
pub(super) type Lines = stream::BoxStream<'static, bytes::Bytes>;
