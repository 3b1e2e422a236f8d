//! The pages that `--help` shows.
//!
//! Switches are shown without their optional truth value. Clap wraps paragraphs at the width of the
//! terminal. Examples and commands are never broken so that they can be copied.

mod groups;
#[cfg(test)]
mod reference;

use std::any::TypeId;

use clap::{Arg, ArgAction, Command, builder::StyledStr};

use crate::{app, out::Screen};

/// Maximum width in characters. Longer lines are hard to read.
const WIDTH_MAX: usize = 100;
/// A space at which clap does not break a line.
const FIXED_SPACE: char = '\u{a0}';

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HelpLength {
    /// `-h`
    Short,
    /// `--help`
    Long,
}

impl HelpLength {
    /// Returns the length that a request for help asks for.
    pub(crate) fn requested(words: &[String]) -> Self {
        if words.iter().any(|word| word == "--help" || word == "help") {
            HelpLength::Long
        } else {
            HelpLength::Short
        }
    }
}

/// Returns the help page of the command at this path.
pub(crate) fn page(path: &[String], length: HelpLength, screen: Screen) -> String {
    // Without a terminal the width has to be constant.
    let set_width = |command: Command| match screen {
        Screen::Terminal => command.max_term_width(WIDTH_MAX),
        Screen::Lines => command.term_width(WIDTH_MAX),
    };
    let mut root = set_width(laid_out(app::plain()));
    if path.is_empty() {
        root = groups::grouped(root, set_width);
    }
    root.build();
    let command = at(&mut root, path);
    let text = match length {
        HelpLength::Short => command.render_help(),
        HelpLength::Long => command.render_long_help(),
    };
    shown(&text, screen).replace(FIXED_SPACE, " ")
}

pub(crate) fn shown(text: &StyledStr, screen: Screen) -> String {
    match screen {
        Screen::Terminal => text.ansi().to_string(),
        Screen::Lines => text.to_string(),
    }
}

fn at<'a>(root: &'a mut Command, path: &[String]) -> &'a mut Command {
    path.iter().fold(root, |command, name| {
        command
            .find_subcommand_mut(name)
            .expect("the path was found before")
    })
}

fn laid_out(mut command: Command) -> Command {
    if let Some(text) = command.get_about().map(fixed) {
        command = command.about(text);
    }
    if let Some(text) = command.get_long_about().map(fixed) {
        command = command.long_about(text);
    }
    if let Some(text) = command.get_after_help().map(fixed) {
        command = command.after_help(text);
    }
    command.mut_args(flag).mut_subcommands(laid_out)
}

fn flag(mut arg: Arg) -> Arg {
    if arg.is_require_equals_set() && arg.get_value_parser().type_id() == TypeId::of::<bool>() {
        let no_names: [&str; 0] = [];
        arg = arg
            .require_equals(false)
            .num_args(0)
            .value_names(no_names)
            .action(ArgAction::SetTrue);
    }
    if let Some(text) = arg.get_help().map(fixed) {
        arg = arg.help(text);
    }
    if let Some(text) = arg.get_long_help().map(fixed) {
        arg = arg.long_help(text);
    }
    arg
}

/// Joins the lines of each paragraph so that only clap wraps them. Keeps clap from breaking
/// indented lines and text in backticks or braces.
fn fixed(text: &StyledStr) -> String {
    let mut fixed = String::new();
    let mut follows_text = false;
    for (at, line) in text.to_string().lines().enumerate() {
        let is_text = !line.is_empty() && !line.starts_with(' ');
        if at > 0 {
            fixed.push(if is_text && follows_text { ' ' } else { '\n' });
        }
        fixed.push_str(line);
        follows_text = is_text;
    }
    let mut is_quoted = false;
    let mut braces = 0_u32;
    let mut is_indented = false;
    let mut before = '\n';
    let keep = |letter: char| {
        match letter {
            '`' => is_quoted = !is_quoted,
            '{' => braces += 1,
            '}' => braces = braces.saturating_sub(1),
            '\n' => is_indented = false,
            ' ' if before == '\n' => is_indented = true,
            _ => {}
        }
        before = letter;
        if letter == ' ' && (is_quoted || braces > 0 || is_indented) {
            FIXED_SPACE
        } else {
            letter
        }
    };
    fixed.chars().map(keep).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pages(check: impl Fn(&str, &Command, &str)) {
        fn walk(command: &Command, path: &[String], check: &impl Fn(&str, &Command, &str)) {
            for length in [HelpLength::Short, HelpLength::Long] {
                let page = page(path, length, Screen::Lines);
                check(
                    &format!("muster {} {length:?}", path.join(" ")),
                    command,
                    &page,
                );
            }
            for below in command.get_subcommands() {
                walk(
                    below,
                    &[path, &[below.get_name().to_owned()]].concat(),
                    check,
                );
            }
        }
        walk(&app::plain(), &[], &check);
    }

    #[muster_lab::test(full)]
    fn examples_stand_as_they_are_written() {
        pages(|name, command, page| {
            let after = command
                .get_after_help()
                .map(ToString::to_string)
                .unwrap_or_default();
            for line in after.lines().filter(|line| line.starts_with(' ')) {
                assert!(
                    page.lines().any(|shown| shown == line),
                    "{name} breaks {line:?}:\n{page}"
                );
            }
        });
    }

    /// Wraps a paragraph so that no line has room for another word.
    pub(super) fn filled(paragraph: &str) -> String {
        let mut lines = vec![String::new()];
        for word in paragraph.split(' ') {
            let line = lines.last_mut().expect("one at least");
            if line.is_empty() || line.chars().count() + 1 + word.chars().count() <= WIDTH_MAX {
                *line = format!("{line} {word}").trim_start().to_owned();
            } else {
                lines.push(word.to_owned());
            }
        }
        lines.join("\n").replace(FIXED_SPACE, " ")
    }

    #[muster_lab::test(full)]
    fn text_is_wrapped_once() {
        pages(|name, command, page| {
            let after = command.get_after_help().map(fixed).unwrap_or_default();
            for paragraph in after.lines().filter(|line| !line.starts_with(FIXED_SPACE)) {
                assert!(
                    page.contains(&filled(paragraph)),
                    "{name} breaks {paragraph:?}:\n{page}"
                );
            }
        });
    }

    #[muster_lab::test(full)]
    fn a_switch_is_shown_without_its_value() {
        pages(|name, _, page| assert!(!page.contains("BOOL>]"), "{name}:\n{page}"));
    }
}
