//! Reads single fields of a spec, and words the errors about them.

use std::time::Duration;

use crate::{error::ApiError, value::duration};

/// A part of the present spec, with its shown form.
pub(super) type Compared<'a, S, T> = Option<(&'a S, &'a T)>;

/// Returns the present value if the client wrote what it was shown, and converts the written one otherwise.
pub(super) fn kept_or<S: PartialEq, T: Clone>(
    now: Compared<'_, S, T>,
    written: &S,
    convert: impl FnOnce(&S) -> Result<T, ApiError>,
) -> Result<T, ApiError> {
    match now {
        Some((shown, kept)) if shown == written => Ok(kept.clone()),
        _ => convert(written),
    }
}

pub(super) fn malformed(error: impl std::fmt::Display) -> ApiError {
    ApiError::malformed(error.to_string())
}

/// Refuses a setting that would be lost, or whose loss would change what the service does.
pub(super) fn unsupported(what: &str, instead: &str) -> ApiError {
    ApiError::not_implemented(format!("Muster has no {what}; {instead}"))
}

pub(super) fn time(name: &str, nanos: i64) -> Result<Duration, ApiError> {
    duration(nanos).ok_or_else(|| ApiError::malformed(format!("{name} must not be negative")))
}

pub(super) fn amount(name: &str, amount: i64) -> Result<u64, ApiError> {
    u64::try_from(amount).map_err(|_| ApiError::malformed(format!("{name} must not be negative")))
}

pub(super) fn count(name: &str, count: u64) -> Result<u32, ApiError> {
    u32::try_from(count).map_err(|_| ApiError::malformed(format!("{name} is too large: {count}")))
}
