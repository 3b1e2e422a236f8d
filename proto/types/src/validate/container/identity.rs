//! Identity of the process: user, working directory, host name.

use super::super::{Result, ValidationError, placeholders};
use crate::{
    container::{ContainerSpec, HOSTNAME_BYTES_MAX},
    parse::{QuotedInput, is_ascii_or_alphanumeric, is_dns_name},
    placeholder::PlaceholderValues,
};

const USER_BYTES_MAX: usize = 255;

pub(super) fn check(container: &ContainerSpec, example: &PlaceholderValues<'_>) -> Result {
    if let Some(user) = container.user.as_deref().filter(|user| !is_user(user)) {
        return Err(ValidationError::new(
            "task.container.user",
            format!("{} is not a user", QuotedInput(user)),
            "write a name or a number, and a group after a colon if need be, like app or 1000:1000",
        ));
    }
    if let Some(workdir) = container
        .workdir
        .as_deref()
        .filter(|path| !path.starts_with('/') || path.contains('\0'))
    {
        return Err(ValidationError::new(
            "task.container.workdir",
            format!(
                "the working directory {} is not an absolute path",
                QuotedInput(workdir)
            ),
            "start it with /",
        ));
    }
    container
        .hostname
        .as_deref()
        .map_or(Ok(()), |name| hostname(name, example))
}

fn hostname(name: &str, example: &PlaceholderValues<'_>) -> Result {
    let field = "task.container.hostname";
    placeholders::check(field, name)?;
    let filled = example.fill(name);
    // The names of a stack's services have an underscore, and resolvers accept it.
    if filled.len() <= HOSTNAME_BYTES_MAX && is_dns_name(&filled.replace('_', "0")) {
        return Ok(());
    }
    Err(ValidationError::new(
        field,
        format!("{} is not a host name", placeholders::shown(name, &filled)),
        "use up to 63 letters, digits, hyphens, underscores and dots, with a letter or digit at each end",
    ))
}

/// Returns whether the string is `USER[:GROUP]`. Both can be names or numbers.
fn is_user(user: &str) -> bool {
    let is_strange = |c: char| c.is_whitespace() || c.is_control() || !is_ascii_or_alphanumeric(c);
    let is_name = |name: &str| !name.is_empty() && !name.contains(is_strange);
    user.len() <= USER_BYTES_MAX && user.split(':').count() <= 2 && user.split(':').all(is_name)
}
