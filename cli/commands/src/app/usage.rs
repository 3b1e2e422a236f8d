//! Explains mistakes in a command line, and suggests what to type instead.
//!
//! Clap finds most mistakes, and [`explain`] writes the message. It names a value once, shows the
//! usage line of the help, and adds a tip only if the tip leads to the intended command. [`check`]
//! finds the lines that clap would accept, or reject for the wrong reason.
//! the wrong reason.

mod docker;
pub(crate) mod hosts;
pub(crate) mod line;
mod similar;

use std::{error::Error as _, fmt::Write as _};

use clap::{
    Arg, Command,
    builder::StyledStr,
    error::{ContextKind, ContextValue, ErrorKind},
};
use docker::Equivalent;
use line::{CommandLine, WordKind, is_called};
use muster_types::parse::{ParseError, is_long_dash};
use similar::similar;

use crate::{app::help, error::Error, flags::reason, format::text::one_line};

/// Commands that cannot be undone. They are never suggested.
const NEVER_GUESSED: &[&str] = &["leave", "recover", "remove", "restore", "rm"];
/// Maximum number of flags that one warning names.
const FLAGS_NAMED_MAX: usize = 3;
/// Clap's suffix for a switch that may have a truth value. The help does not show it either.
const TRUTH_VALUE: &str = "[=<BOOL>]";

/// Rejects flags with wrong dashes, and returns warnings. `root` is the top-level command.
pub(crate) fn check(root: &Command, line: &CommandLine<'_>) -> Result<Vec<String>, Error> {
    let command = at(root, &line.path);
    let flags = || command.get_arguments().chain(root.get_arguments());
    for (kind, word) in &line.words {
        match kind {
            WordKind::Flag | WordKind::Argument => {}
            WordKind::Value | WordKind::Literal | WordKind::Program => continue,
        }
        if let Some(name) = after_long_dash(word) {
            let dashes = if name.chars().count() == 1 { "-" } else { "--" };
            return Err(Error::Usage(format!(
                "{word:?} begins with a long dash, which chats and word processors make of two \
                 short ones; write {dashes}{}",
                one_line(name)
            )));
        }
        let name = word
            .strip_prefix('-')
            .filter(|rest| !rest.starts_with('-'))
            .map(bare)
            .unwrap_or_default();
        if name.len() > 1 && flags().any(|flag| is_called(flag, name)) {
            return Err(Error::Usage(format!(
                "{word:?} has one dash and needs two; write --{name}"
            )));
        }
    }
    Ok(misplaced(command, line).into_iter().collect())
}

/// Warns about flags of the command that come after the image. This is no error, because many
/// applications have flags of the same name.
fn misplaced(command: &Command, line: &CommandLine<'_>) -> Option<String> {
    let mut named: Vec<String> = Vec::new();
    for word in line.of(WordKind::Program) {
        let name = after_long_dash(word)
            .or_else(|| word.strip_prefix('-'))
            .unwrap_or_default();
        let name = bare(name.trim_start_matches('-'));
        let flag = format!("--{name}");
        if name.len() > 1
            && command.get_arguments().any(|flag| is_called(flag, name))
            && !named.contains(&flag)
        {
            named.push(flag);
        }
    }
    named.truncate(FLAGS_NAMED_MAX);
    let (last, others) = named.split_last()?;
    let (flags, verb, them) = match others {
        [] => (last.clone(), "comes", "it"),
        others => (format!("{} and {last}", others.join(", ")), "come", "them"),
    };
    Some(format!(
        "{flags} {verb} after the image, so the command in the container gets {them}; write \
         {them} before the image if muster is meant, or `--` before the image if not"
    ))
}

/// Returns the name after the dashes if the first dash is a long one.
fn after_long_dash(word: &str) -> Option<&str> {
    let name = word
        .strip_prefix(is_long_dash)?
        .trim_start_matches('-')
        .trim_start_matches(is_long_dash);
    Some(name).filter(|name| !name.is_empty())
}

/// Returns the flag without its equals sign and value.
fn bare(flag: &str) -> &str {
    flag.split_once('=').map_or(flag, |(name, _)| name)
}

