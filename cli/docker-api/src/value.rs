//! Values as Docker writes them.

use chrono::{DateTime, Datelike, Timelike};
pub(crate) use muster_docker::{duration, nanos};
use muster_types::time::Timestamp;

/// Returns the time in RFC 3339, in UTC and with nine decimals.
pub(crate) fn time(at: Timestamp) -> String {
    digits(at).into_iter().map(char::from).collect()
}

/// Appends a time like [`time`] as JSON.
pub(crate) fn write_time(out: &mut Vec<u8>, at: Timestamp) {
    out.push(b'"');
    out.extend(digits(at));
    out.push(b'"');
}

fn digits(at: Timestamp) -> [u8; 30] {
    let millis = i64::try_from(at.millis()).unwrap_or(i64::MAX);
    let at = DateTime::from_timestamp_millis(millis)
        .unwrap_or_default()
        .naive_utc();
    let mut text = *b"0000-00-00T00:00:00.000000000Z";
    // A list of tasks has tens of thousands of times, so they are written digit by digit.
    let mut write = |end: usize, digits: usize, mut number: u32| {
        for digit in text[end - digits..end].iter_mut().rev() {
            *digit = b'0' + u8::try_from(number % 10).unwrap_or_default();
            number /= 10;
        }
    };
    write(4, 4, u32::try_from(at.year()).unwrap_or_default());
    write(7, 2, at.month());
    write(10, 2, at.day());
    write(13, 2, at.hour());
    write(16, 2, at.minute());
    write(19, 2, at.second());
    write(23, 3, at.nanosecond() / 1_000_000);
    text
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn times_are_those_of_rfc_3339(millis in 0..=Timestamp::MAX.millis()) {
            let at = Timestamp::from_millis(millis);
            let expected = at.to_string().replace('Z', "000000Z");
            prop_assert_eq!(time(at), expected);
        }
    }
}
