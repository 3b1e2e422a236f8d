//! Times in the format of RFC 3339, as container engines and their clients write them.
//!
//! `jiff` alone accepts more than RFC 3339, for example a time without seconds, and its timestamps end a day before
//! the year 9999 does. This module accepts only RFC 3339, and covers every year of four digits.

use std::{fmt, time::Duration};

use jiff::{
    SignedDuration,
    civil::{DateTime, datetime},
};

const UNIX_EPOCH: DateTime = datetime(1970, 1, 1, 0, 0, 0, 0);
const FRACTION_DIGITS_MAX: usize = 9;

/// A time in UTC, with a precision of nanoseconds.
///
/// It is displayed with nine decimals, as in `2026-01-02T15:04:05.000000000Z`. The strings of two times therefore
/// sort in the same order as the times.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UtcTime(DateTime);

impl UtcTime {
    /// Parses a time such as `2026-01-02T15:04:05Z` or `2026-01-02T15:04:05.5+01:00`.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let (local, offset) = split_offset(text)?;
        let (whole_seconds, fraction) = local.split_once('.').unwrap_or((local, "0"));
        if !has_shape(whole_seconds, "0000-00-00T00:00:00") {
            return None;
        }
        if !fraction.bytes().all(|byte| byte.is_ascii_digit()) {
            return None;
        }
        // RFC 3339 allows any number of decimals, and `jiff` does not.
        let length_max = whole_seconds.len() + ".".len() + FRACTION_DIGITS_MAX;
        let local: DateTime = local.get(..length_max).unwrap_or(local).parse().ok()?;
        local.checked_sub(offset).ok().map(Self)
    }

    /// Returns the time that is `elapsed` after the Unix epoch, or `None` if that is after the year 9999.
    #[must_use]
    pub fn from_unix(elapsed: Duration) -> Option<Self> {
        UNIX_EPOCH.checked_add(elapsed).ok().map(Self)
    }

    /// Returns the time since the Unix epoch, or `None` for a time before 1970.
    #[must_use]
    pub fn unix(self) -> Option<Duration> {
        Duration::try_from(self.0.duration_since(UNIX_EPOCH)).ok()
    }

    /// Returns the milliseconds since the Unix epoch, or `None` for a time before 1970.
    #[must_use]
    pub fn unix_millis(self) -> Option<u64> {
        u64::try_from(self.unix()?.as_millis()).ok()
    }
}

impl Default for UtcTime {
    fn default() -> Self {
        Self(UNIX_EPOCH)
    }
}

impl fmt::Display for UtcTime {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{:.9}Z", self.0)
    }
}

/// Splits a time into the local time and its offset from UTC, which is written as `Z` or like `+01:00`.
fn split_offset(text: &str) -> Option<(&str, SignedDuration)> {
    if let Some(local) = text.strip_suffix(['Z', 'z']) {
        return Some((local, SignedDuration::ZERO));
    }
    let (local, offset) = text.split_at(text.rfind(['+', '-'])?);
    let (sign, digits) = offset.split_at(1);
    if !has_shape(digits, "00:00") {
        return None;
    }
    let hours: i64 = digits[..2].parse().ok()?;
    let minutes: i64 = digits[3..].parse().ok()?;
    if hours > 23 || minutes > 59 {
        return None;
    }
    let offset = SignedDuration::from_mins(hours * 60 + minutes);
    Some((local, if sign == "-" { -offset } else { offset }))
}

/// Returns whether `text` looks like `shape`, in which `0` stands for any digit and `T` for any separator between
/// a date and a time.
fn has_shape(text: &str, shape: &str) -> bool {
    let fits = |(byte, expected): (u8, u8)| match expected {
        b'0' => byte.is_ascii_digit(),
        b'T' => matches!(byte, b'T' | b't' | b' '),
        _ => byte == expected,
    };
    text.len() == shape.len() && text.bytes().zip(shape.bytes()).all(fits)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_shown_in_utc_with_nine_decimals() {
        for (text, expected) in [
            ("2026-01-02T15:04:05Z", "2026-01-02T15:04:05.000000000Z"),
            ("2026-01-02t15:04:05.5z", "2026-01-02T15:04:05.500000000Z"),
            (
                "2026-01-02 15:04:05+05:30",
                "2026-01-02T09:34:05.000000000Z",
            ),
            (
                "2026-01-02T23:04:05.1234567891-08:00",
                "2026-01-03T07:04:05.123456789Z",
            ),
            ("0001-01-01T00:00:00Z", "0001-01-01T00:00:00.000000000Z"),
            ("9999-12-31T23:59:59Z", "9999-12-31T23:59:59.000000000Z"),
        ] {
            assert_eq!(UtcTime::parse(text).expect(text).to_string(), expected);
        }
    }

    #[test]
    fn other_forms_of_iso_8601_are_rejected() {
        for text in [
            "",
            "2026-01-02Z",
            "2026-01-02T15:04Z",
            "2026-01-02T15:04:05",
            "2026-01-02T15:04:05.Z",
            "2026-01-02T15:04:05,5Z",
            "2026-01-02T15:04:05+01",
            "2026-01-02T15:04:05+0100",
            "2026-01-02T15:04:05+24:00",
            "2026-01-02T15:04:05Z[UTC]",
            "20260102T150405Z",
            "2026-02-30T15:04:05Z",
        ] {
            assert_eq!(UtcTime::parse(text), None, "{text}");
        }
    }

    #[test]
    fn unix_times_begin_in_1970() {
        let millis = |text: &str| UtcTime::parse(text).expect(text).unix_millis();
        assert_eq!(millis("1970-01-01T01:00:01.5+01:00"), Some(1_500));
        assert_eq!(millis("1969-12-31T23:59:59.9999Z"), None);
        assert_eq!(UtcTime::from_unix(Duration::ZERO), Some(UtcTime::default()));
    }
}
