//! What muster adds to clap's handling of wrong usage.
//!
//! Clap parses the command line and writes the error. [`message`] adds a tip if the user has typed a
//! command or flag of docker that has another name here. [`check_accepted`] covers the mistakes that
//! clap cannot see, because the line is valid with another meaning.

pub(crate) mod compose;
mod docker;
pub(crate) mod hosts;

use std::error::Error as _;

use clap::{
    Arg, ArgMatches, Command,
    error::{ContextKind, ContextValue, ErrorKind},
};
use docker::Equivalent;
use muster_types::parse::{self, ParseError};

use super::command_line::{CommandLine, WordKind, is_called};
use crate::{error::Error, flags};

/// Maximum number of flags that one warning names.
const FLAGS_NAMED_MAX: usize = 3;
/// The flags that may stand before and between the names of commands. Each takes a value.
const GLOBAL_FLAGS: [&str; 3] = ["-H", "--host", "--context"];
/// The flags of a project, which may stand before the name of the first command. Each takes a value.
const PROJECT_FLAGS: [&str; 7] = [
    "-f",
    "--file",
    "-p",
    "--project-name",
    "--project-directory",
    "--env-file",
    "--profile",
];

/// Returns the names of the commands at the start of a line, outermost first, and the words after
/// them. Clap's errors do not say which command they are about. `words` exclude the binary's name.
pub(crate) fn split_at_command<'a>(
    root: &Command,
    mut words: &'a [String],
) -> (Vec<String>, &'a [String]) {
    let mut path = Vec::new();
    let mut command = root;
    while let [word, rest @ ..] = words {
        let project_flags: &[&str] = if path.is_empty() { &PROJECT_FLAGS } else { &[] };
        let flags = [GLOBAL_FLAGS.as_slice(), project_flags].concat();
        if let Some(subcommand) = command.find_subcommand(word).filter(|_| word != "help") {
            path.push(subcommand.get_name().to_owned());
            command = subcommand;
            words = rest;
        } else if flags.contains(&word.as_str()) {
            words = rest.get(1..).unwrap_or_default();
        } else if word == "help" || flags.iter().any(|flag| word.starts_with(flag)) {
            words = rest;
        } else {
            break;
        }
    }
    (path, words)
}

/// Returns the names of the commands in a line that clap has accepted, and the innermost one's matches.
pub(crate) fn innermost(mut matches: &ArgMatches) -> (Vec<String>, &ArgMatches) {
    let mut path = Vec::new();
    while let Some((name, subcommand)) = matches.subcommand() {
        path.push(name.to_owned());
        matches = subcommand;
    }
    (path, matches)
}

/// Returns the text for a line that clap has rejected. It has no escape sequences, not even typed ones.
pub(crate) fn message(mut error: clap::Error, root: &Command, words: &[String]) -> String {
    if let Some(tip) = docker_tip(&error, root, words) {
        error.remove(ContextKind::SuggestedArg);
        error.remove(ContextKind::SuggestedSubcommand);
        let tips = ContextValue::StyledStrs(vec![tip.into()]);
        error.insert(ContextKind::Suggested, tips);
    }
    let text = error.render().to_string();
    // Clap and a `ParseError` both quote the value. Once is enough.
    match error
        .source()
        .and_then(|source| source.downcast_ref::<ParseError>())
    {
        Some(source) => text.replace(&source.to_string(), &flags::reason(source)),
        None => text,
    }
}

fn docker_tip(error: &clap::Error, root: &Command, words: &[String]) -> Option<String> {
    let (path, rest) = split_at_command(root, words);
    let command = command_at(root, &path);
    let equivalent = match error.kind() {
        ErrorKind::InvalidSubcommand => {
            let typed: Vec<&str> = path.iter().chain(rest).map(String::as_str).collect();
            docker::command(&typed)?
        }
        ErrorKind::UnknownArgument => {
            let typed = error.get(ContextKind::InvalidArg)?.to_string();
            let name = typed.strip_prefix('-')?.trim_start_matches('-');
            match docker::flag(&path, name) {
                Some(equivalent) => equivalent,
                None => return flag_tip(command, name),
            }
        }
        _ => return None,
    };
    match equivalent {
        Equivalent::Command(line) => Some(format!("use `muster {line}`")),
        Equivalent::Flag(name) => flag_tip(command, name),
        Equivalent::Missing(text) => Some(text.to_owned()),
    }
}

/// Names the flag `--NAME`, or `--NAME-add` for a command that changes a list.
fn flag_tip(command: &Command, name: &str) -> Option<String> {
    let candidates = [name.to_owned(), format!("{name}-add")];
    let flag = candidates.iter().find(|flag| has_flag(command, flag))?;
    Some(format!("use `--{flag}`"))
}

/// Checks the dashes of the words before the one that clap's error quotes. After a flag with wrong
/// dashes, clap would quote the flag's value, which may be a password or a token. The values of
/// flags and the arguments of the command in the container may be any text, so they are skipped.
pub(crate) fn check_rejected(
    error: &clap::Error,
    root: &Command,
    words: &[String],
) -> Result<(), Error> {
    let quoted = error
        .get(ContextKind::InvalidValue)
        .or_else(|| error.get(ContextKind::InvalidArg))
        .map(ToString::to_string);
    let position = match error.kind() {
        // Clap takes `-hostname` for `-h`.
        ErrorKind::DisplayHelp => Some(words.len()),
        _ => words.iter().position(|word| Some(word) == quoted.as_ref()),
    };
    let (path, _) = split_at_command(root, words);
    let line = CommandLine::read(root, &words[..position.unwrap_or(0)]);
    let checked = line.words.iter().filter_map(|(kind, word)| match kind {
        WordKind::Flag | WordKind::Argument => Some(*word),
        WordKind::Value | WordKind::Literal | WordKind::Program => None,
    });
    check_dashes(command_at(root, &path), checked)
}

