//! Env files.
//!
//! They are read like `docker run --env-file` reads them: each line is a variable, and everything
//! after its first equals sign is the value. Compose and shells read the same files differently,
//! because they remove quotes and comments. Values that they would read differently are reported as
//! an [`ValueWarning`] so that the caller can warn about them.

use super::{EnvEntry, QuotedInput, encoding, env};

/// Contents of an env file, in the order of the file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EnvFile {
    pub entries: Vec<EnvEntry>,
    /// Line number of each entry, starting at 1.
    pub lines: Vec<usize>,
    pub oddities: Vec<(ValueWarning, VariableLine)>,
}

/// A variable of the file, and its line number, starting at 1.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VariableLine {
    pub line: usize,
    pub name: String,
}

/// Part of a value that its author may not mean as such.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ValueWarning {
    /// `"value"`
    Quotes,
    /// `value # text`
    Comment,
    /// Spaces at the start or the end.
    Spaces,
    /// A carriage return that ends no line, because the file's other lines end differently.
    CarriageReturn,
}

/// Reason why a file was rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{wrong}; {to_do}")]
pub struct EnvFileError {
    /// Line number, starting at 1.
    pub line: usize,
    pub wrong: String,
    pub to_do: String,
}

impl EnvFileError {
    pub(super) fn new(line: usize, wrong: impl Into<String>, to_do: impl Into<String>) -> Self {
        Self {
            line,
            wrong: wrong.into(),
            to_do: to_do.into(),
        }
    }
}

/// Parses an env file. Skips blank lines, lines that start with `#`, and `export` before a name.
pub fn env_file(bytes: &[u8]) -> Result<EnvFile, EnvFileError> {
    let text = encoding::decode(bytes)?;
    let lines: Vec<&str> = lines(&text).collect();
    let mut file = EnvFile::default();
    for (at, line) in lines.iter().enumerate() {
        let line = line.trim_start();
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let line = without_export(line);
        let (name, value) = line.split_once('=').unwrap_or((line, ""));
        let entry =
            entry(line, name).map_err(|(wrong, to_do)| EnvFileError::new(at + 1, wrong, to_do))?;
        if let Some(more) = lines_more(value, &lines[at + 1..]) {
            return Err(EnvFileError::new(
                at + 1,
                format!(
                    "the quoted value of {} continues for {more} more line{}, but a variable must fit on one line",
                    QuotedInput(name),
                    if more == 1 { "" } else { "s" }
                ),
                "put the value into a file of its own and give --env NAME=\"$(cat FILE)\"",
            ));
        }
        file.entries.push(entry);
        file.lines.push(at + 1);
        let place = || VariableLine {
            line: at + 1,
            name: name.to_owned(),
        };
        file.oddities
            .extend(oddities(value).into_iter().map(|oddity| (oddity, place())));
    }
    Ok(file)
}

/// Splits the input into lines. Lines end with LF, with CR and LF, or with CR if it has no LF.
pub(super) fn lines(text: &str) -> impl Iterator<Item = &str> {
    let end = if text.contains('\n') { '\n' } else { '\r' };
    text.split_inclusive(end).map(move |line| {
        let line = line.strip_suffix(end).unwrap_or(line);
        line.strip_suffix('\r').unwrap_or(line)
    })
}

/// Removes `export`, which shell scripts put before the same variables.
fn without_export(line: &str) -> &str {
    let rest = line
        .strip_prefix("export")
        .filter(|rest| rest.starts_with([' ', '\t']));
    rest.map_or(line, str::trim_start)
}

/// Parses one line. Errors do not show the value, because it may be a password.
fn entry(line: &str, name: &str) -> Result<EnvEntry, (String, &'static str)> {
    let to_do = "write it like KEY=value";
    if name.trim() != name && !name.trim().contains(char::is_whitespace) {
        return Err((
            format!(
                "there are spaces around the = of {}",
                QuotedInput(name.trim())
            ),
            "take them out",
        ));
    }
    if name.contains(char::is_whitespace) {
        return Err((format!("the name {} has spaces", QuotedInput(name)), to_do));
    }
    env(line).map_err(|error| (error.wrong, to_do))
}

/// Returns the number of further lines that a value in quotes extends over. Returns `None` if the
/// value ends on its own line, or if the quote is just one of its characters.
fn lines_more(value: &str, below: &[&str]) -> Option<usize> {
    let value = value.trim_start();
    let quote = value.chars().next().filter(|c| matches!(c, '"' | '\''))?;
    if value[1..].contains(quote) {
        return None;
    }
    for (at, line) in below.iter().enumerate() {
        let begins_another = line.split_once('=').is_some_and(|(_, value)| {
            value
                .trim_start()
                .strip_prefix(quote)
                .is_some_and(|rest| !rest.trim_end().is_empty())
        });
        if begins_another {
            return None;
        }
        if line.trim_end().ends_with(quote) {
            return Some(at + 1);
        }
    }
    None
}

fn oddities(value: &str) -> Vec<ValueWarning> {
    let trimmed = value.trim();
    let mut found = Vec::new();
    if trimmed != value {
        found.push(ValueWarning::Spaces);
    }
    let (quoted, rest) = after_quotes(trimmed);
    if quoted {
        found.push(ValueWarning::Quotes);
    }
    if rest.contains(" #") || rest.contains("\t#") {
        found.push(ValueWarning::Comment);
    }
    if trimmed.contains('\r') {
        found.push(ValueWarning::CarriageReturn);
    }
    found
}

