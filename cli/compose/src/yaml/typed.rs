//! The type that Docker Compose gives a scalar without quotes.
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
}

/// Returns whether Docker reads a number in a scalar without quotes, and passes it on in another notation.
pub(crate) fn is_rewritten_number(text: &str) -> bool {
    match TypedScalar::of(text) {
        TypedScalar::Integer(number) => number.to_string() != text,
        TypedScalar::Float(number) => {
            // Go writes all other numbers with an exponent.
            let is_decimal = number == 0.0 || (1e-4..1e6).contains(&number.abs());
            !is_decimal || number.to_string() != text
        }
        TypedScalar::Boolean(_)
        | TypedScalar::NotFinite
        | TypedScalar::Timestamp
        | TypedScalar::String => false,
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
    fn numbers_that_docker_rewrites() {
        for text in [
            "0440",
            "08",
            "1.10",
            "-0x1F",
            "1_000",
            "1e3",
            "1000000.0",
            "0.00001",
            "+1",
            "123456789012345678901234",
        ] {
            assert!(is_rewritten_number(text), "{text}");
        }
        for text in [
            "0",
            "440",
            "1.5",
            "-1",
            "12345678901234567890",
            "1.2.3",
            "abc",
            "2024-01-01",
            "1a",
        ] {
            assert!(!is_rewritten_number(text), "{text}");
        }
    }

    #[test]
    fn other_scalars_are_strings_or_timestamps() {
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
