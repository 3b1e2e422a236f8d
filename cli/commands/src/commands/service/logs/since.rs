//! The value of `--since`: a duration before the present, or a time in any form that `docker logs
//! --since` accepts.

use std::time::Duration;

use jiff::{
    civil::{DateTime, datetime},
    tz::{AmbiguousOffset, Offset, TimeZone},
};
use muster_types::{
    parse::{self, ParseError},
    time::Timestamp,
};

const ACCEPTED: &str = "write a time like 2026-01-02T15:04:05 or 2026-01-02T15:04:05+01:00, a day \
                        like 2026-01-02, or how long ago, like 10m";

/// Smallest number that counts as a Unix time. It stands for March 1973, and a smaller number is
/// more likely a duration whose unit was forgotten.
const UNIX_TIME_MIN: u64 = 100_000_000;
const UNIX_EPOCH: DateTime = datetime(1970, 1, 1, 0, 0, 0, 0);
const FRACTION_DIGITS_MAX: usize = 9;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogTime {
    At(Timestamp),
    Ago(Duration),
}

impl LogTime {
    /// Parses the value. Times without a zone are in this host's time zone.
    pub fn parse(text: &str) -> Result<Self, ParseError> {
        parse_in(text, &TimeZone::system())
    }

    #[must_use]
    pub fn at(self, now: Timestamp) -> Timestamp {
        match self {
            LogTime::At(at) => at,
            LogTime::Ago(ago) => Timestamp::EPOCH + now.since(Timestamp::EPOCH + ago),
        }
    }
}

fn parse_in(text: &str, zone: &TimeZone) -> Result<LogTime, ParseError> {
    let reject = |wrong: &str| ParseError {
        what: "time",
        text: text.to_owned(),
        wrong: wrong.to_owned(),
        accepted: ACCEPTED.to_owned(),
    };
    // The parser for durations explains what is wrong with a negative one.
    if text.starts_with('-') {
        return parse::duration(text).map(LogTime::Ago);
    }
    if let Some(seconds) = unix_time(text) {
        return match seconds {
            Some(at) if at > Timestamp::MAX => Err(reject("it is a Unix time after the year 9999")),
            Some(at) if at == Timestamp::EPOCH || at.millis() >= UNIX_TIME_MIN * 1_000 => {
                Ok(LogTime::At(at))
            }
            Some(_) => Err(reject("it has no unit")),
            None => Err(reject("it is a Unix time after the year 9999")),
        };
    }
    if let Ok(ago) = parse::duration(text) {
        return Ok(LogTime::Ago(ago));
    }
    let (local, offset) =
        without_zone(text).ok_or_else(|| reject("it has a zone that is not like Z or +01:00"))?;
    let year = local.split('-').next().unwrap_or_default();
    if local.contains('-') && year.len() != 4 && year.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(reject("it does not begin with a year of four digits"));
    }
    let local = local_time(local).map_err(|error| {
        if error.is_range() {
            reject("there is no such day or time")
        } else {
            reject("it is neither a time nor a duration")
        }
    })?;
    let offset = offset.unwrap_or_else(|| earliest_offset(zone, local));
    let millis =
        local.duration_since(UNIX_EPOCH).as_millis() - i128::from(offset.seconds()) * 1_000;
    // Times before 1970 count as 1970, which is before all output.
    Ok(LogTime::At(
        Timestamp::from_millis(u64::try_from(millis).unwrap_or(0)).min(Timestamp::MAX),
    ))
}

/// Parses seconds with an optional fraction, such as `1136073600.000000001`. The outer `None` means
/// that the string is no such number. The inner `None` means that the number is too large.
fn unix_time(text: &str) -> Option<Option<Timestamp>> {
    let (seconds, fraction) = text.split_once('.').unwrap_or((text, ""));
    let is_digits = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());
    if seconds.is_empty() || !is_digits(seconds) || !is_digits(fraction) {
        return None;
    }
    let millis = format!("{fraction:0<3}")[..3].parse::<u64>().unwrap_or(0);
    let seconds = seconds
        .parse::<u64>()
        .ok()
        .and_then(|seconds| seconds.checked_mul(1_000));
    Some(
        seconds
            .and_then(|seconds| seconds.checked_add(millis))
            .map(Timestamp::from_millis),
    )
}

