//! Durations in Go's syntax, and with days: `1m30s`, `1d`.

use std::time::Duration;

use super::{ParseError, is_negative};
use crate::time::DURATION_MAX;

const ACCEPTED: &str = "write it like 10s, 1m30s or 500ms";

/// Units in nanoseconds: Go's units, and days.
const UNITS: [(&str, u64); 9] = [
    ("ns", 1),
    ("us", 1_000),
    ("µs", 1_000),
    ("μs", 1_000),
    ("ms", 1_000_000),
    ("s", 1_000_000_000),
    ("m", 60_000_000_000),
    ("h", 3_600_000_000_000),
    ("d", 86_400_000_000_000),
];

/// Parses `10s`, `1m30s`, `1.5h`, `500ms` or `7d`. Only `0` needs no unit. A space may stand before
/// and after a unit. Accepts whole milliseconds only, the precision of the wire.
pub fn duration(text: &str) -> Result<Duration, ParseError> {
    let reject = |wrong: &str| ParseError::new("duration", text, wrong, ACCEPTED);
    if text == "0" {
        return Ok(Duration::ZERO);
    }
    if is_negative(text) {
        return Err(reject("it is negative"));
    }
    if text.is_empty() {
        return Err(reject("it is empty"));
    }
    if text.ends_with(char::is_whitespace) {
        return Err(reject("there is a space at the end"));
    }
    let mut rest = text;
    let mut nanos: u128 = 0;
    while !rest.is_empty() {
        let end = rest
            .find(|c: char| !c.is_ascii_digit() && c != '.')
            .unwrap_or(rest.len());
        let (number, after) = rest.split_at(end);
        if number.bytes().all(|b| b == b'.') || number.matches('.').count() > 1 {
            return Err(reject("it is not a number followed by a unit"));
        }
        if after.starts_with(',') {
            return Err(reject("it has a comma where a point belongs"));
        }
        let after = after.strip_prefix(' ').unwrap_or(after);
        if after.is_empty() {
            return Err(reject("it has no unit"));
        }
        let (unit, after) = after.split_at(
            after
                .find(|c: char| !c.is_alphabetic())
                .unwrap_or(after.len()),
        );
        let Some((_, scale)) = UNITS
            .iter()
            .find(|(known, _)| known.eq_ignore_ascii_case(unit))
        else {
            return Err(reject("its unit is not one of ms, s, m, h and d"));
        };
        nanos = scaled(number, *scale)
            .and_then(|part| nanos.checked_add(part))
            .filter(|sum| *sum <= DURATION_MAX.as_nanos())
            .ok_or_else(|| reject("it is longer than ten years"))?;
        rest = after.strip_prefix(' ').unwrap_or(after);
    }
    if !nanos.is_multiple_of(1_000_000) {
        return Err(reject("it is finer than a millisecond"));
    }
    let millis = u64::try_from(nanos / 1_000_000).expect("bounded by DURATION_MAX above");
    Ok(Duration::from_millis(millis))
}

/// Multiplies a decimal number by `scale`, and drops the fraction of the product. Returns `None` on
/// overflow.
fn scaled(number: &str, scale: u64) -> Option<u128> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let whole: u128 = if whole.is_empty() {
        0
    } else {
        whole.parse().ok()?
    };
    let mut total = whole.checked_mul(u128::from(scale))?;
    let mut place = u128::from(scale);
    for digit in fraction.bytes() {
        total = total.checked_add(u128::from(digit - b'0') * place / 10)?;
        place /= 10;
    }
    Some(total)
}

#[cfg(test)]
mod tests {
    use super::{super::check, *};

    #[test]
    fn accepted() {
        let millis = |text| duration(text).map(|d| d.as_millis());
        for (text, expected) in [
            ("0", 0),
            ("0s", 0),
            ("500ms", 500),
            ("10s", 10_000),
            ("1m30s", 90_000),
            ("2h", 7_200_000),
            ("1.5s", 1_500),
            (".5m", 30_000),
            ("1.s", 1_000),
            ("1h0.25m", 3_615_000),
            ("1000000ns", 1),
            ("2000us", 2),
            ("1s1s", 2_000),
            ("10 s", 10_000),
            ("1m 30 s", 90_000),
            ("5M", 300_000),
            ("1d12h", 129_600_000),
        ] {
            assert_eq!(millis(text), Ok(expected), "{text}");
        }
    }

    #[test]
    fn rejected() {
        check::rejected(
            duration,
            &[
                "", "s", ".s", "1", "1s2", "-1s", "1.2.3s", "1w", "1 s ", " 1s", "1m  30s", "1us",
                "1e3s", "٣s", "+1s",
            ],
        );
        check::rejected(
            duration,
            &[
                "99999999h",
                "340282366920938463463374607431768211456s",
                "87601h",
            ],
        );
    }

    #[test]
    fn sentences() {
        check::says(
            duration,
            "10",
            r#"invalid duration "10": it has no unit; write it like 10s, 1m30s or 500ms"#,
        );
        check::says(
            duration,
            "5min",
            r#"invalid duration "5min": its unit is not one of ms, s, m, h and d; write it like 10s, 1m30s or 500ms"#,
        );
        check::says(
            duration,
            "1,5s",
            r#"invalid duration "1,5s": it has a comma where a point belongs; write it like 10s, 1m30s or 500ms"#,
        );
    }
}
