//! Env files as the Compose specification reads them: `.env`, `--env-file`, and `env_file` in files
//! without a `version`.
//!
//! Quotes and comments are removed, and variables are replaced. `muster_types::parse::env_file`
//! reads the other dialect, in which everything after the equals sign is the value.

use crate::interpolate::{self, InterpolationWarning, Lookup};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Dotenv {
    /// `None` stands for the value in the caller's environment.
    pub variables: Vec<(String, Option<String>)>,
    pub notes: Vec<(u32, InterpolationWarning)>,
    /// Lines that were left out, with the reason.
    pub mistakes: Vec<(u32, String)>,
}

struct DotenvParser<'a, 'b> {
    rest: &'a str,
    line: u32,
    lookup: Lookup<'b>,
    parsed: Dotenv,
}

/// Reads the whole file. Lines end with LF.
pub fn read(text: &str, lookup: Lookup<'_>) -> Dotenv {
    let mut reader = DotenvParser {
        rest: text,
        line: 1,
        lookup,
        parsed: Dotenv::default(),
    };
    while !reader.rest.is_empty() {
        let line = reader.line;
        if let Err(text) = reader.entry() {
            reader.parsed.mistakes.push((line, text));
            reader.skip_line();
        }
    }
    reader.parsed
}

impl<'a> DotenvParser<'a, '_> {
    fn skip_line(&mut self) -> &'a str {
        let end = self.rest.find('\n').unwrap_or(self.rest.len());
        let line = &self.rest[..end];
        self.rest = self.rest.get(end + 1..).unwrap_or_default();
        self.line += 1;
        line
    }

    fn entry(&mut self) -> Result<(), String> {
        let end = self.rest.find('\n').unwrap_or(self.rest.len());
        let line = self.rest[..end].trim();
        if line.is_empty() || line.starts_with('#') {
            self.skip_line();
            return Ok(());
        }
        let exported = line
            .strip_prefix("export")
            .filter(|rest| rest.starts_with([' ', '\t']));
        let line = exported.unwrap_or(line).trim_start();
        let name_end = line.find(['=', ':']).unwrap_or(line.len());
        let name = line[..name_end].trim();
        let is_name = |c: char| c.is_alphanumeric() || matches!(c, '_' | '.' | '-' | '[' | ']');
        if name.is_empty() || !name.chars().all(is_name) {
            return Err(
                "it does not begin with the name of a variable; write it like KEY=value".to_owned(),
            );
        }
        if name_end == line.len() {
            self.parsed.variables.push((name.to_owned(), None));
            self.skip_line();
            return Ok(());
        }
        // The rest of the line begins after the sign. `line` is a suffix of `rest`.
        let from = line.as_ptr() as usize - self.rest.as_ptr() as usize + name_end + 1;
        self.rest = self.rest[from..].trim_start_matches([' ', '\t']);
        let value = match self.rest.chars().next() {
            Some(quote @ ('"' | '\'')) => self.quoted(quote, name)?,
            Some(_) | None => {
                let line = self.line;
                let text = self.skip_line();
                self.expand(plain(text), line)?
            }
        };
        self.parsed.variables.push((name.to_owned(), Some(value)));
        Ok(())
    }

    /// Reads a value in quotes, which may have several lines.
    fn quoted(&mut self, quote: char, name: &str) -> Result<String, String> {
        let inside = &self.rest[1..];
        let mut is_escaped = false;
        let end = inside.find(|c: char| {
            let is_end = c == quote && !is_escaped;
            is_escaped = c == '\\' && !is_escaped;
            is_end
        });
        let Some(end) = end else {
            return Err(format!(
                "the quote of {name} is not closed; add another {quote} where the value ends"
            ));
        };
        let value = &inside[..end];
        let line = self.line;
        self.line += u32::try_from(value.matches('\n').count()).unwrap_or(u32::MAX);
        self.rest = &inside[end + 1..];
        let after = self.skip_line().trim();
        if !after.is_empty() && !after.starts_with('#') {
            let text = format!(
                "there is text after the closing quote of {name}; put the whole value in quotes"
            );
            self.parsed.mistakes.push((line, text));
        }
        match quote {
            '\'' => Ok(value.replace("\\'", "'")),
            _ => self.expand(&unescaped(value), line),
        }
    }

    /// Replaces variables, by the caller's first, and then by those of earlier lines.
    fn expand(&mut self, text: &str, line: u32) -> Result<String, String> {
        let mut notes = Vec::new();
        let earlier = &self.parsed.variables;
        let lookup = |name: &str| {
            (self.lookup)(name).or_else(|| {
                let definition = earlier.iter().rev().find(|(known, _)| known == name);
                definition.and_then(|(_, value)| value.clone())
            })
        };
        let value =
            interpolate::expand(text, &lookup, &mut notes).map_err(|wrong| wrong.to_string())?;
        self.parsed
            .notes
            .extend(notes.into_iter().map(|note| (line, note)));
        Ok(value)
    }
}

