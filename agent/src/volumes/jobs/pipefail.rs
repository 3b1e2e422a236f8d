//! Rewrites a shell command so that it fails if any of its parts fails.
//!
//! [`super::command`] applies [`enable`] to the commands of dumps and verifications. Without it, `dump | gzip` would
//! succeed with nothing but a header, and `dump first; dump second` with half of the data. Only the line that follows
//! a shell's `-c` is changed. This module is not a full parser of shell syntax, and it does no IO.

/// Programs that pass the argument after `-c` to a shell.
const SHELLS: [&str; 7] = ["sh", "ash", "dash", "bash", "zsh", "su", "runuser"];

fn is_shell(word: &str) -> bool {
    word.rsplit('/')
        .next()
        .is_some_and(|name| SHELLS.contains(&name))
}

/// What the single `|` characters of a line can mean. A `||` does not count.
#[derive(Debug, Default, PartialEq)]
struct PipeCharacters {
    /// The shell that runs the line may read one of them as a pipe.
    may_be_pipe: bool,
    /// One of them is in quotes, so it may be a pipe for an inner shell.
    is_quoted: bool,
}

fn find_pipe_characters(line: &str) -> PipeCharacters {
    let has_substitution = line.contains("$(") || line.contains('`');
    let mut characters = line.chars().peekable();
    let mut quote = None;
    let mut pipes = PipeCharacters::default();
    while let Some(character) = characters.next() {
        match (quote, character) {
            (Some(open), _) if open == character => quote = None,
            (None | Some('"'), '\\') => _ = characters.next(),
            (None, '\'' | '"') => quote = Some(character),
            (_, '|') if characters.next_if_eq(&'|').is_none() => {
                pipes.may_be_pipe |= quote.is_none() || (quote == Some('"') && has_substitution);
                pipes.is_quoted |= quote.is_some();
            }
            (_, _) => {}
        }
    }
    // A quote that is still open was misread, for example because a comment has an apostrophe.
    pipes.may_be_pipe |= quote.is_some() && pipes.is_quoted;
    pipes
}

/// Returns a copy of the line in which only the shell's syntax is visible. Each byte keeps its offset.
///
/// Each byte that is quoted, escaped or in a comment becomes `_`, and each line break that ends a command becomes `;`.
/// The copy ends early at a here-document or at a substitution in quotes, which this function cannot follow.
fn syntax(line: &str) -> String {
    let mut syntax = String::new();
    let mut quote = None;
    let mut is_escaped = false;
    for (offset, character) in line.char_indices() {
        let rest = &line[offset..];
        let was_quoted = quote.is_some() || is_escaped;
        match (quote, character) {
            _ if is_escaped => is_escaped = false,
            (Some(open), _) if open == character => quote = None,
            (None, '<') if rest.starts_with("<<") => break,
            (Some('"'), _) if rest.starts_with("$(") || character == '`' => break,
            (None | Some('"'), '\\') => is_escaped = true,
            (None, '\'' | '"') => quote = Some(character),
            // A comment is treated as a quote that a line break closes.
            (None, '#') if offset == 0 || syntax.ends_with([' ', ';']) => quote = Some('\n'),
            (_, _) => {}
        }
        let is_continued = syntax.trim_end().ends_with(['&', '|']);
        match character {
            '\n' if quote.is_none() && !line[..offset].ends_with('\\') && !is_continued => {
                syntax.push(';')
            }
            '\n' | '\t' if quote.is_none() => syntax.push(' '),
            _ if was_quoted || quote.is_some() => {
                syntax.push_str(&"_".repeat(character.len_utf8()))
            }
            _ => syntax.push(character),
        }
    }
    syntax
}

