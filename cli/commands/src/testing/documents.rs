//! Checks that the `muster` commands in all Markdown files are accepted by the parser.
//!
//! A line of a code block must be a complete command. A code span may leave out arguments, but its
//! subcommands and flags must exist.

use std::{
    fs, mem,
    path::{Path, PathBuf},
};

use clap::error::ErrorKind;

use crate::{app, flags};

pub(super) fn files_with_extension(directory: &Path, extension: &str, found: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(directory).expect("a directory of the repository") {
        let path = entry.expect("an entry of it").path();
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        if path.is_dir() && name != "target" && !name.starts_with('.') {
            files_with_extension(&path, extension, found);
        } else if path.extension().is_some_and(|ending| ending == extension) {
            found.push(path);
        }
    }
}

/// Returns the lines of the code blocks, and the code spans.
fn code(markdown: &str) -> (Vec<String>, Vec<String>) {
    let mut lines = Vec::new();
    let mut prose = String::new();
    let mut is_fenced = false;
    for line in markdown.replace("\\\n", "").lines() {
        if line.trim_start().starts_with("```") {
            is_fenced = !is_fenced;
        } else if is_fenced || line.starts_with("    ") {
            lines.push(line.trim().to_owned());
        } else {
            prose.push_str(line.trim());
            prose.push(' ');
        }
    }
    let spans = prose.split('`').skip(1).step_by(2);
    (lines, spans.map(|span| span.replace("\\|", "|")).collect())
}

/// Splits a line of shell into simple commands, and these into words. A comment or a second column
/// ends the line.
fn simple_commands(line: &str) -> Vec<Vec<String>> {
    let mut commands = Vec::new();
    let mut words = Vec::new();
    let mut word = None::<String>;
    let mut quote = None;
    let line = line.split(" #").next().unwrap_or_default();
    let line = line.split("   ").next().unwrap_or_default();
    for letter in line.chars().chain([';']) {
        match (quote, letter) {
            (Some(open), _) if letter == open => quote = None,
            (None, '"' | '\'') => {
                quote = Some(letter);
                word.get_or_insert_default();
            }
            (None, ' ') => words.extend(word.take()),
            (None, '|' | ';' | '&' | '<' | '>' | '(' | ')') => {
                words.extend(word.take());
                commands.push(mem::take(&mut words));
            }
            _ => word.get_or_insert_default().push(letter),
        }
    }
    commands
}

/// Returns the invocations of `muster` in a line of shell.
fn invocations(line: &str) -> Vec<Vec<String>> {
    let invocation = |words: Vec<String>| {
        let mut rest = words.as_slice();
        loop {
            let skipped = match rest.first()?.as_str() {
                "muster" => return Some(rest.to_vec()),
                "ssh" => 2,
                "$" | "sudo" | "do" => 1,
                // A variable, or a prompt.
                word if word.contains('=') || word.ends_with('#') => 1,
                _ => return None,
            };
            rest = rest.get(skipped..)?;
        }
    };
    let commands = simple_commands(line).into_iter();
    commands.filter_map(invocation).collect()
}

/// Returns the parser's message for each wrong command of a document.
fn mistakes(parser: &mut clap::Command, markdown: &str) -> Vec<String> {
    let (lines, spans) = code(markdown);

    let lines = lines.iter().map(|line| (line, true));
    let mut mistakes = Vec::new();
    for (line, is_complete) in lines.chain(spans.iter().map(|span| (span, false))) {
        for mut words in invocations(line) {
            // The binary starts this process before it parses the command line.
            if words.get(1).is_some_and(|word| word == "ingress-process") {
                continue;
            }
            if let Some(position) = app::usage::compose::position(parser, &words[1..]) {
                words.remove(position + 1);
            }
            let has_placeholder = line.contains(['…', '$']);
            words.retain(|word| word != "…");
            let Err(error) = parser.try_get_matches_from_mut(&words) else {
                continue;
            };
            let is_mistake = match error.kind() {
                ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => false,
                ErrorKind::UnknownArgument | ErrorKind::InvalidSubcommand => true,
                ErrorKind::ValueValidation => is_complete && !has_placeholder,
                _ => is_complete,
            };
            if is_mistake {
                let message = error.to_string();
                let message = message.lines().next().unwrap_or_default();
                mistakes.push(format!("{line}: {message}"));
            }
        }
    }
    mistakes
}

#[test]
fn wrong_commands_in_a_document_are_found() {
    let mut parser = flags::alike(app::plain());
    for (markdown, count) in [
        ("    host1# muster node ls --format '{{.ID}} | x'  # all", 0),
        ("    systemctl restart muster --now", 0),
        ("Run `muster service\nps`.", 0),
        ("Run `muster service\nps --colour`.", 1),
        ("    muster service ps", 1),
        ("```\nid=$(ssh host1 sudo muster nodes)\n```", 1),
        ("    A=1 muster node ls \\\n --colour; muster nodes", 2),
    ] {
        assert_eq!(mistakes(&mut parser, markdown).len(), count, "{markdown}");
    }
}

#[test]
fn commands_in_documents_parse() {
    let mut files = Vec::new();
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2);
    files_with_extension(root.expect("the workspace"), "md", &mut files);
    assert!(files.iter().any(|file| file.ends_with("docs/services.md")));
    let mut parser = flags::alike(app::plain());
    let mut found = Vec::new();
    // The reference is generated from the parser. It has usage patterns beside the commands.
    for file in files.iter().filter(|file| !file.ends_with("commands.md")) {
        let markdown = fs::read_to_string(file).expect("a text file");
        for mistake in mistakes(&mut parser, &markdown) {
            found.push(format!("{}: {mistake}", file.display()));
        }
    }
    assert!(found.is_empty(), "\n{}\n", found.join("\n"));
}
