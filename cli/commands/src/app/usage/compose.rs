//! `muster compose up` is `muster up`, so instructions for `docker compose` work with one word replaced.

use clap::Command;

use super::split_at_command;
use crate::out::audience::PROJECT_COMMANDS;

/// Returns the position of the word `compose`, if one of [`PROJECT_COMMANDS`] follows it. `words` exclude the
/// binary's name.
pub(crate) fn position(root: &Command, words: &[String]) -> Option<usize> {
    let (path, rest) = split_at_command(root, words);
    let (first, after) = rest.split_first()?;
    if !path.is_empty() || first != "compose" {
        return None;
    }
    let (path, _) = split_at_command(root, after);
    let is_known = PROJECT_COMMANDS.contains(&path.first()?.as_str());
    is_known.then_some(words.len() - rest.len())
}
