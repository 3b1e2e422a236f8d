//! Checks the advice in every string of the product: its commands parse, and its flags have a command.
//!
//! The sources do not show which command a message responds to. A module that serves only some commands is listed in
//! [`TYPED_COMMANDS`]. All others name a flag only as [`advice`] allows for any command. The harnesses of the tests
//! apply the same rule to the command that was really typed.

use std::{fs, path::Path};

use clap::{Arg, Command, builder::ValueParser, error::ErrorKind};

use super::documents::files_with_extension;
use crate::{
    app::{self, advice},
    flags,
    spec::words,
};

/// The directories with the product's crates.
const PRODUCT: [&str; 4] = ["agent", "cli", "manager", "proto"];
/// These crates know the typed command wherever they make a message.
const CLIENTS: [&str; 3] = ["cli/commands/", "cli/dashboard/", "cli/demo/"];
/// Stands for a value that is filled in at run time. It is a letter, because a word must begin with one.
const VALUE: char = 'Ω';
/// The words after which a quoted command is an instruction, and not only the name of a command.
const INSTRUCTIONS: [&str; 6] = ["run", "Run", "with", "use", "see", "check"];

/// The start of a path, and the commands to which the messages of those files respond.
const TYPED_COMMANDS: &[(&str, &[&str])] = &[
    ("agent/backup/src/re", &["volume restore", "stack restore"]),
    ("cli/compose/", &["up", "stack deploy"]),
    ("cli/daemon/src/api/images", &["image pull"]),
    ("cli/daemon/src/api/metrics", &["daemon"]),
    ("cli/daemon/src/doctor", &["daemon"]),
    ("cli/daemon/src/storage/", &["daemon"]),
    (
        "cli/daemon/src/transitions/",
        &["leave", "recover", "restore"],
    ),
    ("cli/daemon/src/transport/", &["daemon", "init", "join"]),
    ("manager/core/src/rejection/operation", &["volume backup"]),
    (
        "manager/core/src/stacks/conflict",
        &["up", "stack deploy", "stack rollback"],
    ),
    (
        "manager/core/src/volumes/operations/standbys/promotion",
        &["volume promote"],
    ),
    (
        "manager/core/src/volumes/operations/verification",
        &["volume verify"],
    ),
    ("manager/raft/src/platform/open_error", &["daemon"]),
    ("manager/src/api/access.rs", &["token create"]),
    (
        "manager/src/api/access/key_recipients",
        &["cluster rotate-keys"],
    ),
    ("manager/src/api/access/webhooks", &["notify add"]),
    (
        "manager/src/api/access_check/",
        &["volume backup", "volume verify"],
    ),
    ("manager/src/api/cluster/trust", &["join-token"]),
    ("manager/src/api/membership/", &["join"]),
    ("manager/src/api/nodes", &["node rm", "leave"]),
    (
        "manager/src/api/routes",
        &["cert add", "dns-zone add", "address add", "cluster update"],
    ),
    ("manager/src/api/stacks/volumes_from", &["up"]),
    ("manager/src/api/volumes.rs", &["node rm", "leave"]),
    ("manager/src/api/volumes/backup", &["volume backup"]),
    ("manager/src/api/volumes/removal", &["volume rm"]),
    (
        "manager/src/api/volumes/replacement",
        &["volume adopt", "volume import", "volume reset"],
    ),
    ("manager/src/api/volumes/restore", &["volume restore"]),
    ("manager/src/api/volumes/settings", &["volume update"]),
    (
        "manager/src/api/volumes/stack_",
        &["stack restore", "volume backup"],
    ),
    (
        "manager/src/api/volumes/store",
        &["backup-store add", "backup-store update", "volume restore"],
    ),
    (
        "manager/src/leader/operations/choice",
        &["volume restore", "volume verify"],
    ),
    ("manager/src/manager/open", &["daemon"]),
    ("manager/src/membership/join_request", &["join"]),
    ("manager/src/notifier/post", &["notify add"]),
    ("proto/types/src/backup/location", &["backup-store add"]),
    ("proto/types/src/consent", &["up", "service update"]),
    ("proto/types/src/parse/env_file", &["service create"]),
];