/// Splits the string into the local time and the offset, if there is one. Returns `None` if the
/// offset is invalid.
fn without_zone(text: &str) -> Option<(&str, Option<Offset>)> {
    if let Some(local) = text.strip_suffix(['Z', 'z']) {
        return Some((local, Some(Offset::UTC)));
    }
    // The first two hyphens belong to the date.
    let after_date = text
        .match_indices('-')
        .nth(1)
        .map_or(text.len(), |(at, _)| at + 1);
    let Some(at) = text[after_date..].find(['+', '-']) else {
        return Some((text, None));
    };
    let (local, offset) = text.split_at(after_date + at);
    Some((local, Some(parse_offset(offset)?)))
}

/// Parses an offset such as `+01:00` or `-0800`. Anything after the minutes is ignored, for example the name of the
/// zone that Go prints there.
fn parse_offset(text: &str) -> Option<Offset> {
    let (sign, rest) = text.split_at_checked(1)?;
    let (hours, rest) = rest.split_at_checked(2)?;
    let rest = rest.trim_start_matches(|letter: char| letter == ':' || letter.is_whitespace());
    let minutes = rest.get(..2)?;
    if !hours
        .bytes()
        .chain(minutes.bytes())
        .all(|byte| byte.is_ascii_digit())
    {
        return None;
    }
    let hours: i32 = hours.parse().ok()?;
    let minutes: i32 = minutes.parse().ok()?;
    if hours > 23 || minutes > 59 {
        return None;
    }
    let seconds = hours * 3_600 + minutes * 60;
    Offset::from_seconds(if sign == "-" { -seconds } else { seconds }).ok()
}

/// Parses a local time. A day without a time means midnight, and an hour without minutes means its
/// first minute.
fn local_time(text: &str) -> Result<DateTime, jiff::Error> {
    let text = text.replacen(' ', "T", 1);
    let whole = match (text.contains('T'), text.matches(':').count()) {
        (false, _) => format!("{text}T00:00:00"),
        (true, 0) => format!("{text}:00:00"),
        (true, 1) => format!("{text}:00"),
        (true, _) => text,
    };
    DateTime::strptime("%Y-%m-%dT%H:%M:%S%.f", without_excess_decimals(&whole))
}

/// Removes the decimals after the ninth, which `jiff` rejects.
fn without_excess_decimals(time: &str) -> &str {
    match time.split_once('.') {
        Some((whole_seconds, fraction)) if fraction.bytes().all(|byte| byte.is_ascii_digit()) => {
            let length_max = whole_seconds.len() + ".".len() + FRACTION_DIGITS_MAX;
            time.get(..length_max).unwrap_or(time)
        }
        Some(_) | None => time,
    }
}