/// Removes a comment and the spaces around a value without quotes.
fn plain(text: &str) -> &str {
    let comment = text.match_indices('#').map(|(at, _)| at);
    let mut comment = comment.filter(|at| *at == 0 || text[..*at].ends_with([' ', '\t']));
    text[..comment.next().unwrap_or(text.len())].trim()
}

/// Replaces the escapes of a double-quoted string. A `\$` becomes `$$`, so it does not start a
/// variable.
fn unescaped(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    let mut rest = text.chars();
    while let Some(c) = rest.next() {
        if c != '\\' {
            out.push(c);
            continue;
        }
        match rest.next() {
            Some('n') => out.push('\n'),
            Some('r') => out.push('\r'),
            Some('t') => out.push('\t'),
            Some('$') => out.push_str("$$"),
            Some(c @ ('\\' | '"')) => out.push(c),
            Some(other) => out.extend(['\\', other]),
            None => out.push('\\'),
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use expect_test::expect;
    use proptest::prelude::*;

    use super::*;

    fn lookup(name: &str) -> Option<String> {
        (name == "HOME").then(|| "/home/me".to_owned())
    }

    fn shown(text: &str) -> String {
        let parsed = read(text, &lookup);
        let variables = parsed
            .variables
            .iter()
            .map(|(name, value)| format!("{name} = {value:?}"));
        let notes = parsed
            .notes
            .iter()
            .map(|(line, note)| format!("{line}: {note:?}"));
        let mistakes = parsed
            .mistakes
            .iter()
            .map(|(line, text)| format!("{line}: {text}"));
        variables
            .chain(notes)
            .chain(mistakes)
            .collect::<Vec<_>>()
            .join("\n")
    }

    #[test]
    fn every_notation() {
        let text = r#"# comment
export A=1
B: two words # comment
C = a#b
D="x # y" # comment
E='$HOME \' \n'
F="$HOME\t\"\$HOME\""
G=${A}-${GONE:-w}
H="first
second"
I
J=
K=pass$word
"#;
        expect![[r#"
            A = Some("1")
            B = Some("two words")
            C = Some("a#b")
            D = Some("x # y")
            E = Some("$HOME ' \\n")
            F = Some("/home/me\t\"$HOME\"")
            G = Some("1-w")
            H = Some("first\nsecond")
            I = None
            J = Some("")
            K = Some("pass")
            13: Unset("word")"#]]
        .assert_eq(&shown(text));
    }

    #[test]
    fn mistakes_leave_the_other_lines() {
        expect![[r#"
            C = Some("3")
            1: it does not begin with the name of a variable; write it like KEY=value
            2: the quote of B is not closed; add another " where the value ends"#]]
        .assert_eq(&shown("A B=1\nB=\"2\nC=3\n"));
    }

    proptest! {
        #[test]
        fn any_text_is_survived(text in "[A-C=:#'\"$\\\\ {}\n\té]{0,40}") {
            read(&text, &lookup);
        }

        #[test]
        fn a_quoted_value_is_read_as_written(text in "[a-z \n#=$é]{0,20}") {
            let parsed = read(&format!("A='{text}'\nB=1"), &lookup);
            prop_assert_eq!(&parsed.variables[0].1, &Some(text));
            prop_assert_eq!(parsed.variables.len(), 2);
        }
    }
}