/// Returns the string literals of Rust code that have one line, with their escapes resolved.
fn literals(code: &str) -> Vec<String> {
    let mut found = Vec::new();
    let mut rest = code;
    while let Some(start) = rest.find(['"', '\'', '/']) {
        let (before, token) = rest.split_at(start);
        let unhashed = before.trim_end_matches('#');
        rest = if token.starts_with("//") {
            token.split_once('\n').map_or("", |(_, after)| after)
        } else if let Some(after) = ["'\"'", "'\\\"'"]
            .iter()
            .find_map(|quote| token.strip_prefix(quote))
        {
            after
        } else if !token.starts_with('"') {
            &token[1..]
        } else if unhashed.ends_with('r') {
            let end = format!("\"{}", &before[unhashed.len()..]);
            token[1..].split_once(&end).map_or("", |(_, after)| after)
        } else {
            let (literal, after) = read_literal(&token[1..]);
            found.extend(literal);
            after
        };
    }
    found
}

/// Reads up to the closing quote. Returns the literal unless it spans lines, and the code after it.
fn read_literal(code: &str) -> (Option<String>, &str) {
    let mut literal = String::new();
    let mut letters = code.chars();
    while let Some(letter) = letters.next() {
        match letter {
            '"' => break,
            '\\' => match letters.next() {
                Some('\n') => letters = letters.as_str().trim_start().chars(),
                Some('n') => literal.push(' '),
                escaped => literal.extend(escaped),
            },
            other => literal.push(other),
        }
    }
    let has_one_line = !literal.contains('\n');
    (has_one_line.then_some(literal), letters.as_str())
}

/// Replaces the arguments of a format string.
fn with_values(literal: &str) -> String {
    let mut message = String::new();
    let mut depth = 0_usize;
    for letter in literal.chars() {
        match letter {
            '{' => depth += 1,
            '}' if depth == 1 => {
                depth = 0;
                message.push(VALUE);
            }
            '}' => depth = depth.saturating_sub(1),
            other if depth == 0 => message.push(other),
            _ => {}
        }
    }
    message
}

/// Makes the parser accept any value, because the messages have placeholders.
fn without_validation(command: Command) -> Command {
    fn accept_any(argument: Arg) -> Arg {
        if argument.get_action().takes_values() {
            argument.value_parser(ValueParser::string())
        } else {
            argument
        }
    }
    command
        .mut_args(accept_any)
        .mut_subcommands(without_validation)
}

/// Returns the parser's complaint about a quoted command. An instruction must have all of its arguments.
fn complaint(parser: &mut Command, quoted: &str, is_instruction: bool) -> Option<String> {
    let mut parts = quoted.split(['|', '<', '>']).map(str::trim);
    let line = parts.find(|part| part.starts_with("muster "))?;
    let Ok(words) = words::split(line) else {
        return Some("its quotes do not match".to_owned());
    };
    let error = parser.try_get_matches_from_mut(words).err()?;
    let message = error.to_string();
    let message = message.lines().next().unwrap_or_default();
    let is_mistake = match error.kind() {
        // The value can be a command, a flag or several words.
        ErrorKind::UnknownArgument | ErrorKind::InvalidSubcommand => !message.contains(VALUE),
        ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => false,
        _ => is_instruction,
    };
    is_mistake.then(|| message.to_owned())
}

fn wrong_commands(parser: &mut Command, message: &str) -> Vec<String> {
    let mut mistakes = Vec::new();
    let mut is_instruction = false;
    let pieces: Vec<&str> = message.split('`').collect();
    for pair in pieces.chunks_exact(2) {
        let before = pair[0];
        let quoted = pair[1];
        let last_word = before.split_whitespace().next_back().unwrap_or_default();
        is_instruction = INSTRUCTIONS.contains(&last_word)
            || before.ends_with("; ")
            || is_instruction && [" or ", " and "].contains(&before);
        if let Some(complaint) = complaint(parser, quoted, is_instruction) {
            mistakes.push(format!("`{quoted}`: {complaint}"));
        }
        // The next deployment of a stack would undo the command.
        let changes_setting =
            quoted.starts_with("muster service update --") && !quoted.contains("--force");
        if changes_setting && !message.contains(advice::COMPOSE_FILE) {
            mistakes.push(format!(
                "`{quoted}`: the key of the Compose file is missing"
            ));
        }
    }
    mistakes
}