/// Returns whether the value is in quotes, as a whole or up to a comment, and the part outside the
/// quotes.
fn after_quotes(value: &str) -> (bool, &str) {
    let Some(quote) = value.chars().next().filter(|c| matches!(c, '"' | '\'')) else {
        return (false, value);
    };
    let Some(end) = value.rfind(quote).filter(|end| *end > 0) else {
        return (false, value);
    };
    let rest = &value[end + 1..];
    if rest.trim_start().is_empty() || rest.trim_start().starts_with('#') {
        (true, rest)
    } else {
        (false, value)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn given(text: &str) -> EnvEntry {
        EnvEntry::Given(text.to_owned())
    }

    fn read(text: &str) -> EnvFile {
        env_file(text.as_bytes()).expect(text)
    }

    #[test]
    fn a_line_is_a_variable() {
        let file = "\u{feff}# comment\n\n  A=1\r\nB=two words\n   # more\nC\nexport D=4\nexport\tE\nexported=1\n";
        let caller = |name: &str| EnvEntry::FromCaller(name.to_owned());
        let expected = vec![
            given("A=1"),
            given("B=two words"),
            caller("C"),
            given("D=4"),
            caller("E"),
            given("exported=1"),
        ];
        let lines = vec![3, 4, 6, 7, 8, 9];
        assert_eq!(
            read(file),
            EnvFile {
                entries: expected,
                lines,
                oddities: Vec::new()
            }
        );
        assert_eq!(read(""), EnvFile::default());
    }

    #[test]
    fn lines_end_in_three_ways() {
        for file in ["A=1\nB=2\n", "A=1\r\nB=2", "A=1\rB=2\r"] {
            assert_eq!(read(file).entries, [given("A=1"), given("B=2")], "{file:?}");
        }
    }

    #[test]
    fn parts_that_other_readers_leave_out_are_kept_and_reported() {
        use ValueWarning::{CarriageReturn, Comment, Quotes, Spaces};
        for (value, expected) in [
            ("\"two words\"", vec![Quotes]),
            ("'x' # why", vec![Quotes, Comment]),
            ("\"a # b\"", vec![Quotes]),
            ("x # why", vec![Comment]),
            ("x ", vec![Spaces]),
            (" x", vec![Spaces]),
            ("a\rb", vec![CarriageReturn]),
            ("http://host/#top", vec![]),
            ("#fff", vec![]),
            ("5\"", vec![]),
            ("'tis", vec![]),
            ("'a' and 'b' too", vec![]),
            ("\"", vec![]),
            ("", vec![]),
        ] {
            let file = read(&format!("\nA={value}\n"));
            assert_eq!(file.entries, [given(&format!("A={value}"))]);
            let found: Vec<ValueWarning> =
                file.oddities.iter().map(|(oddity, _)| *oddity).collect();
            assert_eq!(found, expected, "{value:?}");
            assert!(
                file.oddities.iter().all(|(_, place)| *place
                    == VariableLine {
                        line: 2,
                        name: "A".into()
                    }),
                "{value:?}"
            );
        }
    }

    #[test]
    fn rejected_with_the_line() {
        let said = |text: &str| {
            let error = env_file(text.as_bytes()).expect_err(text);
            format!("{}: {error}", error.line)
        };
        for (text, expected) in [
            (
                "A=1\nB C=2",
                r#"2: the name "B C" has spaces; write it like KEY=value"#,
            ),
            (
                "A = secret",
                r#"1: there are spaces around the = of "A"; take them out"#,
            ),
            ("A=1\n\n=2", "3: its name is empty; write it like KEY=value"),
            (
                "“A”=1",
                "1: its name cannot begin or end with '“'; write it like KEY=value",
            ),
        ] {
            assert_eq!(said(text), expected);
        }
        let pem = "A=1\nKEY=\"-----BEGIN-----\nab+/=\n-----END-----\"\nB=2\n";
        assert_eq!(
            said(pem),
            "2: the quoted value of \"KEY\" continues for 2 more lines, but a variable must fit on one line; put the \
             value into a file of its own and give --env NAME=\"$(cat FILE)\""
        );
        assert!(
            said("A='{\n  \"b\": 1\n}'")
                .starts_with("1: the quoted value of \"A\" continues for 2 more lines")
        );
    }

    #[test]
    fn a_quote_may_be_just_a_character() {
        for text in ["A='tis\nB='x'\n", "A=\"\nB=2\n", "A='tis\nB=don't\n"] {
            assert_eq!(read(text).entries.len(), 2, "{text:?}");
        }
    }

    proptest! {
        #[test]
        fn any_bytes_are_survived(bytes in prop::collection::vec(any::<u8>(), 0..64)) {
            if let Err(error) = env_file(&bytes) {
                prop_assert!(error.line > 0 && !error.to_string().contains(char::is_control), "{error}");
            }
        }

        /// Values arrive unchanged.
        #[test]
        fn values_arrive_as_they_are_written(values in prop::collection::vec("[^\\r\\n\\x00\"']{0,12}", 1..5)) {
            let text: String = values.iter().map(|value| format!("A={value}\n")).collect();
            let expected: Vec<EnvEntry> = values.iter().map(|value| given(&format!("A={value}"))).collect();
            prop_assert_eq!(read(&text).entries, expected);
        }
    }
}
