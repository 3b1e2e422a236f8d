//! The type that Docker Compose gives a scalar without quotes, and the string that it makes of that value.
//!
//! Its YAML library reads the numbers of both YAML 1.1 and 1.2: `0440` is octal, and `1_000` is a thousand.

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum TypedScalar {
    Boolean(bool),
    Integer(i128),
    Float(f64),
    /// `.inf` or `.nan`.
    NotFinite,
    /// A date, which a time may follow.
    Timestamp,
    String,
}

impl TypedScalar {
    /// Returns the type of a scalar that is written without quotes.
    pub(crate) fn of(text: &str) -> Self {
        match text {
            "true" | "True" | "TRUE" => return Self::Boolean(true),
            "false" | "False" | "FALSE" => return Self::Boolean(false),
            ".nan" | ".NaN" | ".NAN" => return Self::NotFinite,
            "-0" => return Self::Float(-0.0),
            _ => {}
        }
        if matches!(unsigned(text), ".inf" | ".Inf" | ".INF") {
            return Self::NotFinite;
        }
        if is_timestamp(text) {
            return Self::Timestamp;
        }
        let may_be_number = match text.bytes().next() {
            Some(b'0'..=b'9' | b'+' | b'-') => true,
            Some(b'.') => has_only_inner_underscores(text),
            Some(_) | None => false,
        };
        if !may_be_number {
            return Self::String;
        }
        let digits = text.replace('_', "");
        if let Some(number) = integer(&digits) {
            return Self::Integer(number);
        }
        float(&digits).map_or(Self::String, Self::Float)
    }

    /// Returns a boolean or a number as Docker Compose passes it to a container.
    pub(crate) fn formatted(self) -> Option<String> {
        match self {
            Self::Boolean(value) => Some(value.to_string()),
            Self::Integer(number) => Some(number.to_string()),
            Self::Float(number) => Some(formatted_float(number)),
            Self::NotFinite | Self::Timestamp | Self::String => None,
        }
    }
}

fn unsigned(text: &str) -> &str {
    text.strip_prefix(['+', '-']).unwrap_or(text)
}

/// Returns whether each underscore is between two digits.
fn has_only_inner_underscores(text: &str) -> bool {
    text.match_indices('_').all(|(at, _)| {
        text[..at].ends_with(|c: char| c.is_ascii_digit())
            && text[at + 1..].starts_with(|c: char| c.is_ascii_digit())
    })
}

/// Parses an integer of at most 64 bits, in the base that its prefix names.
fn integer(text: &str) -> Option<i128> {
    let magnitude = unsigned(text);
    let (digits, radix) = match magnitude.as_bytes() {
        [b'0', b'x' | b'X', ..] => (&magnitude[2..], 16),
        [b'0', b'o' | b'O', ..] => (&magnitude[2..], 8),
        [b'0', b'b' | b'B', ..] => (&magnitude[2..], 2),
        [b'0', ..] => (magnitude, 8),
        _ => (magnitude, 10),
    };
    if digits.starts_with('+') {
        return None;
    }
    let mut number = i128::from(u64::from_str_radix(digits, radix).ok()?);
    if text.starts_with('-') {
        number = -number;
    }
    let has_sign = magnitude.len() < text.len();
    (!has_sign || i64::try_from(number).is_ok()).then_some(number)
}

/// Parses a finite decimal number, which may have an exponent, and underscores between its digits.
pub(crate) fn float(text: &str) -> Option<f64> {
    let number: f64 = text.replace('_', "").parse().ok()?;
    (number.is_finite() && has_only_inner_underscores(text)).then_some(number)
}

/// Formats a number like Go: with an exponent if it is below 0.0001 or from a million on.
fn formatted_float(number: f64) -> String {
    let scientific = format!("{number:e}");
    let (mantissa, exponent) = scientific.split_once('e').unwrap_or((&scientific, "0"));
    let exponent: i32 = exponent.parse().unwrap_or_default();
    if (-4..6).contains(&exponent) {
        return number.to_string();
    }
    format!("{mantissa}e{exponent:+03}")
}

fn is_timestamp(text: &str) -> bool {
    let (date, time) = text.split_once(['T', 't', ' ']).unwrap_or((text, "0:0"));
    let numbers: Vec<Option<u16>> = date.split('-').map(|part| part.parse().ok()).collect();
    date.find('-') == Some(4)
        && matches!(numbers[..], [Some(_), Some(1..=12), Some(1..=31)])
        && time.contains(':')
        && time
            .chars()
            .all(|c| c.is_ascii_digit() || ":.+-Z".contains(c))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_formatted_as_docker_compose_formats_them() {
        for (text, expected) in [
            ("0440", "288"),
            ("08", "8"),
            ("1.10", "1.1"),
            ("-0x1F", "-31"),
            ("1_000", "1000"),
            ("1e3", "1000"),
            ("1000000.0", "1e+06"),
            ("0.00001", "1e-05"),
            ("12345678901234567890", "12345678901234567890"),
            ("123456789012345678901234", "1.2345678901234569e+23"),
            ("True", "true"),
        ] {
            assert_eq!(TypedScalar::of(text).formatted().as_deref(), Some(expected));
        }
        for text in [
            "yes",
            "22:22",
            "1.2.3",
            "0x",
            "1e999",
            "._5",
            "-inf",
            "2024-13-01",
        ] {
            assert_eq!(TypedScalar::of(text), TypedScalar::String, "{text}");
        }
        assert_eq!(TypedScalar::of("2024-01-01"), TypedScalar::Timestamp);
    }
}