fn mistakes(parser: &mut Command, path: &str, literal: &str) -> Vec<String> {
    let message = with_values(literal);
    let mut mistakes = wrong_commands(parser, &message);
    // Other strings with flags are arguments, of this program or of another.
    let is_sentence = message.contains("; ") || message.contains(", ");
    if is_sentence && !CLIENTS.iter().any(|client| path.starts_with(client)) {
        let listed = TYPED_COMMANDS
            .iter()
            .filter(|(start, _)| path.starts_with(start));
        let typed: Vec<&str> = listed
            .flat_map(|(_, commands)| commands.iter().copied())
            .collect();
        for flag in advice::foreign_flags(parser, &typed, &message) {
            mistakes.push(format!(
                "{flag} may not be a flag of the typed command: {message}"
            ));
        }
    }
    mistakes
}

/// Returns the code before the module of unit tests, or nothing for a file of tests.
fn product_code<'a>(path: &str, code: &'a str) -> &'a str {
    let marks = ["/tests/", "/tests.rs", "_tests.rs", "/testing", "/benches/"];
    if marks.iter().any(|mark| path.contains(mark)) {
        return "";
    }
    code.split_once("mod tests {")
        .map_or(code, |(product, _)| product)
}

fn parser() -> Command {
    without_validation(flags::alike(app::plain()))
}

#[test]
fn literals_are_found_in_code() {
    let code =
        "a('\"', r#\"raw \" b\"#); // \"no\"\nb::<'a>(\"one \\\n   line {x}\", \"two\nlines\")";
    assert_eq!(literals(code), ["one line {x}"]);
}

#[test]
fn wrong_advice_in_a_message_is_found() {
    let mut parser = parser();
    for (literal, count) in [
        ("no service; `muster service ls` lists them", 0),
        ("no service; `muster services` lists them", 1),
        ("the file that `muster backup` wrote", 0),
        ("it is lost; run `muster volume reset`", 1),
        ("it is lost; run `muster volume reset {name}`", 0),
        ("it is lost; run `muster volume reset --colour {name}`", 1),
        ("it is in use; add --force", 1),
        ("it is in use; run `muster volume rm --force {name}`", 0),
        ("it is full; give the daemon another --data-dir", 0),
        (
            "it is too long; run `muster service update --hostname NAME {service}`",
            1,
        ),
        ("it has no user; add --user, or user to the Compose file", 0),
    ] {
        let found = mistakes(&mut parser, "manager/core/src/shared.rs", literal);
        assert_eq!(found.len(), count, "{literal}: {found:?}");
    }
}

#[test]
fn advice_in_the_sources_parses() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"))
        .ancestors()
        .nth(2)
        .expect("the workspace");
    let mut files = Vec::new();
    for directory in PRODUCT {
        files_with_extension(&root.join(directory), "rs", &mut files);
    }
    let mut parser = parser();
    let mut found = Vec::new();
    let mut quoting = 0;
    for file in &files {
        let path = file
            .strip_prefix(root)
            .expect("a file of the workspace")
            .to_string_lossy();
        let code = fs::read_to_string(file).expect("a text file");
        for literal in literals(product_code(&path, &code)) {
            quoting += usize::from(literal.contains("`muster "));
            for mistake in mistakes(&mut parser, &path, &literal) {
                found.push(format!("{path}: {mistake}"));
            }
        }
    }
    assert!(quoting > 300, "only {quoting} strings quote a command");
    assert!(found.is_empty(), "\n{}\n", found.join("\n"));
}
