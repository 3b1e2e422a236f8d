//! Transcripts of a terminal. A line that begins with `$ ` is run, and the lines below it are its
//! expected output.
//!
//! Ids, times and the width of columns differ between two runs, so both sides are compared without
//! them. `~ words` expects a line that contains the words, for messages that versions of a client
//! phrase differently. Commands that change nothing are repeated until they print what is expected,
//! because a cluster needs time to follow a change.

use std::{path::Path, process::Command};

use muster_lab::wait;
use muster_tests::daemon::Daemon;

use super::{client, said};

/// Length of an id, and of the part of it that tables show.
const ID: [usize; 2] = [25, 12];
/// Subcommands of `docker` that change nothing.
const READING: &[&str] = &["ls", "ps", "inspect", "services", "logs", "info"];

struct Exchange<'a> {
    command: &'a str,
    expected: Vec<&'a str>,
}

/// Runs a transcript with the version of docker's command line that is in the directory `bin_dir`.
pub(super) fn replay(transcript: &str, daemon: &Daemon, bin_dir: &Path, home: &Path) {
    for exchange in exchanges(transcript) {
        let run = || {
            let mut shell: Command = client("sh", daemon, home);
            let path = std::env::var("PATH").unwrap_or_default();
            shell.env("PATH", format!("{}:{path}", bin_dir.display()));
            let output = shell.args(["-c", exchange.command]).output();
            normalized(&said(&output.expect("a shell runs")))
        };
        let check = |printed: String| {
            if matches(&exchange.expected, &printed) {
                Ok(())
            } else {
                Err(format!(
                    "$ {}\n--- expected\n{}\n--- printed\n{printed}",
                    exchange.command,
                    exchange.expected.join("\n")
                ))
            }
        };
        if reads(exchange.command) {
            wait::until("the expected output", || {
                check(run()).map_err(VerbatimOutput)
            });
        } else if let Err(difference) = check(run()) {
            panic!("{difference}\n{}", daemon.log());
        }
    }
}

/// Shows text as it is in a message about a condition that was waited for in vain.
struct VerbatimOutput(String);

impl std::fmt::Debug for VerbatimOutput {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str(&self.0)
    }
}

fn exchanges(transcript: &str) -> Vec<Exchange<'_>> {
    let mut exchanges: Vec<Exchange<'_>> = Vec::new();
    for line in transcript.lines() {
        match (line.strip_prefix("$ "), exchanges.last_mut()) {
            (Some(command), _) => exchanges.push(Exchange {
                command,
                expected: Vec::new(),
            }),
            (None, Some(exchange)) if !line.is_empty() => exchange.expected.push(line),
            // Comments are at the beginning.
            (None, _) => {}
        }
    }
    exchanges
}

fn reads(command: &str) -> bool {
    let words: Vec<&str> = command.split(' ').take(3).collect();
    words[0] == "docker" && words[1..].iter().any(|word| READING.contains(word))
}

fn matches(expected: &[&str], printed: &str) -> bool {
    let printed: Vec<&str> = printed.lines().collect();
    printed.len() == expected.len()
        && expected.iter().zip(printed).all(|(expected, printed)| {
            match expected.strip_prefix("~ ") {
                Some(words) => printed.contains(words),
                None => *expected == printed,
            }
        })
}

/// Replaces everything that differs between two runs, and leaves out empty lines.
fn normalized(printed: &str) -> String {
    let lines = printed.lines().map(|line| {
        let line = line.replace('\t', " ");
        let columns = line
            .split("  ")
            .map(str::trim)
            .filter(|column| !column.is_empty());
        let indent = match line.len() - line.trim_start().len() {
            0 => "",
            1 => " ",
            2.. => "  ",
        };
        let columns: Vec<String> = columns
            .map(|column| without_ids(&without_time(column)))
            .collect();
        format!("{indent}{}", columns.join("  "))
    });
    let lines: Vec<String> = lines.filter(|line| !line.trim().is_empty()).collect();
    lines.join("\n")
}

fn without_ids(column: &str) -> String {
    let is_of_id = |letter: char| letter.is_ascii_lowercase() || letter.is_ascii_digit();
    let mut shown = String::new();
    let mut rest = column;
    while !rest.is_empty() {
        let end = rest.find(|letter| !is_of_id(letter)).unwrap_or(rest.len());
        let (word, after) = rest.split_at(end);
        let is_id = word.len() == ID[0]
            || word.len() == ID[1] && (word.len() == column.len() || after.starts_with('@'));
        shown += if is_id { "ID" } else { word };
        let next = after.chars().next();
        shown.extend(next);
        rest = &after[next.map_or(0, char::len_utf8)..];
    }
    shown
}

/// Replaces a date by `TIME`, and `2 minutes ago` and the like by `AGO`.
fn without_time(column: &str) -> String {
    const WORDS: &[&str] = &[
        "less", "than", "about", "a", "an", "second", "seconds", "minute", "minutes", "hour",
        "hours",
    ];
    let is_year = |year: &str| year.len() == 4 && year.parse::<u32>().is_ok();
    if column
        .split_once('-')
        .is_some_and(|(year, _)| is_year(year))
    {
        return "TIME".to_owned();
    }
    let Some(rest) = column.strip_suffix(" ago") else {
        return column.to_owned();
    };
    let is_of_age =
        |word: &&str| WORDS.contains(&word.to_lowercase().as_str()) || word.parse::<u32>().is_ok();
    let words: Vec<&str> = rest.split(' ').collect();
    let age = words
        .iter()
        .rev()
        .take_while(|word| is_of_age(word))
        .count();
    let mut words = words[..words.len() - age].to_vec();
    words.push("AGO");
    words.join(" ")
}

#[test]
fn output_is_compared_without_ids_and_times() {
    let printed = "ID             NAME    CREATED\n\
                   xu7vnqr01x9p   web     Less than a second ago\n\n\
                   web.1.xu7vnqr01x9p@host1    | 2 lines   Running 12 seconds ago\n\
                   (id: zi0oeotilocigv50t2oyqtkxm)\n\
                   Created at:\t\t2026-12-24 05:50:02.54094282 +0000 utc\n";
    let expected = [
        "ID  NAME  CREATED",
        "ID  web  AGO",
        "~ web.1.ID@host1",
        "(id: ID)",
        "Created at:  TIME",
    ];
    let printed = normalized(printed);
    assert!(matches(&expected, &printed), "{printed}");
    assert!(!matches(&expected[..3], &printed));
    assert!(
        reads("docker service ls") && reads("docker inspect web") && !reads("docker stack rm ls")
    );
}
