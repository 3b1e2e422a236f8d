//! Variables in strings: `$NAME`, `${NAME}`, and the forms with an operator.
//!
//! ```text
//! text = { char | "$$" | "$" NAME | "${" NAME [ OP word ] "}" }
//! OP   = ":-" | "-" | ":?" | "?" | ":+" | "+"
//! ```
//!
//! A word can contain variables. It is only read if it is used. Each value that is looked up counts against the
//! project's [`SizeBudget`] before it is copied.

use crate::{Dialect, yaml::SizeBudget};

/// Maximum number of variables inside of each other.
const DEPTH_MAX: usize = 16;

/// A warning about a string that can still be used.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum InterpolationWarning {
    /// The variable is not set, and stands for an empty text.
    Unset(String),
    /// `docker stack deploy` reads this variable in another way. Holds the part that it reads
    /// differently.
    Differs(String),
    /// A variable does not end in its line. [`MULTILINE_WARNING`] is the message.
    Multiline,
}

pub const MULTILINE_WARNING: &str = "muster accepts a default of several lines, but `docker compose` rejects it; put \
                                     the lines into a variable of an env file";

/// Reason why a string cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InterpolationError {
    #[error(
        "the variable {name} is required: {message}; set it in your environment or in an env file"
    )]
    Required { name: String, message: String },
    #[error("{0} is not closed; add a }}, or write $$ for a dollar sign")]
    Open(String),
    #[error(
        "{0} is not a variable; write it like ${{NAME}} or ${{NAME:-default}}, and $$ for a dollar sign"
    )]
    Malformed(String),
    #[error("there are more than {DEPTH_MAX} variables inside of each other; simplify the value")]
    Deep,
    #[error("{}", SizeBudget::expansion_error())]
    TooLarge,
}

/// Returns the value of a variable.
pub type Lookup<'a> = &'a dyn Fn(&str) -> Option<String>;

/// Replaces the variables of a string.
pub fn expand(
    text: &str,
    dialect: Dialect,
    lookup: Lookup<'_>,
    budget: &mut SizeBudget,
    notes: &mut Vec<InterpolationWarning>,
) -> Result<String, InterpolationError> {
    let mut interpolator = Interpolator {
        dialect,
        lookup,
        budget,
        notes,
    };
    interpolator.text(text, 0)
}

struct Interpolator<'a> {
    dialect: Dialect,
    lookup: Lookup<'a>,
    budget: &'a mut SizeBudget,
    notes: &'a mut Vec<InterpolationWarning>,
}

fn name_length(text: &str) -> usize {
    let is_inner = |b: u8| b.is_ascii_alphanumeric() || b == b'_';
    if text.bytes().next().is_some_and(|b| b.is_ascii_digit()) {
        return 0;
    }
    text.bytes()
        .position(|b| !is_inner(b))
        .unwrap_or(text.len())
}

/// Shortens a part of a string for a message.
fn shown(text: &str) -> String {
    let line = text.lines().next().unwrap_or_default();
    let end = line.find('}').map_or(line.len(), |at| at + 1);
    line[..end].chars().take(40).collect()
}

/// Returns the position of the brace that ends a word, after any pairs of braces inside of it.
fn balanced_end(word: &str) -> Option<usize> {
    let mut open_braces = 0_usize;
    for (at, byte) in word.bytes().enumerate() {
        match byte {
            b'}' if open_braces == 0 => return Some(at),
            b'}' => open_braces -= 1,
            b'{' => open_braces += 1,
            _ => {}
        }
    }
    None
}

/// Returns the position of the brace that ends a word in Docker Compose. It does not count the character after an
/// opening brace. If the braces then do not pair up, the word ends at the last brace of the line.
fn compose_end(word: &str) -> Option<usize> {
    let mut open_braces = 0_usize;
    let mut last_brace = None;
    let mut is_skipped = false;
    for (at, byte) in word.bytes().enumerate() {
        match byte {
            b'\n' => break,
            b'}' if is_skipped => last_brace = Some(at),
            b'}' if open_braces == 0 => return Some(at),
            b'}' => {
                open_braces -= 1;
                last_brace = Some(at);
            }
            b'{' if !is_skipped => open_braces += 1,
            _ => {}
        }
        is_skipped = byte == b'{' && !is_skipped;
    }
    last_brace
}

