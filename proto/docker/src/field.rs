//! Converts single fields of a spec, and defines the errors about them.

use std::{fmt::Display, time::Duration};

/// The reason why a spec in Docker's form is rejected, with the message for the client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SpecError {
    /// A value is invalid.
    Malformed(String),
    /// Docker accepts the setting, but Muster does not have it.
    Unsupported(String),
}

/// A part of the present spec, with its shown form.
pub(crate) type Compared<'a, S, T> = Option<(&'a S, &'a T)>;

/// Returns the present value if the client wrote what it was shown, and converts the written one otherwise.
pub(crate) fn kept_or<S: PartialEq, T: Clone>(
    now: Compared<'_, S, T>,
    written: &S,
    convert: impl FnOnce(&S) -> Result<T, SpecError>,
) -> Result<T, SpecError> {
    match now {
        Some((shown, kept)) if shown == written => Ok(kept.clone()),
        _ => convert(written),
    }
}

pub(crate) fn malformed(error: impl Display) -> SpecError {
    SpecError::Malformed(error.to_string())
}

/// Rejects a setting that would be lost, or whose loss would change what the service does.
pub(crate) fn unsupported(what: &str, instead: &str) -> SpecError {
    SpecError::Unsupported(format!("Muster has no {what}; {instead}"))
}

/// Returns a duration in nanoseconds.
#[must_use]
pub fn nanos(duration: Duration) -> i64 {
    i64::try_from(duration.as_nanos()).unwrap_or(i64::MAX)
}

/// Reads a duration in nanoseconds. `None` for a negative one. Specs are stored in milliseconds, so the rest
/// is dropped.
#[must_use]
pub fn duration(nanos: i64) -> Option<Duration> {
    u64::try_from(nanos)
        .ok()
        .map(|nanos| Duration::from_millis(nanos / 1_000_000))
}

pub(crate) fn time(name: &str, nanos: i64) -> Result<Duration, SpecError> {
    duration(nanos).ok_or_else(|| malformed(format!("{name} must not be negative")))
}

/// Converts an amount. The largest that a spec can have fits.
pub(crate) fn signed(amount: u64) -> i64 {
    i64::try_from(amount).unwrap_or(i64::MAX)
}

pub(crate) fn amount(name: &str, amount: i64) -> Result<u64, SpecError> {
    u64::try_from(amount).map_err(|_| malformed(format!("{name} must not be negative")))
}

pub(crate) fn count(name: &str, count: u64) -> Result<u32, SpecError> {
    u32::try_from(count).map_err(|_| malformed(format!("{name} is too large: {count}")))
}