/// Checks the dashes in a line that clap has accepted, and returns a warning if there is one.
pub(crate) fn check_accepted(
    matches: &ArgMatches,
    root: &Command,
    words: &[String],
) -> Result<Option<String>, Error> {
    let (path, matches) = innermost(matches);
    let command = command_at(root, &path);
    let takes_any_text =
        |arg: &&Arg| !arg.is_positional() || arg.is_trailing_var_arg_set() || arg.is_last_set();
    let values: Vec<&str> = command
        .get_arguments()
        .filter(takes_any_text)
        .flat_map(|arg| raw_values(matches, arg.get_id().as_str()))
        .collect();
    let checked = words
        .iter()
        .map(String::as_str)
        .take_while(|word| *word != "--")
        .filter(|word| !values.contains(word));
    check_dashes(command, checked)?;

    let image_and_args = raw_values(matches, hosts::IMAGE_AND_ARGS);
    let before_image = words.iter().rev().nth(image_and_args.len());
    if before_image.is_some_and(|word| word == "--") {
        return Ok(None);
    }
    Ok(misplaced_flags_warning(command, &image_and_args))
}

/// Rejects the words that clap would take for something else: `-env` for `-e nv`, and a word that
/// begins with a symbol outside ASCII for a name.
fn check_dashes<'a>(command: &Command, words: impl Iterator<Item = &'a str>) -> Result<(), Error> {
    for word in words {
        let flag = without_value(word);
        if let Some(first) = flag.chars().next()
            && !parse::is_ascii_or_alphanumeric(first)
        {
            return Err(Error::Usage(format!(
                "{flag:?} begins with {first:?}; begin a flag with -, or write `--` before an \
                 argument that begins like this"
            )));
        }
        if let Some(name) = flag.strip_prefix('-')
            && name.len() > 1
            && has_flag(command, name)
        {
            return Err(Error::Usage(format!(
                "{flag:?} has one dash and needs two; write --{name}"
            )));
        }
    }
    Ok(())
}

/// Warns about flags of the command that come after the image. This is no error, because many
/// applications have flags of the same name.
fn misplaced_flags_warning(command: &Command, image_and_args: &[&str]) -> Option<String> {
    let mut misplaced = Vec::new();
    let is_dash = |character| character == '-' || !parse::is_ascii_or_alphanumeric(character);
    for word in image_and_args
        .iter()
        .filter(|word| word.starts_with(is_dash))
    {
        let name = without_value(word).trim_start_matches(is_dash);
        let flag = format!("--{name}");
        // Nearly every application has a `--help`, and many have a `--host`.
        let is_common = flag == "--help" || GLOBAL_FLAGS.contains(&flag.as_str());
        if has_flag(command, name) && !is_common && !misplaced.contains(&flag) {
            misplaced.push(flag);
        }
    }
    misplaced.truncate(FLAGS_NAMED_MAX);
    let (last, others) = misplaced.split_last()?;
    let (flags, verb, them) = match others {
        [] => (last.clone(), "comes", "it"),
        others => (format!("{} and {last}", others.join(", ")), "come", "them"),
    };
    Some(format!(
        "{flags} {verb} after the image, so the command in the container gets {them}; write \
         {them} before the image if muster is meant, or `--` before the image if not"
    ))
}

/// Returns the values of an argument as they were typed. Empty if the command has no such argument.
fn raw_values<'a>(matches: &'a ArgMatches, id: &str) -> Vec<&'a str> {
    match matches.try_get_raw(id) {
        Ok(Some(values)) => values.filter_map(|value| value.to_str()).collect(),
        Ok(None) | Err(_) => Vec::new(),
    }
}

fn without_value(flag: &str) -> &str {
    flag.split_once('=').map_or(flag, |(name, _)| name)
}

fn command_at<'a>(root: &'a Command, path: &[String]) -> &'a Command {
    path.iter().fold(root, |command, name| {
        command.find_subcommand(name).unwrap_or(command)
    })
}

fn has_flag(command: &Command, long: &str) -> bool {
    command.get_arguments().any(|flag| is_called(flag, long))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::app;

    /// Returns the complaint about the dashes of a line that clap rejects.
    fn wrong_dashes(line: &str) -> Option<String> {
        let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
        let mut root = flags::alike(app::plain());
        let error = root
            .try_get_matches_from_mut(format!("muster {line}").split(' '))
            .expect_err("clap rejects the line");
        check_rejected(&error, &root, &words)
            .err()
            .map(|error| error.to_string())
    }

    #[test]
    fn a_value_in_a_rejected_line_is_not_taken_for_a_flag() {
        for line in [
            "service logs --search -follow --tail many web",
            "service logs --search \u{2192} --tail many web",
            "service logs --search -follow --help",
            "service create --env --privileged app:1",
            "service create --replicas=many app:1 -name many",
        ] {
            assert_eq!(wrong_dashes(line), None, "{line}");
        }
    }

    #[test]
    fn wrong_dashes_after_a_value_are_found() {
        let complaint = wrong_dashes("service create --name web -hostname db app:1");
        assert!(complaint.is_some_and(|message| message.contains("write --hostname")));
    }
}