impl Interpolator<'_> {
    /// Expands a string, or a word inside of `depth` variables.
    fn text(&mut self, text: &str, depth: usize) -> Result<String, InterpolationError> {
        let mut out = String::new();
        let mut rest = text;
        while let Some(at) = rest.find('$') {
            out.push_str(&rest[..at]);
            let (value, after) = self.variable(&rest[at..], depth)?;
            out.push_str(&value);
            rest = after;
        }
        out.push_str(rest);
        Ok(out)
    }

    /// Reads what begins with a dollar sign. Returns its value, and the input after it.
    fn variable<'t>(
        &mut self,
        whole: &'t str,
        depth: usize,
    ) -> Result<(String, &'t str), InterpolationError> {
        let after = &whole[1..];
        if let Some(rest) = after.strip_prefix('$') {
            return Ok(("$".to_owned(), rest));
        }
        if after.starts_with('{') {
            return self.braced(whole, depth);
        }
        let (name, rest) = after.split_at(name_length(after));
        if name.is_empty() {
            return Ok(("$".to_owned(), rest));
        }
        if rest.starts_with('-') {
            self.notes
                .push(InterpolationWarning::Differs(format!("${name}-")));
        }
        Ok((self.value_or_empty(name)?, rest))
    }

    fn value(&mut self, name: &str) -> Result<Option<String>, InterpolationError> {
        let value = (self.lookup)(name);
        if !self.budget.take(0, value.as_ref().map_or(0, String::len)) {
            return Err(InterpolationError::TooLarge);
        }
        Ok(value)
    }

    fn value_or_empty(&mut self, name: &str) -> Result<String, InterpolationError> {
        let value = self.value(name)?;
        if value.is_none() {
            self.notes
                .push(InterpolationWarning::Unset(name.to_owned()));
        }
        Ok(value.unwrap_or_default())
    }

    /// Reads what begins with `${`.
    fn braced<'t>(
        &mut self,
        whole: &'t str,
        depth: usize,
    ) -> Result<(String, &'t str), InterpolationError> {
        let inside = &whole[2..];
        let (name, rest) = inside.split_at(name_length(inside));
        if name.is_empty() {
            return Err(InterpolationError::Malformed(shown(whole)));
        }
        if let Some(rest) = rest.strip_prefix('}') {
            return Ok((self.value_or_empty(name)?, rest));
        }
        let counts_empty = rest.starts_with(':');
        let operator = rest.strip_prefix(':').unwrap_or(rest);
        let Some(kind) = operator.bytes().next().filter(|b| b"-?+".contains(b)) else {
            return Err(if rest.contains('}') {
                InterpolationError::Malformed(shown(whole))
            } else {
                InterpolationError::Open(shown(whole))
            });
        };
        if depth >= DEPTH_MAX {
            return Err(InterpolationError::Deep);
        }
        let (word, rest) = self.split_word(whole, &operator[1..])?;
        let value = self
            .value(name)?
            .filter(|value| !counts_empty || !value.is_empty());
        let takes_word = value.is_some() == (kind == b'+');
        if !takes_word {
            return Ok((value.unwrap_or_default(), rest));
        }
        let expanded = self.text(word, depth + 1)?;
        if word
            .find(['$', '}'])
            .is_some_and(|at| word[at..].starts_with("${"))
        {
            self.notes.push(InterpolationWarning::Differs(shown(whole)));
        }
        if kind == b'?' {
            return Err(InterpolationError::Required {
                name: name.to_owned(),
                message: if expanded.is_empty() {
                    "it is not set".to_owned()
                } else {
                    expanded
                },
            });
        }
        Ok((expanded, rest))
    }

    /// Splits the input after the operator of the variable `whole` into the word and what follows its closing brace.
    fn split_word<'t>(
        &mut self,
        whole: &str,
        input: &'t str,
    ) -> Result<(&'t str, &'t str), InterpolationError> {
        let end = match self.dialect {
            Dialect::Swarm => balanced_end(input),
            Dialect::Compose => compose_end(input).or_else(|| {
                balanced_end(input).inspect(|_| self.notes.push(InterpolationWarning::Multiline))
            }),
        };
        match end {
            Some(end) => Ok((&input[..end], &input[end + 1..])),
            None => Err(InterpolationError::Open(shown(whole))),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn lookup(name: &str) -> Option<String> {
        match name {
            "X" => Some("x".to_owned()),
            "Y" => Some("y$X".to_owned()),
            "EMPTY" => Some(String::new()),
            _ => None,
        }
    }

    fn read(text: &str) -> Result<String, InterpolationError> {
        read_as(text, Dialect::Swarm)
    }

    fn read_as(text: &str, dialect: Dialect) -> Result<String, InterpolationError> {
        expand(
            text,
            dialect,
            &lookup,
            &mut SizeBudget::default(),
            &mut Vec::new(),
        )
    }

    #[test]
    fn a_word_ends_where_its_dialect_ends_it() {
        for (text, swarm, compose) in [
            ("${GONE:-{}}", "{}", "{}"),
            ("${GONE:-{{.Name}}}", "{{.Name}}", "{{.Name}}"),
            ("${X:-{{.Name}}}", "x", "x}"),
            ("${X:-{}} ${X}!", "x x!", "x!"),
            ("${X:-${1}}", "x", "x"),
            ("${GONE:-a\nb}", "a\nb", "a\nb"),
        ] {
            assert_eq!(read_as(text, Dialect::Swarm).as_deref(), Ok(swarm));
            assert_eq!(read_as(text, Dialect::Compose).as_deref(), Ok(compose));
        }
    }

    #[test]
    fn every_form() {
        for (text, expected) in [
            ("$X ${X} $$X $", "x x $X $"),
            ("cost: 5$, $(date) $1", "cost: 5$, $(date) $1"),
            ("${X:-w}|${EMPTY:-w}|${GONE:-w}", "x|w|w"),
            ("${X-w}|${EMPTY-w}|${GONE-w}", "x||w"),
            ("${X:+w}|${EMPTY:+w}|${GONE:+w}", "w||"),
            ("${X+w}|${EMPTY+w}|${GONE+w}", "w|w|"),
            ("${X:?w}|${EMPTY?w}|${X?}", "x||x"),
            ("${GONE:-${X}}-${GONE:-a${EMPTY:-$Y}b}", "x-ay$Xb"),
            ("${GONE:-{\"a\": {}}}", "{\"a\": {}}"),
            ("${GONE:-a\nb}", "a\nb"),
            ("$X-b$X.c", "x-bx.c"),
            ("${X:-${GONE:?never used}}", "x"),
            ("é$Xé${GONE:-é}", "éxéé"),
            ("{{.Node.Hostname}} {$X}", "{{.Node.Hostname}} {x}"),
        ] {
            assert_eq!(read(text).as_deref(), Ok(expected), "{text}");
        }
    }

    #[test]
    fn mistakes() {
        for (text, expected) in [
            (
                "${GONE:?set it}",
                "the variable GONE is required: set it; set it in your environment or in an env file",
            ),
            (
                "${EMPTY:?}",
                "the variable EMPTY is required: it is not set; set it in your environment or in an env file",
            ),
            (
                "a ${X",
                "${X is not closed; add a }, or write $$ for a dollar sign",
            ),
            (
                "${X:-a",
                "${X:-a is not closed; add a }, or write $$ for a dollar sign",
            ),
            (
                "${1}",
                "${1} is not a variable; write it like ${NAME} or ${NAME:-default}, and $$ for a dollar sign",
            ),
            (
                "${ X }",
                "${ X } is not a variable; write it like ${NAME} or ${NAME:-default}, and $$ for a dollar sign",
            ),
            (
                "${X/a/b}",
                "${X/a/b} is not a variable; write it like ${NAME} or ${NAME:-default}, and $$ for a dollar sign",
            ),
        ] {
            assert_eq!(
                read(text).map_err(|wrong| wrong.to_string()),
                Err(expected.to_owned()),
                "{text}"
            );
        }
        assert_eq!(
            read(&("${GONE:-".repeat(100_000) + &"}".repeat(100_000))),
            Err(InterpolationError::Deep)
        );
    }

    #[test]
    fn unset_variables_and_differences_are_noted_where_they_matter() {
        let mut notes = Vec::new();
        let text = "$GONE ${X:-$AWAY} $X-b ${GONE:-${X}}";
        expand(
            text,
            Dialect::Swarm,
            &lookup,
            &mut SizeBudget::default(),
            &mut notes,
        )
        .unwrap();
        assert_eq!(
            notes,
            [
                InterpolationWarning::Unset("GONE".to_owned()),
                InterpolationWarning::Differs("$X-".to_owned()),
                InterpolationWarning::Differs("${GONE:-${X}".to_owned())
            ]
        );
    }

    proptest! {
        #[test]
        fn any_text_is_survived(text in "[${}:?+\\-XYé a]{0,40}") {
            let _ = read(&text);
            let _ = read_as(&text, Dialect::Compose);
        }

        #[test]
        fn a_text_whose_dollars_are_doubled_stays_as_it_is(text in "[${}:?+\\-XYé a]{0,40}") {
            prop_assert_eq!(read(&text.replace('$', "$$")), Ok(text));
        }
    }
}
