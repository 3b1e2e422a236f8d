//! The rule for flags in messages, which the tests of the sources, of the commands and of whole clusters apply.
//!
//! A flag outside of a quoted command must belong to the typed command, or the message must say what it belongs to:
//! a command that it quotes, the daemon, or a setting whose key in the Compose file it also names.

use clap::Command;

use super::{command_line::is_called, usage};

pub(crate) const COMPOSE_FILE: &str = "Compose file";
/// The commands whose flags have keys in a Compose file.
const SETTING_COMMANDS: [&str; 4] = [
    "service create",
    "service update",
    "network create",
    "config create",
];
/// The flags of every command.
const GLOBAL_FLAGS: [&str; 3] = ["--host", "--context", "--help"];

/// Returns the flags that break the rule in the errors of a command. `words` exclude the binary's name.
#[must_use]
pub fn foreign_flags_in_errors(words: &[String], stderr: &str) -> Vec<String> {
    let errors: Vec<&str> = stderr
        .lines()
        .filter(|line| line.starts_with("muster: ") && line.contains("--"))
        .collect();
    if errors.is_empty() {
        return Vec::new();
    }
    let root = super::plain();
    let mut typed = words.to_vec();
    if let Some(position) = usage::compose::position(&root, &typed) {
        typed.remove(position);
    }
    let (path, _) = usage::split_at_command(&root, &typed);
    let path = path.join(" ");
    // An error may quote what the user has typed, whatever that is.
    let is_typed = |flag: &str| {
        words
            .iter()
            .any(|word| word.contains(flag.trim_start_matches('-')))
    };
    errors
        .into_iter()
        .flat_map(|error| foreign_flags(&root, &[path.as_str()], error))
        .filter(|flag| !is_typed(flag.as_str()))
        .collect()
}

/// Returns the flags that break the rule in a message for any of the `typed` commands.
pub(crate) fn foreign_flags(root: &Command, typed: &[&str], message: &str) -> Vec<String> {
    let mut owners = typed.to_vec();
    let mut flags = Vec::new();
    for (position, piece) in message.split('`').enumerate() {
        if position.is_multiple_of(2) || piece.starts_with("--") {
            flags.extend(flags_in(piece));
        } else {
            owners.extend(piece.strip_prefix("muster "));
        }
    }
    if message.contains("daemon") {
        owners.push("daemon");
    }
    if message.contains(COMPOSE_FILE) {
        owners.extend(SETTING_COMMANDS);
    }
    flags
        .into_iter()
        .filter(|flag| !GLOBAL_FLAGS.contains(flag))
        .filter(|flag| !owners.iter().any(|line| has_flag(root, line, flag)))
        .map(str::to_owned)
        .collect()
}

fn flags_in(text: &str) -> Vec<&str> {
    let words = text.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '-');
    let is_name = |name: &str| name.starts_with(|letter: char| letter.is_ascii_lowercase());
    words
        .filter(|word| word.strip_prefix("--").is_some_and(is_name))
        .collect()
}

/// `line` begins with the names of a command.
fn has_flag(root: &Command, line: &str, flag: &str) -> bool {
    let mut command = root;
    for word in line.split(' ') {
        match command.find_subcommand(word) {
            Some(subcommand) => command = subcommand,
            None => break,
        }
    }
    let name = flag.trim_start_matches('-');
    command
        .get_arguments()
        .any(|argument| is_called(argument, name))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn foreign(line: &str, error: &str) -> Vec<String> {
        let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
        foreign_flags_in_errors(&words, &format!("muster: {error}"))
    }

    #[test]
    fn a_flag_in_an_error_belongs_to_the_typed_command_or_names_its_owner() {
        assert_eq!(
            foreign("down -v", "it is the last copy; add --force"),
            ["--force"]
        );
        assert_eq!(
            foreign("up", "it is killed; raise --limit-memory"),
            ["--limit-memory"]
        );
        for (line, error) in [
            ("volume rm db", "it is the last copy; add --force"),
            (
                "down -v",
                "it is the last copy; run `muster volume rm --force db`",
            ),
            ("compose up", "it is not in the file; add --prune"),
            (
                "up",
                "raise --limit-memory, or the limit in the Compose file",
            ),
            (
                "stack restore shop",
                "it has shrunk; restore it with `--from 4f2a`",
            ),
        ] {
            assert!(foreign(line, error).is_empty(), "{line}: {error}");
        }
    }
}