/// Inserts `|| exit` before each `&&`, because `set -e` ignores the failure of a command before `&&`.
///
/// A list of commands stays as it is if it looks like a condition or handles failures itself. The whole line stays as
/// it is if it defines a function, handles the failure of a group, or has `set +e`.
fn exit_before_and(line: &str) -> String {
    const CONDITIONS: [&str; 12] = [
        "if", "elif", "while", "until", "[", "[[", "test", "!", "command", "grep", "break",
        "continue",
    ];
    let syntax = syntax(line);
    let mut changed = line.to_owned();
    if ["()", "} ||", ") ||", "done ||", "set +e"]
        .iter()
        .any(|mark| syntax.contains(mark))
    {
        return changed;
    }
    // The line is changed from its end, so the offsets of the earlier parts stay valid.
    let mut end = syntax.len();
    for list in syntax.rsplit(';') {
        let start = end - list.len();
        let mut words = list.split([' ', '(', ')', '&', '|', '`']);
        let is_handled = list.contains("||") || words.any(|word| CONDITIONS.contains(&word));
        for (offset, _) in list.rmatch_indices("&&").filter(|_| !is_handled) {
            let is_arithmetic =
                list[..offset].matches("((").count() > list[..offset].matches("))").count();
            if !is_arithmetic {
                changed.insert_str(start + offset, " || exit ");
            }
        }
        end = start.saturating_sub(1);
    }
    changed
}

/// Returns the position of the argument that a shell reads as its line.
fn position_of_line(argv: &[String]) -> Option<usize> {
    let shell = argv.iter().position(|word| is_shell(word))?;
    let takes_user = !argv[shell].ends_with("sh");
    for index in shell + 1..argv.len() {
        let word = &argv[index];
        if word.starts_with('-') && !word.starts_with("--") && word.contains('c') {
            return Some(index + 1);
        }
        // The remaining arguments are those of a script, or of another program.
        let is_script =
            !takes_user && !word.starts_with(['-', '+']) && !argv[index - 1].ends_with('o');
        if word == "--" || is_script {
            break;
        }
    }
    None
}

