//! Env files as the Compose specification reads them: `.env`, `--env-file`, and `env_file` in files
//! without a `version`.
//!
//! Quotes and comments are removed, and variables are replaced. `muster_types::parse::env_file`
//! reads the other dialect, in which everything after the equals sign is the value.

use std::collections::BTreeMap;

use crate::{
    Dialect,
    interpolate::{self, InterpolationWarning, Lookup},
    yaml::SizeBudget,
};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Dotenv {
    /// A line with only a name is missing here if that variable has no value.
    pub variables: BTreeMap<String, String>,
    /// Variables that are used in a line, and not set.
    pub unset: Vec<(u32, String)>,
    /// Lines that probably do not mean what their author wants, with the reason.
    pub warnings: Vec<(u32, String)>,
    /// Lines that were left out, with the reason.
    pub mistakes: Vec<(u32, String)>,
}

/// The variables that a file can use besides its own.
#[derive(Clone, Copy)]
pub struct OuterVariables<'a> {
    /// These take precedence over the earlier lines of the file.
    pub overrides: Lookup<'a>,
    /// These apply if no earlier line sets the variable.
    pub defaults: Lookup<'a>,
}

impl std::fmt::Debug for OuterVariables<'_> {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("OuterVariables").finish_non_exhaustive()
    }
}

impl OuterVariables<'_> {
    fn get(&self, name: &str, earlier_lines: &BTreeMap<String, String>) -> Option<String> {
        (self.overrides)(name)
            .or_else(|| earlier_lines.get(name).cloned())
            .or_else(|| (self.defaults)(name))
    }
}

struct DotenvParser<'a> {
    rest: &'a str,
    /// The line in which `rest` begins.
    line: u32,
    dialect: Dialect,
    outer: OuterVariables<'a>,
    budget: &'a mut SizeBudget,
    parsed: Dotenv,
}

/// Reads the whole file, or stops at the line that exceeds the budget. Lines end with LF, or with CR and LF.
pub fn read(
    text: &str,
    dialect: Dialect,
    outer: OuterVariables<'_>,
    budget: &mut SizeBudget,
) -> Dotenv {
    let mut parser = DotenvParser {
        rest: text,
        line: 1,
        dialect,
        outer,
        budget,
        parsed: Dotenv::default(),
    };
    while !parser.rest.is_empty() && !parser.budget.is_exceeded() {
        let line = parser.line;
        if let Err(text) = parser.entry() {
            parser.parsed.mistakes.push((line, text));
        }
    }
    parser.parsed
}

/// Returns whether a character is a space inside of a line.
fn is_space(c: char) -> bool {
    matches!(
        c,
        ' ' | '\t' | '\u{b}' | '\u{c}' | '\r' | '\u{85}' | '\u{a0}'
    )
}

fn is_name(text: &str) -> bool {
    let is_inner = |c: char| c.is_alphanumeric() || matches!(c, '_' | '.' | '-' | '[' | ']');
    !text.is_empty() && text.chars().all(is_inner)
}

