//! Variables in strings: `$NAME`, `${NAME}`, and the forms with an operator.
//!
//! ```text
//! text = { char | "$$" | "$" NAME | "${" NAME [ OP word ] "}" }
//! OP   = ":-" | "-" | ":?" | "?" | ":+" | "+"
//! ```
//!
//! A word can contain variables. The input is read from left to right, and never twice, so the time
//! grows with its size.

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
}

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
}

/// Returns the value of a variable.
pub type Lookup<'a> = &'a dyn Fn(&str) -> Option<String>;

/// Replaces the variables of a string.
pub fn expand(
    text: &str,
    lookup: Lookup<'_>,
    notes: &mut Vec<InterpolationWarning>,
) -> Result<String, InterpolationError> {
    if !text.contains('$') {
        return Ok(text.to_owned());
    }
    let mut reader = Interpolator {
        rest: text,
        lookup,
        notes,
    };
    reader.text(0, true)
}

struct Interpolator<'a, 'b> {
    rest: &'a str,
    lookup: Lookup<'b>,
    notes: &'b mut Vec<InterpolationWarning>,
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

impl<'a> Interpolator<'a, '_> {
    /// Reads to the end of the input, or at a depth to the brace that closes the word. Words that
    /// are not `used` are checked, but their variables have no effect.
    fn text(&mut self, depth: usize, used: bool) -> Result<String, InterpolationError> {
        let mut out = String::new();
        let mut braces = 0_usize;
        loop {
            let stop = |c: char| c == '$' || depth > 0 && matches!(c, '{' | '}');
            let Some(at) = self.rest.find(stop) else {
                out.push_str(self.rest);
                self.rest = "";
                return Ok(out);
            };
            out.push_str(&self.rest[..at]);
            self.rest = &self.rest[at..];
            match self.rest.as_bytes() {
                [b'}', ..] if braces == 0 => return Ok(out),
                [b'$', ..] => out.push_str(&self.variable(depth, used)?),
                [brace, ..] => {
                    braces = if *brace == b'{' {
                        braces + 1
                    } else {
                        braces - 1
                    };
                    out.push(char::from(*brace));
                    self.rest = &self.rest[1..];
                }
                [] => return Ok(out),
            }
        }
    }

    /// Reads what begins with a dollar sign.
    fn variable(&mut self, depth: usize, used: bool) -> Result<String, InterpolationError> {
        let whole = self.rest;
        let after = &whole[1..];
        if let Some(rest) = after.strip_prefix('$') {
            self.rest = rest;
            return Ok("$".to_owned());
        }
        if let Some(inside) = after.strip_prefix('{') {
            return self.braced(whole, inside, depth, used);
        }
        let length = name_length(after);
        self.rest = &after[length..];
        if length == 0 {
            return Ok("$".to_owned());
        }
        if used && self.rest.starts_with('-') {
            self.notes.push(InterpolationWarning::Differs(format!(
                "${}-",
                &after[..length]
            )));
        }
        Ok(self.value(&after[..length], used))
    }

    fn value(&mut self, name: &str, used: bool) -> String {
        let value = (self.lookup)(name);
        if value.is_none() && used {
            self.notes
                .push(InterpolationWarning::Unset(name.to_owned()));
        }
        value.unwrap_or_default()
    }

    fn braced(
        &mut self,
        whole: &'a str,
        inside: &'a str,
        depth: usize,
        used: bool,
    ) -> Result<String, InterpolationError> {
        let length = name_length(inside);
        let (name, rest) = inside.split_at(length);
        if length == 0 {
            return Err(InterpolationError::Malformed(shown(whole)));
        }
        if let Some(rest) = rest.strip_prefix('}') {
            self.rest = rest;
            return Ok(self.value(name, used));
        }
        let (counts_empty, operator) = match rest.strip_prefix(':') {
            Some(operator) => (true, operator),
            None => (false, rest),
        };
        let kind = operator.bytes().next().filter(|b| b"-?+".contains(b));
        let Some(kind) = kind else {
            let is_open = !rest.contains('}');
            return Err(if is_open {
                InterpolationError::Open(shown(whole))
            } else {
                InterpolationError::Malformed(shown(whole))
            });
        };
        if depth >= DEPTH_MAX {
            return Err(InterpolationError::Deep);
        }
        self.rest = &operator[1..];
        let value = (self.lookup)(name).filter(|value| !counts_empty || !value.is_empty());
        let takes_word = used && (value.is_none() != (kind == b'+'));
        let is_nested = self
            .rest
            .find(['$', '}'])
            .is_some_and(|at| self.rest[at..].starts_with("${"));
        let word = self.text(depth + 1, takes_word)?;
        self.rest = self
            .rest
            .strip_prefix('}')
            .ok_or_else(|| InterpolationError::Open(shown(whole)))?;
        if takes_word && is_nested {
            self.notes.push(InterpolationWarning::Differs(shown(whole)));
        }
        match (kind, value) {
            (b'+', Some(_)) => Ok(word),
            (b'+', None) => Ok(String::new()),
            (b'?', None) if used => Err(InterpolationError::Required {
                name: name.to_owned(),
                message: if word.is_empty() {
                    "it is not set".to_owned()
                } else {
                    word
                },
            }),
            (_, Some(value)) => Ok(value),
            (_, None) => Ok(word),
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
        expand(text, &lookup, &mut Vec::new())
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
            read(&"${GONE:-".repeat(100_000)),
            Err(InterpolationError::Deep)
        );
    }

    #[test]
    fn unset_variables_and_differences_are_noted_where_they_matter() {
        let mut notes = Vec::new();
        expand("$GONE ${X:-$AWAY} $X-b ${GONE:-${X}}", &lookup, &mut notes).unwrap();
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
        }

        #[test]
        fn a_text_whose_dollars_are_doubled_stays_as_it_is(text in "[${}:?+\\-XYé a]{0,40}") {
            prop_assert_eq!(read(&text.replace('$', "$$")), Ok(text));
        }
    }
}