/// Returns the offset that gives the earliest time that the clocks of `zone` may have meant, so no line is left out.
/// The clocks show one hour twice when summer time ends, and skip one when it begins.
fn earliest_offset(zone: &TimeZone, local: DateTime) -> Offset {
    match zone.to_ambiguous_timestamp(local).offset() {
        AmbiguousOffset::Unambiguous { offset } => offset,
        AmbiguousOffset::Gap { after, .. } => after,
        AmbiguousOffset::Fold { before, .. } => before,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a zone that is two hours ahead of UTC from 2026-03-29T01:00Z to 2026-10-25T01:00Z, and otherwise one.
    fn berlin() -> TimeZone {
        TimeZone::get("Europe/Berlin").expect("a bundled zone")
    }

    #[test]
    fn a_time_is_read_as_docker_reads_it() {
        for (text, expected) in [
            ("2026-01-02T15:04:05Z", "2026-01-02T15:04:05.000Z"),
            ("2026-01-02T15:04:05.678901234Z", "2026-01-02T15:04:05.678Z"),
            ("2026-01-02T15:04:05+05:30", "2026-01-02T09:34:05.000Z"),
            ("2026-01-02T15:04-08:00", "2026-01-02T23:04:00.000Z"),
            ("2026-01-02T15+01:00", "2026-01-02T14:00:00.000Z"),
            ("2026-01-02-08:00", "2026-01-02T08:00:00.000Z"),
            ("2026-01-02 15:04:05+0100 CET", "2026-01-02T14:04:05.000Z"),
            ("2026-1-2T3:04:05.1234567891Z", "2026-01-02T03:04:05.123Z"),
            ("9999-12-31Z", "9999-12-31T00:00:00.000Z"),
            ("2026-01-02Z", "2026-01-02T00:00:00.000Z"),
            // Times in the host's zone, in winter and in summer.
            ("2026-01-02T15:04:05", "2026-01-02T14:04:05.000Z"),
            ("2026-01-02 15:04:05.5", "2026-01-02T14:04:05.500Z"),
            ("2026-01-02T15:04", "2026-01-02T14:04:00.000Z"),
            ("2026-07-02T15", "2026-07-02T13:00:00.000Z"),
            ("2026-07-02", "2026-07-01T22:00:00.000Z"),
            // Half past two does not exist when summer time begins, and exists twice when it ends.
            ("2026-03-29T02:30", "2026-03-29T00:30:00.000Z"),
            ("2026-10-25T02:30", "2026-10-25T00:30:00.000Z"),
            ("1136073600", "2006-01-01T00:00:00.000Z"),
            ("1136073600.000000001", "2006-01-01T00:00:00.000Z"),
            ("1136073600.25", "2006-01-01T00:00:00.250Z"),
            ("0", "1970-01-01T00:00:00.000Z"),
            ("1969-12-31Z", "1970-01-01T00:00:00.000Z"),
        ] {
            match parse_in(text, &berlin()) {
                Ok(LogTime::At(at)) => assert_eq!(at.to_string(), expected, "{text}"),
                other => panic!("{text}: {other:?}"),
            }
        }
    }

    #[test]
    fn a_span_is_how_long_ago() {
        assert_eq!(
            parse_in("1h30m", &berlin()),
            Ok(LogTime::Ago(Duration::from_secs(5_400)))
        );
        let now = Timestamp::from_millis(10_000);
        assert_eq!(
            LogTime::Ago(Duration::from_secs(4)).at(now),
            Timestamp::from_millis(6_000)
        );
        assert_eq!(
            LogTime::Ago(Duration::from_secs(40)).at(now),
            Timestamp::EPOCH
        );
    }

    #[test]
    fn a_slip_is_named() {
        for (text, wrong) in [
            ("2026-02-30", "there is no such day or time"),
            ("2026-01-02T25:00", "there is no such day or time"),
            (
                "2026-01-02T15:04:05+1",
                "it has a zone that is not like Z or +01:00",
            ),
            (
                "2026-01-02T15:04:05 CET",
                "it is neither a time nor a duration",
            ),
            ("yesterday", "it is neither a time nor a duration"),
            ("26-01-02", "it does not begin with a year of four digits"),
            ("02-01-2026", "it does not begin with a year of four digits"),
            ("10", "it has no unit"),
            (
                "99999999999999999999",
                "it is a Unix time after the year 9999",
            ),
            ("-5m", "it is negative"),
            ("", "it is neither a time nor a duration"),
        ] {
            assert_eq!(
                parse_in(text, &berlin()).map_err(|error| error.wrong),
                Err(wrong.to_owned()),
                "{text}"
            );
        }
    }

    #[test]
    fn fuzz_log_times() {
        let samples = [
            "2026-01-02T15:04:05.5+01:00",
            "2026-03-29 02:30",
            "1700000000.25",
            "10m",
        ];
        muster_fuzz::text(&samples, |input| {
            let Ok(time) = parse_in(input, &berlin()) else {
                return false;
            };
            assert!(time.at(Timestamp::MAX) <= Timestamp::MAX);
            true
        });
    }
}