impl<'a> DotenvParser<'a> {
    /// Consumes the rest of the line, and returns it.
    fn take_line(&mut self) -> &'a str {
        let (line, rest) = self.rest.split_once('\n').unwrap_or((self.rest, ""));
        self.rest = rest;
        self.line += 1;
        line
    }

    fn warn(&mut self, line: u32, text: impl Into<String>) {
        self.parsed.warnings.push((line, text.into()));
    }

    /// Reads an empty line, a comment or a variable. It consumes input also if it fails.
    fn entry(&mut self) -> Result<(), String> {
        self.rest = self
            .rest
            .trim_start_matches(|c: char| c.is_whitespace() && c != '\n');
        if self.rest.is_empty() || self.rest.starts_with(['\n', '#']) {
            self.take_line();
            return Ok(());
        }
        if let Some(rest) = self.rest.strip_prefix("export")
            && rest.starts_with([' ', '\t'])
        {
            self.rest = rest.trim_start_matches(is_space);
        }
        let name_end = self.rest.find(['=', ':', '\n']).unwrap_or(self.rest.len());
        let (name, after_name) = self.rest.split_at(name_end);
        let name = name.trim_end();
        if !is_name(name) {
            self.take_line();
            return Err(
                "it does not begin with the name of a variable; write it like KEY=value".to_owned(),
            );
        }
        let value = match after_name.strip_prefix(['=', ':']) {
            Some(rest) => {
                self.rest = rest;
                Some(self.value(name)?)
            }
            None => {
                if after_name.is_empty() && self.dialect == Dialect::Compose {
                    let text = "muster reads the name in the last line, but `docker compose` misreads it; end the \
                                file with a line break";
                    self.warn(self.line, text);
                }
                self.take_line();
                self.outer.get(name, &self.parsed.variables)
            }
        };
        if !self
            .budget
            .take_expanded(1, value.as_ref().map_or(0, String::len))
        {
            return Err(SizeBudget::expansion_error());
        }
        if let Some(value) = value {
            self.parsed.variables.insert(name.to_owned(), value);
        }
        Ok(())
    }

    fn value(&mut self, name: &str) -> Result<String, String> {
        let is_after_space = self.rest.starts_with(is_space);
        self.rest = self.rest.trim_start_matches(is_space);
        if let Some(quote @ ('"' | '\'')) = self.rest.chars().next() {
            return self.quoted(quote, name);
        }
        let line = self.line;
        let text = self.take_line();
        // Only a space inside of the value begins a comment, so `COLOR=#fff` has a value.
        let text = text.split_once(" #").map_or(text, |(value, _)| value);
        if text.contains("\t#") || (is_after_space && text.starts_with('#')) {
            let warning = format!(
                "the # and the text after it belong to the value of {name}, as in `docker compose`; put the \
                 value in quotes, or the comment into a line of its own"
            );
            self.warn(line, warning);
        }
        self.expand(text.trim_end(), line)
    }

    /// Reads a value in quotes, which may have several lines. What follows the closing quote is the next entry.
    fn quoted(&mut self, quote: char, name: &str) -> Result<String, String> {
        let inside = &self.rest[1..];
        let mut is_escaped = false;
        let end = inside.find(|c: char| {
            let is_end = c == quote && !is_escaped;
            is_escaped = c == '\\' && !is_escaped;
            is_end
        });
        let Some(end) = end else {
            self.take_line();
            return Err(format!(
                "the quote of {name} is not closed; add another {quote} where the value ends"
            ));
        };
        let value = &inside[..end];
        let line = self.line;
        self.line += u32::try_from(value.matches('\n').count()).unwrap_or(u32::MAX);
        self.rest = &inside[end + 1..];
        let after = self.rest.trim_start_matches(is_space);
        if !after.is_empty() && !after.starts_with(['\n', '#']) {
            let text = format!(
                "the text after the closing quote of {name} is not part of the value; put the whole value in quotes"
            );
            self.warn(line, text);
        }
        match quote {
            '\'' => Ok(value.replace("\\'", "'")),
            _ => self.expand(&unescaped(value), line),
        }
    }

    fn expand(&mut self, text: &str, line: u32) -> Result<String, String> {
        let mut notes = Vec::new();
        let outer = self.outer;
        let earlier_lines = &self.parsed.variables;
        let lookup = |name: &str| outer.get(name, earlier_lines);
        let value = interpolate::expand(text, self.dialect, &lookup, self.budget, &mut notes)
            .map_err(|wrong| wrong.to_string())?;
        for note in notes {
            match note {
                InterpolationWarning::Unset(name) => self.parsed.unset.push((line, name)),
                InterpolationWarning::Multiline => self.warn(line, interpolate::MULTILINE_WARNING),
                InterpolationWarning::Differs(_) => {}
            }
        }
        Ok(value)
    }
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
            Some('a') => out.push('\u{7}'),
            Some('b') => out.push('\u{8}'),
            Some('f') => out.push('\u{c}'),
            Some('n') => out.push('\n'),
            Some('r') => out.push('\r'),
            Some('t') => out.push('\t'),
            Some('v') => out.push('\u{b}'),
            Some('$') => out.push_str("$$"),
            Some(c @ ('\\' | '"')) => out.push(c),
            // Three octal digits follow. Without them, Docker Compose drops the zero.
            Some('0') => match octal_prefix(rest.as_str()) {
                Some(code) => {
                    out.push(char::from(code));
                    rest = rest.as_str()[3..].chars();
                }
                None => out.push('\\'),
            },
            Some(other) => out.extend(['\\', other]),
            None => out.push('\\'),
        }
    }
    out
}

/// Returns the byte that the first three characters stand for, if they are octal digits.
fn octal_prefix(text: &str) -> Option<u8> {
    let digits = text.get(..3).filter(|digits| !digits.starts_with('+'))?;
    u8::from_str_radix(digits, 8).ok()
}

#[cfg(test)]
mod tests {
    use expect_test::expect;
    use proptest::prelude::*;

    use super::*;

    fn lookup(name: &str) -> Option<String> {
        (name == "HOME").then(|| "/home/me".to_owned())
    }

    fn parsed(text: &str) -> Dotenv {
        let outer = OuterVariables {
            overrides: &lookup,
            defaults: &|_| None,
        };
        read(text, Dialect::Compose, outer, &mut SizeBudget::default())
    }

    fn shown(text: &str) -> String {
        let parsed = parsed(text);
        let variables = parsed
            .variables
            .iter()
            .map(|(name, value)| format!("{name} = {value:?}"));
        let notes = parsed
            .unset
            .iter()
            .chain(&parsed.warnings)
            .map(|(line, note)| format!("{line}: {note}"));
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
            A = "1"
            B = "two words"
            C = "a#b"
            D = "x # y"
            E = "$HOME ' \\n"
            F = "/home/me\t\"$HOME\""
            G = "1-w"
            H = "first\nsecond"
            J = ""
            K = "pass"
            13: word"#]]
        .assert_eq(&shown(text));
    }

    #[test]
    fn values_are_those_of_docker_compose() {
        for (text, expected) in [
            ("A=#k3y", "#k3y"),
            ("A= # note", "# note"),
            ("A=x\t#c", "x\t#c"),
            ("A=#x #c\r\n", "#x"),
            (r#"A="\a\f\0101\012""#, "\u{7}\u{c}A\\12"),
            ("B='1' A=$B", "1"),
            ("A=1\nA\n", "1"),
        ] {
            assert_eq!(parsed(text).variables["A"], expected, "{text}");
        }
    }

    #[test]
    fn mistakes_leave_the_other_lines() {
        expect![[r#"
            C = "3"
            1: it does not begin with the name of a variable; write it like KEY=value
            2: the quote of B is not closed; add another " where the value ends"#]]
        .assert_eq(&shown("A B=1\nB=\"2\nC=3\n"));
    }

    proptest! {
        #[test]
        fn any_text_is_survived(text in "[A-C=:#'\"$\\\\ {}\n\té]{0,40}") {
            parsed(&text);
        }

        #[test]
        fn a_quoted_value_is_read_as_written(text in "[a-z \n#=$é]{0,20}") {
            let parsed = parsed(&format!("A='{text}'\nB=1"));
            prop_assert_eq!(&parsed.variables["A"], &text);
            prop_assert_eq!(parsed.variables.len(), 2);
        }
    }
}
