//! The rules for the names of stacks, tokens, webhooks and contexts.

use crate::parse::ParseError;

/// Maximum length of the name of a token or webhook.
pub const NAME_BYTES_MAX: usize = 63;

/// Returns whether the name can begin the names of a stack's objects.
#[must_use]
pub fn is_valid_name(name: &str) -> bool {
    let is_inner = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
    name.bytes().all(is_inner) && name.starts_with(|first: char| first.is_ascii_alphanumeric())
}

/// Checks the name of a token, webhook or context. It has no `@`, so it differs from a local user's.
pub fn check_name(name: &str) -> Result<String, ParseError> {
    if name.len() <= NAME_BYTES_MAX && is_valid_name(&name.replace('.', "-")) {
        return Ok(name.to_owned());
    }
    let accepted = format!(
        "use up to {NAME_BYTES_MAX} letters, digits, dots, - and _, with a letter or digit at the start"
    );
    Err(ParseError::new(
        "name",
        name,
        "it is empty, too long or has other characters",
        accepted,
    ))
}