/// Returns the command at this path.
fn at<'a>(root: &'a Command, path: &[String]) -> &'a Command {
    path.iter().fold(root, |command, name| {
        command.find_subcommand(name).unwrap_or(command)
    })
}

/// Returns the message for a line that clap rejects.
pub(crate) fn explain(mut error: clap::Error, root: &Command, line: &CommandLine<'_>) -> StyledStr {
    for kind in [
        ContextKind::InvalidArg,
        ContextKind::InvalidValue,
        ContextKind::InvalidSubcommand,
        ContextKind::PriorArg,
    ] {
        match error.remove(kind) {
            Some(ContextValue::String(text)) => {
                _ = error.insert(kind, ContextValue::String(plain(&text)))
            }
            Some(ContextValue::Strings(texts)) => {
                let texts = texts.iter().map(|text| plain(text)).collect();
                error.insert(kind, ContextValue::Strings(texts));
            }
            Some(other) => _ = error.insert(kind, other),
            None => {}
        }
    }
    if error.kind() == ErrorKind::ValueValidation {
        return rejected_value(&error, root);
    }
    // Clap's own usage line shows every flag that was typed as if it were required.
    if error.remove(ContextKind::Usage).is_some() {
        error.insert(
            ContextKind::Usage,
            ContextValue::StyledStr(help::usage(&line.path)),
        );
    }
    let tip = match error.kind() {
        ErrorKind::UnknownArgument => flag_tip(root, line, &said(&error, ContextKind::InvalidArg)),
        ErrorKind::InvalidSubcommand => {
            command_tip(root, line, &said(&error, ContextKind::InvalidSubcommand))
        }
        _ => return error.render(),
    };
    error.remove(ContextKind::SuggestedArg);
    error.remove(ContextKind::SuggestedSubcommand);
    error.remove(ContextKind::Suggested);
    if let Some(tip) = tip {
        error.insert(
            ContextKind::Suggested,
            ContextValue::StyledStrs(vec![tip.into()]),
        );
    }
    error.render()
}

/// Removes control characters, and shows switches like the help does.
fn plain(text: &str) -> String {
    one_line(text).replace(TRUTH_VALUE, "")
}

fn said(error: &clap::Error, kind: ContextKind) -> String {
    match error.get(kind) {
        Some(ContextValue::String(text)) => text.clone(),
        Some(_) | None => String::new(),
    }
}

/// Returns the message for an invalid value. A [`ParseError`] also names the value, so only its
/// reason is used.
fn rejected_value(error: &clap::Error, root: &Command) -> StyledStr {
    let why = match error.source() {
        Some(source) => source
            .downcast_ref::<ParseError>()
            .map_or_else(|| source.to_string(), reason),
        None => String::new(),
    };
    let styles = root.get_styles();
    let bad = styles.get_error();
    let literal = styles.get_literal();
    let invalid = styles.get_invalid();
    let value = said(error, ContextKind::InvalidValue);
    let flag = said(error, ContextKind::InvalidArg);
    let mut text = StyledStr::new();
    // Writing to memory does not fail.
    let _ = write!(
        text,
        "{bad}error:{bad:#} invalid value '{invalid}{value}{invalid:#}' for \
         '{literal}{flag}{literal:#}': {}\n\nFor more information, try \
         '{literal}--help{literal:#}'.\n",
        one_line(&why)
    );
    text
}

