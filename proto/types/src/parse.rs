//! Parsers for user input that read it like the docker CLI.
//!
//! The command line calls them for flags, and [`muster_proto::convert`] for the few values that are
//! sent as strings. Each format has its own file. A parser accepts its input as a whole or rejects
//! it with a [`ParseError`]. Parsers do no lookups, and leave it to [`crate::validate`] to check
//! whether values fit together.

mod address;
mod choice;
mod constraint;
mod cpus;
mod dns_name;
mod duration;
mod encoding;
mod env;
mod env_file;
mod file;
mod health;
pub mod image;
mod key_value;
mod memory;
mod mount;
mod network;
mod number;
mod options;
mod pair;
mod port;
mod registry;
mod route;
mod security;
mod signal;
mod truth;
mod ulimit;

use std::fmt;

pub use address::{Address, address};
pub use choice::{
    availability, bind_propagation, endpoint_mode, failure_action, on_isolation, practices,
    protocol, publish_mode, restart_condition, role, update_order,
};
pub use constraint::{constraint, node_field, preference, sent_constraint, without_quotes};
pub use cpus::cpus;
pub(crate) use dns_name::is_dns_name;
pub use duration::duration;
pub use encoding::decode;
pub use env::{EnvEntry, env};
pub use env_file::{EnvFile, EnvFileError, ValueWarning, VariableLine, env_file};
pub use file::{config, secret};
pub use health::{health_http, health_tcp};
pub use image::{ImageReference, image};
pub use key_value::key_value;
pub use memory::{memory, system_memory};
pub use mount::mount;
pub use network::{attachment, host_entry, ip, ipv4, subnet};
pub use number::{ratio, replicas, scale, whole};
pub use pair::{log_option, sysctl};
pub use port::port;
pub use registry::registry;
pub use route::{address_range, forward_auth, ip_address, percent, route, route_host, route_name};
pub use security::{NO_NEW_PRIVILEGES, no_new_privileges};
pub use signal::{signal, signal_number};
pub use truth::truth;
pub use ulimit::{ULIMIT_NAMES, ulimit};

/// Reason why a string was rejected:
/// `invalid duration "10": it has no unit; write it like 10s, 1m30s or 500ms`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid {what} {}: {wrong}; {accepted}", QuotedInput(text))]
pub struct ParseError {
    /// Kind of text that was expected: `duration`.
    pub what: &'static str,
    pub text: String,
    /// Description of the mistake.
    pub wrong: String,
    /// Description of the accepted format.
    pub accepted: String,
}

impl ParseError {
    pub(crate) fn new(
        what: &'static str,
        text: &str,
        wrong: impl Into<String>,
        accepted: impl Into<String>,
    ) -> Self {
        Self {
            what,
            text: text.to_owned(),
            wrong: wrong.into(),
            accepted: accepted.into(),
        }
    }
}

/// Returns whether the character is in ASCII, or is a letter or digit of any script. Names and
/// unquoted values begin with such a character.
#[must_use]
pub fn is_ascii_or_alphanumeric(c: char) -> bool {
    c.is_ascii() || c.is_alphanumeric()
}

/// Checks the first and the last character of the name of a variable or a label, and describes the
/// mistake if there is one. Each must be a letter, a digit, or an ASCII character other than a quote.
fn wrong_name(name: &str) -> Option<String> {
    if name.starts_with(['"', '\'']) || name.ends_with(['"', '\'']) {
        return Some("there are quotes around its name".to_owned());
    }
    let ends = [name.chars().next()?, name.chars().next_back()?];
    let symbol = ends.into_iter().find(|c| !is_ascii_or_alphanumeric(*c))?;
    Some(format!("its name cannot begin or end with {symbol:?}"))
}

/// Returns the scheme of a URL, such as `https` for `https://docker.io`. For values that must not be
/// URLs.
fn scheme(text: &str) -> Option<&str> {
    let (scheme, _) = text.split_once("://")?;
    (!scheme.is_empty()
        && scheme
            .bytes()
            .all(|b| b.is_ascii_alphanumeric() || b == b'-'))
    .then_some(scheme)
}

