//! Swarm's placeholders, which specs keep as they were written.

use super::{Result, ValidationError};
use crate::{parse::QuotedInput, placeholder};

/// Checks that no placeholder is misspelt.
pub(super) fn check(field: &str, text: &str) -> Result {
    match placeholder::misspelt(text) {
        None => Ok(()),
        Some(wrong) => Err(ValidationError::new(
            field,
            format!(
                "muster cannot fill in the placeholder {}",
                QuotedInput(wrong)
            ),
            placeholder::ACCEPTED,
        )),
    }
}

/// Formats a user's value for a message. Includes the value with its placeholders filled in, if that
/// is different.
pub(super) fn shown(text: &str, filled: &str) -> String {
    if text == filled {
        QuotedInput(text).to_string()
    } else {
        format!("{} (from {})", QuotedInput(filled), QuotedInput(text))
    }
}
