//! Swarm's placeholders, which specs keep as they were written.

use super::{Invalid, Result};
use crate::{parse::Quoted, placeholder};

/// Checks that no placeholder is misspelt.
pub(super) fn check(field: &str, text: &str) -> Result {
    match placeholder::misspelt(text) {
        None => Ok(()),
        Some(wrong) => Err(Invalid::new(
            field,
            format!("muster cannot fill in the placeholder {}", Quoted(wrong)),
            placeholder::ACCEPTED,
        )),
    }
}

/// Formats a user's text for a message. Includes the text with its placeholders filled in, if that
/// is different.
pub(super) fn shown(text: &str, filled: &str) -> String {
    match text == filled {
        true => Quoted(text).to_string(),
        false => format!("{} (from {})", Quoted(filled), Quoted(text)),
    }
}
