//! Generates `docs/commands.md` from the help pages, and checks that the file is up to date.

use std::collections::BTreeMap;

use clap::{Command, builder::StyledStr};

use super::{HelpLength, fixed, page, tests::filled};
use crate::{app, out::Screen};

const INTRODUCTION: &str = "# Commands

Each section has the page that `-h` prints, followed by the details that `--help` adds. The global options of
[`muster`](#muster) apply to all commands.

This file is generated. After a change of the help, run `UPDATE_EXPECT=1 cargo test -p muster-cli reference`.

| Command | Subcommands |
|---|---|
";

#[derive(Default)]
struct Reference {
    sections: String,
    /// The first command that has each flag with each explanation. Later commands link to it.
    explained: BTreeMap<(String, String), String>,
}

impl Reference {
    /// Adds the sections of a command and of its subcommands.
    fn add(&mut self, command: &Command, path: &[String]) {
        let name = format!("muster {}", path.join(" ")).trim_end().to_owned();
        let short = page(path, HelpLength::Short, Screen::Lines);
        let paragraphs = short.trim_end().split("\n\n");
        let mut paragraphs: Vec<String> = paragraphs
            .filter(|paragraph| path.is_empty() || !paragraph.starts_with("Global options:"))
            .map(str::to_owned)
            .collect();
        let about = details(command.get_about(), command.get_long_about());
        paragraphs.extend(about.map(|about| format!("Description:\n{about}")));

        let mut links = String::new();
        for arg in command.get_arguments().filter(|arg| !arg.is_hide_set()) {
            let flag = arg.get_long().map(|long| format!("--{long}"));
            assert!(
                flag.as_ref().is_none_or(|flag| short.contains(flag)),
                "`{name} -h` lacks {flag:?}"
            );
            let Some(text) = details(arg.get_help(), arg.get_long_help()) else {
                continue;
            };
            let flag = flag.unwrap_or_else(|| arg.get_id().as_str().to_uppercase());
            let key = (flag.clone(), text.clone());
            let first = self.explained.entry(key).or_insert_with(|| name.clone());
            if *first == name {
                paragraphs.push(format!("{flag}:\n{text}"));
            } else {
                links += &format!("- `{flag}`: see {}\n", link(first, first));
            }
        }

        let level = if path.len() > 1 { "###" } else { "##" };
        let text = paragraphs.join("\n\n");
        self.sections += &format!("\n{level} {name}\n\n```text\n");
        for line in text.lines() {
            self.sections += &format!("{}\n", line.trim_end());
        }
        self.sections += "```\n";
        if !links.is_empty() {
            self.sections += &format!("\n{links}");
        }
        for below in visible(command) {
            self.add(below, &[path, &[below.get_name().to_owned()]].concat());
        }
    }
}

fn visible(command: &Command) -> impl Iterator<Item = &Command> {
    command
        .get_subcommands()
        .filter(|below| !below.is_hide_set())
}

/// Returns what the long help adds to the short one, wrapped and indented.
fn details(short: Option<&StyledStr>, long: Option<&StyledStr>) -> Option<String> {
    let short = short.map(fixed).unwrap_or_default();
    let long = fixed(long?);
    let added = match long.split_once("\n\n") {
        Some((first, rest)) if first.trim_end_matches('.') == short => rest,
        None if long.trim_end_matches('.') == short => return None,
        Some(_) | None => &long,
    };
    let wrapped: Vec<String> = added.lines().map(filled).collect();
    Some(format!("  {}", wrapped.join("\n").replace('\n', "\n  ")))
}

fn link(text: &str, section: &str) -> String {
    format!("[`{text}`](#{})", section.replace(' ', "-"))
}

#[test]
fn the_reference_matches_the_help() {
    let root = app::plain();
    let mut text = INTRODUCTION.to_owned();
    for command in visible(&root) {
        let name = format!("muster {}", command.get_name());
        let below = visible(command).map(Command::get_name);
        let below: Vec<String> = below
            .map(|below| link(below, &format!("{name} {below}")))
            .collect();
        text += &format!("| {} | {} |\n", link(&name, &name), below.join(", "));
    }
    let mut reference = Reference::default();
    reference.add(&root, &[]);
    expect_test::expect_file!["../../../../../docs/commands.md"]
        .assert_eq(&(text + &reference.sections));
}
