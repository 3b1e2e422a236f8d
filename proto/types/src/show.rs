//! Formats values for users like the docker CLI. The counterpart of [`crate::parse`].
//!
//! Used for all text that people read: command-line output and messages. This module reads no
//! clock and no terminal. Layout and colour are up to the caller.

mod age;
mod bytes;
mod cpus;
mod duration;
mod ports;

pub use age::age;
pub use bytes::bytes;
pub use cpus::cpus;
pub use duration::duration;
pub use ports::{port_follows, ports};

/// Returns text such as `1 task` or `3 tasks`.
#[must_use]
pub fn counted(count: usize, noun: &str) -> String {
    if count == 1 {
        format!("1 {noun}")
    } else {
        format!("{count} {noun}s")
    }
}

/// Returns text such as `web.1, web.2 and web.3`, or the first `max` names and the number of the
/// others.
#[must_use]
pub fn listed(names: &[String], max: usize) -> String {
    match names {
        [] => String::new(),
        [only] => only.clone(),
        [first @ .., last] if names.len() <= max => format!("{} and {last}", first.join(", ")),
        _ => format!("{} and {} more", names[..max].join(", "), names.len() - max),
    }
}

/// Quotes a word for a POSIX shell, if it needs that.
#[must_use]
pub fn shell_word(word: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"_-./:@".contains(&byte);
    if !word.is_empty() && word.bytes().all(is_plain) {
        word.to_owned()
    } else {
        format!("'{}'", word.replace('\'', r"'\''"))
    }
}