/// Returns whether the string is a negative value with any unit, such as `-1` or `-5s`. A flag that
/// was taken for a value is not negative.
fn is_negative(text: &str) -> bool {
    text.strip_prefix('-')
        .is_some_and(|rest| rest.starts_with(|c: char| c.is_ascii_digit() || c == '.'))
}

/// Displays a user's text in an error: in quotes, without control characters that could move a
/// terminal's cursor, and shortened so that it does not hide the sentence around it.
#[derive(Clone, Copy, Debug)]
pub struct QuotedInput<'a>(pub &'a str);

impl QuotedInput<'_> {
    const CHARS_MAX: usize = 120;
}

impl fmt::Display for QuotedInput<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0.char_indices().nth(Self::CHARS_MAX) {
            Some((end, _)) => write!(out, "{:?}…", &self.0[..end]),
            None => write!(out, "{:?}", self.0),
        }
    }
}

#[cfg(test)]
pub(crate) mod check {
    //! Checks for tables of valid and invalid inputs.
    use std::fmt::Debug;

    use super::ParseError;

    /// Checks that every text is rejected with an error that names it.
    pub(crate) fn rejected<T: Debug>(
        read: impl Fn(&str) -> Result<T, ParseError>,
        inputs: &[&str],
    ) {
        for text in inputs {
            let error = read(text).expect_err(text);
            assert_eq!(error.text, *text);
        }
    }

    /// Checks that `text` is rejected with the message `expected`.
    pub(crate) fn says<T: Debug>(
        read: impl Fn(&str) -> Result<T, ParseError>,
        text: &str,
        expected: &str,
    ) {
        assert_eq!(read(text).expect_err(text).to_string(), expected);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_quoted_text_is_short_and_cannot_move_the_cursor() {
        assert_eq!(QuotedInput("a\u{1b}[2J\n").to_string(), r#""a\u{1b}[2J\n""#);
        assert_eq!(
            QuotedInput(&"é".repeat(5_000)).to_string().chars().count(),
            123
        );
    }

    /// Strings that pass the first check of some parser, and arbitrary strings.
    fn text() -> impl Strategy<Value = String> {
        let near = "(node\\.(ip|id|role|labels\\.)|spread|nofile|target|type|SIG|RTMIN|\\[)?[-=!:/@.,0-9a-zé ]{0,24}";
        prop_oneof![near, any::<String>()]
    }

    fn rejection<T>(read: Result<T, ParseError>) -> Option<ParseError> {
        read.err()
    }

    proptest! {
        /// Every text is parsed or rejected with a message, and never causes a panic.
        #[test]
        fn any_text_is_survived(text in text()) {
            let rejections = [
                rejection(address(&text)),
                rejection(attachment(&text)),
                rejection(host_entry(&text)),
                rejection(subnet(&text)),
                rejection(ip(&text)),
                rejection(ipv4(&text)),
                rejection(availability(&text)),
                rejection(constraint(&text)),
                rejection(sent_constraint(&text)),
                rejection(cpus(&text)),
                rejection(duration(&text)),
                rejection(env(&text)),
                rejection(health_http(&text)),
                rejection(health_tcp(&text)),
                rejection(image(&text)),
                rejection(key_value(&text)),
                rejection(log_option(&text)),
                rejection(memory(&text)),
                rejection(mount(&text)),
                rejection(port(&text)),
                rejection(preference(&text)),
                rejection(ratio(&text)),
                rejection(replicas(&text)),
                rejection(scale(&text)),
                rejection(signal(&text)),
                rejection(truth(&text)),
                rejection(ulimit(&text)),
                rejection(whole(&text, 1..=500_u32)),
            ];
            for rejection in rejections.into_iter().flatten() {
                prop_assert!(!rejection.wrong.is_empty() && !rejection.accepted.is_empty(), "{rejection}");
                prop_assert!(!rejection.to_string().contains(char::is_control), "{rejection}");
            }
        }
    }
}
