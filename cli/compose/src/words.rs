//! Splits a command line into words. Quotes and backslashes group characters, and nothing is expanded.
//!
//! [`split`] follows `docker stack deploy`, and [`split_as_compose`] follows `docker compose`. They differ in
//! escapes, comments and the operators of a shell.
//!
//! The shlex crate would change the commands of deployed stacks: it drops the backslash of `"\$"`,
//! joins lines at a backslash, and does not split at a carriage return.

use std::str::Chars;

const TRAILING_BACKSLASH: &str = "the command ends in a backslash; double it to mean one";
const PARENTHESIS: &str =
    "the command has a parenthesis outside of quotes; put that word in quotes";

/// Splits a command line like `docker stack deploy`, for which `#` begins a comment.
pub fn split(text: &str) -> Result<Vec<String>, String> {
    let mut words = Vec::new();
    let mut word: Option<String> = None;
    let mut rest = text.chars();
    while let Some(c) = rest.next() {
        match c {
            ' ' | '\t' | '\r' | '\n' => words.extend(word.take()),
            '#' if word.is_none() => {
                rest.by_ref().find(|c| *c == '\n');
            }
            '\'' | '"' => quoted(&mut rest, c, word.get_or_insert_default())?,
            '\\' => match rest.next() {
                Some(escaped) => word.get_or_insert_default().push(escaped),
                None => return Err(TRAILING_BACKSLASH.to_owned()),
            },
            other => word.get_or_insert_default().push(other),
        }
    }
    words.extend(word);
    Ok(words)
}

fn quoted(rest: &mut Chars<'_>, quote: char, word: &mut String) -> Result<(), String> {
    while let Some(c) = rest.next() {
        match c {
            _ if c == quote => return Ok(()),
            '\\' if quote == '"' => match rest.next() {
                Some(escaped @ ('"' | '\\')) => word.push(escaped),
                Some(other) => word.extend(['\\', other]),
                None => break,
            },
            other => word.push(other),
        }
    }
    Err(unclosed(quote, quote))
}

fn unclosed(opening: char, closing: char) -> String {
    format!("a {opening} of the command is not closed; add another {closing} where it ends")
}

/// A command line as `docker compose` splits it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ComposeCommand {
    pub words: Vec<String>,
    /// The operator of a shell, such as `|`, after which text of the line is dropped.
    pub cut_at: Option<char>,
}

/// Splits a command line like `docker compose`. `#` is an ordinary character, and `\n` and `\t` are escapes. A command
/// substitution stays in its word as it is written.
pub fn split_as_compose(text: &str) -> Result<ComposeCommand, String> {
    let mut words = Vec::new();
    let mut word: Option<String> = None;
    let mut cut_at = None;
    let mut rest = text.chars();
    while let Some(c) = rest.next() {
        match c {
            ' ' | '\t' | '\r' | '\n' => words.extend(word.take()),
            '\'' | '"' => compose_quoted(&mut rest, c, word.get_or_insert_default())?,
            '\\' => word
                .get_or_insert_default()
                .push(compose_escape(&mut rest)?),
            '`' => substitution(&mut rest, '`', '`', word.get_or_insert_default())?,
            '(' if word.as_deref().is_some_and(ends_in_dollar) => {
                substitution(&mut rest, '(', ')', word.get_or_insert_default())?;
            }
            '(' | ')' => return Err(PARENTHESIS.to_owned()),
            ';' | '&' | '|' | '<' | '>' => {
                // The digits of `2>` belong to the operator.
                if c == '>' && word.as_deref().is_some_and(is_digits) {
                    word = None;
                }
                cut_at = (!rest.as_str().trim().is_empty()).then_some(c);
                break;
            }
            other => word.get_or_insert_default().push(other),
        }
    }
    words.extend(word);
    Ok(ComposeCommand { words, cut_at })
}

fn ends_in_dollar(word: &str) -> bool {
    word.ends_with('$') && !word.ends_with("\\$")
}

fn is_digits(word: &str) -> bool {
    !word.is_empty() && word.bytes().all(|b| b.is_ascii_digit())
}

/// Reads the character after a backslash.
fn compose_escape(rest: &mut Chars<'_>) -> Result<char, String> {
    match rest.next() {
        Some('n') => Ok('\n'),
        Some('t') => Ok('\t'),
        Some(other) => Ok(other),
        None => Err(TRAILING_BACKSLASH.to_owned()),
    }
}

fn compose_quoted(rest: &mut Chars<'_>, quote: char, word: &mut String) -> Result<(), String> {
    while let Some(c) = rest.next() {
        match c {
            _ if c == quote => return Ok(()),
            '\\' if quote == '"' => word.push(compose_escape(rest)?),
            other => word.push(other),
        }
    }
    Err(unclosed(quote, quote))
}

/// Copies a command substitution with its delimiters.
fn substitution(
    rest: &mut Chars<'_>,
    opening: char,
    closing: char,
    word: &mut String,
) -> Result<(), String> {
    word.push(opening);
    while let Some(c) = rest.next() {
        word.push(c);
        match c {
            _ if c == closing => return Ok(()),
            '(' if opening == '(' => return Err(PARENTHESIS.to_owned()),
            '\\' => word.extend(rest.next()),
            _ => {}
        }
    }
    Err(unclosed(opening, closing))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_as_compose_splits_them() {
        let command = split_as_compose(r#"run #a "b\d\n" 'c\d' $(e "f") '' 2>&1 g"#).unwrap();
        assert_eq!(
            command.words,
            ["run", "#a", "bd\n", "c\\d", "$(e \"f\")", ""]
        );
        assert_eq!(command.cut_at, Some('>'));
        assert_eq!(split_as_compose("run;\n").unwrap().cut_at, None);
        for text in [
            "a (b)",
            "a)",
            "$(a",
            "$(a $(b))",
            "`a",
            "'a",
            "\"a\\",
            "a\\",
        ] {
            assert!(split_as_compose(text).is_err(), "{text}");
        }
    }

    #[test]
    fn words_as_swarm_splits_them() {
        assert_eq!(
            split("sh -c 'echo \"a b\"' \"c \\\" \\n\" d\\ e \"\" # comment\nf#g").unwrap(),
            ["sh", "-c", "echo \"a b\"", "c \" \\n", "d e", "", "f#g"]
        );
        assert_eq!(split("\"\\$a\"\rb\\\nc").unwrap(), ["\\$a", "b\nc"]);
        assert!(split(" # only a comment").unwrap().is_empty());
        assert!(split("'open").is_err() && split("\"open\\").is_err() && split("end\\").is_err());
    }
}
