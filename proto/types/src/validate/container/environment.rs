//! Environment variables.

use super::super::{
    LIST_MAX, Result, ValidationError, count, no_zero_byte, placeholders as placeholder,
};
use crate::{parse::QuotedInput, show};

const FIELD: &str = "task.container.env";

/// Linux's limit for one variable (MAX_ARG_STRLEN).
const ENTRY_BYTES_MAX: usize = 128 << 10;

pub(super) fn check(env: &[String]) -> Result {
    count(FIELD, "environment variables", env.len(), LIST_MAX)?;
    no_zero_byte(
        FIELD,
        "environment variable",
        env.iter().map(String::as_str),
    )?;
    for entry in env {
        if entry.is_empty() || entry.starts_with('=') {
            return Err(ValidationError::new(
                FIELD,
                format!(
                    "{} is an environment variable without a name",
                    QuotedInput(entry)
                ),
                "write it like KEY=value",
            ));
        }
        if entry.len() > ENTRY_BYTES_MAX {
            let limit = show::bytes(ENTRY_BYTES_MAX as u64);
            return Err(ValidationError::new(
                FIELD,
                format!(
                    "the environment variable {} is longer than {limit}",
                    QuotedInput(entry)
                ),
                "move its value into a file of the image or a volume",
            ));
        }
    }
    Ok(())
}

/// Checks that no value has a misspelt placeholder.
pub(in super::super) fn placeholders(env: &[String]) -> Result {
    env.iter()
        .filter_map(|entry| entry.split_once('='))
        .try_for_each(|(_, value)| placeholder::check(FIELD, value))
}