/// Returns the command with the changes that make it fail if any of its parts fails.
///
/// A line with several commands gets `set -e`. A line with a pipe gets `set -o pipefail`, unless the command already
/// mentions that option. Debian 12's `sh` lacks the option, so the line is then passed to bash, and fails if there is
/// no bash. A pipe in the line of an inner shell cannot be changed, and is rejected.
pub(super) fn enable(argv: &[String]) -> Result<Vec<String>, String> {
    let mut argv = argv.to_vec();
    let line = position_of_line(&argv);
    let mentions_pipefail = argv.iter().any(|word| word.contains("pipefail"));
    let Some(line) = line.and_then(|index| argv.get_mut(index)) else {
        return Ok(argv);
    };
    if line.contains([';', '\n']) {
        *line = format!("set -e; {}", exit_before_and(line));
    }
    let PipeCharacters {
        may_be_pipe,
        is_quoted,
    } = if mentions_pipefail {
        PipeCharacters::default()
    } else {
        find_pipe_characters(line)
    };
    if is_quoted && line.split_whitespace().any(is_shell) {
        return Err(
            "the command has a pipe in an inner shell, which would hide a failure before the \
             pipe; remove the pipe, because backups are compressed anyway, or begin that shell's \
             line with `set -o pipefail;`"
                .to_owned(),
        );
    }
    if may_be_pipe {
        let quoted = line.replace('\'', r"'\''");
        *line = format!(
            "if (set -o pipefail) 2>/dev/null; then set -o pipefail; elif command -v bash \
             >/dev/null; then case $- in *e*) e=-e;; *) e=+e;; esac; exec bash $e -o pipefail -c \
             '{quoted}' \"$0\" \"$@\"; else echo 'this shell lacks pipefail, and would hide a \
             failure before a pipe; remove the pipe, because backups are compressed anyway' >&2; \
             exit 2; fi; {line}"
        );
    }
    Ok(argv)
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn only_a_bar_that_the_shell_sees_is_a_pipe() {
        for line in [
            "a | b",
            "a|b",
            r#"echo "$(a | b)""#,
            "a 'x' | b",
            "# it's\na | b",
            r#"a "\"" | b"#,
        ] {
            assert!(find_pipe_characters(line).may_be_pipe, "{line}");
        }
        for line in ["a || b", "a '|'", r#"psql -c "a|b""#, r"a \| b", "a"] {
            assert!(!find_pipe_characters(line).may_be_pipe, "{line}");
        }
    }

    #[test]
    fn the_arguments_of_other_programs_are_no_line() {
        for (command, position) in [
            ("su postgres -c LINE", Some(3)),
            ("bash -o nounset -c LINE", Some(4)),
            ("runuser -u postgres -- psql -c QUERY", None),
            ("bash /backup.sh -c FILE", None),
        ] {
            let argv: Vec<_> = command.split(' ').map(str::to_owned).collect();
            assert_eq!(position_of_line(&argv), position, "{command}");
        }
    }

    /// Returns the output if the command succeeds.
    fn run(argv: &[&str], path: &str) -> Option<String> {
        let argv = enable(
            &argv
                .iter()
                .map(|word| (*word).to_owned())
                .collect::<Vec<_>>(),
        )
        .ok()?;
        let output = Command::new(&argv[0])
            .args(&argv[1..])
            .env("PATH", path)
            .output()
            .unwrap();
        output
            .status
            .success()
            .then(|| String::from_utf8(output.stdout).unwrap())
    }

    #[test]
    fn a_failure_before_and_fails_a_list_unless_it_is_a_condition() {
        for (line, output) in [
            ("echo a && false && echo b; echo c", None),
            ("false&&echo b\necho c", None),
            ("# it's so\nfalse &&\n  echo b\necho c", None),
            ("cd /nowhere && for d in a; do echo $d; done; echo c", None),
            ("for d in a; do false && echo $d; done; echo c", None),
            ("(false && echo b; echo c) | cat", None),
            ("false || true; false && echo b; echo c", None),
            ("cd / && for d in a; do echo $d; done; pwd", Some("a\n/\n")),
            ("echo a 2>&1 && echo b; echo c", Some("a\nb\nc\n")),
            ("[ -f /nowhere ] && echo b; echo c", Some("c\n")),
            ("if false && true; then echo b; fi; echo c", Some("c\n")),
            ("false && echo b || echo a; echo c", Some("a\nc\n")),
            ("set +e; false && echo b; echo c", Some("c\n")),
            ("echo 'a && b;' \"c && d\"; :", Some("a && b; c && d\n")),
            ("cat <<END\na && b;\nEND", Some("a && b;\n")),
            ("false && echo 'a || b'; echo c", None),
            ("cd /nowhere && echo $((1 + 1)) ä; echo c", None),
            ("[ -f /nowhere ] && echo a && echo b; echo c", Some("c\n")),
            (
                "echo a | while read d && true; do echo $d; done",
                Some("a\n"),
            ),
            ("false && { echo b; } || echo a; echo c", Some("a\nc\n")),
            (
                "for d in false true; do $d && break; done; echo c",
                Some("c\n"),
            ),
            (r#"echo "$(echo "a && b")"; :"#, Some("a && b\n")),
            ("echo $((1 && 1)); echo c", Some("1\nc\n")),
        ] {
            let result = run(&["/bin/sh", "-c", line], "/usr/bin:/bin");
            assert_eq!(result.as_deref(), output, "{line}");
        }
    }

    #[test]
    fn a_failure_before_a_pipe_fails_the_command() {
        const PATH: &str = "/usr/bin:/bin";
        let echo = ["/bin/sh", "-c", "echo \"$1\" 'a|b' | cat", "name", "it's"];
        assert_eq!(run(&echo, PATH).unwrap(), "it's a|b\n");
        assert!(run(&["/bin/sh", "-c", "false | true # no pipefail"], PATH).is_some());
        assert!(run(&["/bin/sh", "-c", "set +e; false; true | true"], PATH).is_some());
        assert_eq!(run(&["/bin/sh", "-c", "false | true"], "/nowhere"), None);
        for argv in [
            &["/bin/sh", "-c", "false | true"][..],
            &["sh", "-c", "false | true; true | true"],
            &["sh", "-c", "false\ntrue"],
            &["env", "sh", "-ec", "false | true; true"],
            &["sh", "-c", "sh -c 'false | true'"],
        ] {
            assert_eq!(run(argv, PATH), None, "{argv:?}");
        }
    }
}