/// Returns a tip for `typed`, which is an unknown flag with its dashes.
fn flag_tip(root: &Command, line: &CommandLine<'_>, typed: &str) -> Option<String> {
    let command = at(root, &line.path);
    let name = bare(typed.trim_start_matches('-'));
    let has = |name: &str| command.get_arguments().any(|flag| is_called(flag, name));
    if !typed.starts_with('-') || name.is_empty() {
        return None;
    }
    // `-e` of `service create` is `--env`, which `service update` has as `--env-add`.
    let sibling = line
        .path
        .split_last()
        .map(|(_, parents)| at(root, parents))
        .and_then(|all| all.find_subcommand("create"));
    let long = sibling
        .and_then(|create| create.get_arguments().find(|flag| is_letter(flag, name)))
        .and_then(Arg::get_long);
    if let Some(last) = line.path.last().filter(|_| has(name)) {
        return Some(format!("write `{}` after `{last}`", bare(typed)));
    }
    let meant = |name: &str| {
        [name.to_owned(), format!("{name}-add")]
            .into_iter()
            .find(|name| has(name))
    };
    if let Some(here) = docker::flag(&line.path, name) {
        return instead(here, meant);
    }
    let base = name
        .strip_suffix("-add")
        .or_else(|| name.strip_suffix("-rm"));
    if let Some(flag) = [Some(name), base, long]
        .into_iter()
        .flatten()
        .find_map(meant)
    {
        return Some(format!("use `--{flag}`"));
    }
    // After a single dash clap reports the first letter only.
    let whole = line
        .of(WordKind::Flag)
        .find(|word| !typed.starts_with("--") && word.starts_with(typed));
    let wanted = whole.map_or(name, |word| bare(word.trim_start_matches('-')));
    let removes = wanted.ends_with("rm");
    let names = command
        .get_arguments()
        .filter(|flag| !flag.is_hide_set())
        .filter_map(Arg::get_long);
    let near = similar(
        wanted,
        names.filter(|name| removes || !name.ends_with("-rm")),
    );
    similar_ones(
        &near
            .iter()
            .map(|name| format!("--{name}"))
            .collect::<Vec<_>>(),
    )
}

fn is_letter(flag: &Arg, name: &str) -> bool {
    flag.get_short()
        .is_some_and(|letter| name.chars().eq([letter]))
}

fn instead(here: Equivalent, meant: impl Fn(&str) -> Option<String>) -> Option<String> {
    match here {
        Equivalent::Command(command) => Some(format!("use `muster {command}`")),
        Equivalent::Flag(flag) => meant(flag).map(|flag| format!("use `--{flag}`")),
        Equivalent::Missing(text) => Some(text.to_owned()),
    }
}

/// Returns a tip for `typed`, which is an unknown command. The words after it distinguish between
/// `swarm init` and `swarm join`.
fn command_tip(root: &Command, line: &CommandLine<'_>, typed: &str) -> Option<String> {
    let behind = line
        .of(WordKind::Argument)
        .skip_while(|word| *word != typed)
        .skip(1);
    let words: Vec<&str> = std::iter::once(typed).chain(behind).collect();
    let whole: Vec<&str> = line.path.iter().map(String::as_str).chain(words).collect();
    if let Some(here) = docker::command(&whole) {
        return instead(here, |_| None);
    }
    if line.path.is_empty() {
        let groups = root
            .get_subcommands()
            .filter(|group| group.find_subcommand(typed).is_some());
        let lines: Vec<String> = groups
            .map(|group| format!("muster {} {typed}", group.get_name()))
            .collect();
        if !lines.is_empty() {
            return Some(format!("use {}", listed(&lines)));
        }
    }
    let visible = at(root, &line.path)
        .get_subcommands()
        .filter(|command| !command.is_hide_set());
    let names = visible.flat_map(|command| {
        std::iter::once(command.get_name()).chain(command.get_visible_aliases())
    });
    let near = similar(typed, names.filter(|name| !NEVER_GUESSED.contains(name)));
    similar_ones(
        &near
            .iter()
            .map(|name| (*name).to_owned())
            .collect::<Vec<_>>(),
    )
}

fn similar_ones(names: &[String]) -> Option<String> {
    (!names.is_empty()).then(|| format!("did you mean {}?", listed(names)))
}

/// Returns text such as `a`, `b` or `c`, with the backticks.
fn listed(names: &[String]) -> String {
    let quoted: Vec<String> = names.iter().map(|name| format!("`{name}`")).collect();
    match quoted.split_last() {
        Some((last, others)) if !others.is_empty() => format!("{} or {last}", others.join(", ")),
        Some((last, _)) => last.clone(),
        None => String::new(),
    }
}
