//! Values as Docker writes them.

use std::time::Duration;

use jiff::civil::{DateTime, datetime};
pub(crate) use muster_docker::{duration, nanos};
use muster_types::time::Timestamp;

const UNIX_EPOCH: DateTime = datetime(1970, 1, 1, 0, 0, 0, 0);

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
    let elapsed = Duration::from_millis(at.millis());
    let at = UNIX_EPOCH.checked_add(elapsed).unwrap_or(UNIX_EPOCH);
    let mut text = *b"0000-00-00T00:00:00.000000000Z";
    // A list of tasks has tens of thousands of times, so they are written digit by digit.
    let mut write = |end: usize, digits: usize, mut number: i16| {
        for digit in text[end - digits..end].iter_mut().rev() {
            *digit = b'0' + u8::try_from(number % 10).unwrap_or_default();
            number /= 10;
        }
    };
    write(4, 4, at.year());
    write(7, 2, at.month().into());
    write(10, 2, at.day().into());
    write(13, 2, at.hour().into());
    write(16, 2, at.minute().into());
    write(19, 2, at.second().into());
    write(23, 3, at.millisecond());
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
