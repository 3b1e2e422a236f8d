//! Explains mistakes in the syntax of YAML by the input that the parser stopped at.

use granit_parser::{ErrorKind, ScanError};

const NO_BREAK_SPACE: char = '\u{a0}';

/// Returns the line, the column, and a message with the cause and the next step.
pub(super) fn explain(text: &str, error: &ScanError) -> (u32, u32, String) {
    let line = error.marker().line().max(1);
    let column = error.marker().col() + 1;
    let lines = || text.split('\n').map(|line| line.trim_end_matches('\r'));
    let here = lines().nth(line - 1).unwrap_or_default();
    // The parser notices some mistakes only in the next line.
    let before = lines().take(line - 1).collect::<Vec<_>>();
    let above = before.iter().rposition(|line| !line.trim().is_empty());
    let (line, column, cause) = if let Some(cause) = space(here) {
        (line, cause.0, cause.1)
    } else if let Some(cause) = value(here) {
        (line, cause.0, cause.1)
    } else if let Some((at, cause)) =
        above.and_then(|at| Some((at, space(before[at]).or_else(|| value(before[at]))?)))
    {
        (at + 1, cause.0, cause.1)
    } else {
        (line, column, by_kind(error, here))
    };
    let number = |n: usize| u32::try_from(n).unwrap_or(u32::MAX);
    (number(line), number(column), cause)
}

/// Explains characters that look like spaces.
fn space(line: &str) -> Option<(usize, String)> {
    let indent = line.len() - line.trim_start().len();
    if let Some(at) = line[..indent].find('\t') {
        let text = "the line is indented with a tab, which YAML does not allow; use spaces";
        return Some((at + 1, text.to_owned()));
    }
    // Text pasted from web pages and word processors has it.
    let at = line.find(NO_BREAK_SPACE)?;
    let is_separator = at < indent || line[..at].ends_with(':') || line[..at].ends_with('-');
    let text = "there is a no-break space, which is no space in YAML; type a space instead";
    is_separator.then(|| (line[..at].chars().count() + 1, text.to_owned()))
}

/// Explains values that need quotes.
fn value(line: &str) -> Option<(usize, String)> {
    let text = line.trim_start().trim_start_matches("- ");
    let text = text
        .split_once(": ")
        .map_or(text, |(_, value)| value)
        .trim();
    let column = line
        .rfind(text)
        .map_or(1, |at| line[..at].chars().count() + 1);
    // The value may be a password, so the message does not repeat it.
    let quoted = |why: &str| Some((column, format!("{why}; put the value in quotes")));
    let first = text.chars().next()?;
    if text.starts_with("{{") {
        return quoted("the value begins with {{, which begins a mapping in YAML");
    }
    match first {
        '@' | '`' | '%' => quoted(&format!("a value cannot begin with {first} in YAML")),
        '*' if text.contains([' ', '/']) => {
            quoted("the value begins with *, which stands for an anchor in YAML")
        }
        '"' if text.contains('\\') => Some((
            column,
            "a backslash in double quotes begins an escape, and this one does not exist; use \
             single quotes, like 'C:\\data'"
                .to_owned(),
        )),
        '"' | '\'' => {
            let closing = text[1..].find(first)? + 1;
            let rest = text[closing + 1..].trim_start();
            let is_over = rest.is_empty() || rest.starts_with(['#', ',', ']', '}', ':']);
            (!is_over).then(|| {
                (
                    column,
                    "there is text after the closing quote; put the whole value in quotes"
                        .to_owned(),
                )
            })
        }
        '{' | '[' => None,
        _ if text.contains(": ") || text.ends_with(':') && line.contains(": ") => {
            quoted("the value contains a colon and a space, which begin another value in YAML")
        }
        _ => None,
    }
}

fn by_kind(error: &ScanError, line: &str) -> String {
    match error.kind() {
        ErrorKind::UnclosedQuotedScalar => {
            "a quote is not closed; add another one where the value ends".to_owned()
        }
        ErrorKind::UnclosedFlowCollection { open } => {
            format!("the bracket {open} is not closed; close it")
        }
        ErrorKind::MismatchedFlowCollectionEnd { open, close } => {
            format!("the bracket {open} is closed by {close}; use brackets of one kind")
        }
        ErrorKind::MisplacedFlowCollectionEnd => {
            "a bracket is closed that was not opened; remove it".to_owned()
        }
        ErrorKind::RecursionLimitExceeded => {
            "there are too many levels of lists and mappings; check the brackets".to_owned()
        }
        ErrorKind::UnknownQuotedScalarEscape => "a backslash in double quotes begins an escape, \
                                                 and this one does not exist; use single quotes"
            .to_owned(),
        ErrorKind::SimpleKeyExpected | ErrorKind::InvalidSimpleKey => {
            "a colon is missing after a key; write it like key: value".to_owned()
        }
        ErrorKind::ExpectedBlockMappingKey
        | ErrorKind::ExpectedBlockSequenceEntry
        | ErrorKind::InvalidIndentation
        | ErrorKind::MappingValueNotAllowed
        | ErrorKind::MappingKeyNotAllowed
        | ErrorKind::BlockSequenceEntryNotAllowed => format!(
            "the line does not fit to the lines above it ({} spaces of indentation); give keys of \
             the same mapping the same indentation",
            line.len() - line.trim_start().len()
        ),
        kind => format!("this is not valid YAML: {kind}; check the quotes and the indentation"),
    }
}
