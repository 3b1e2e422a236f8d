//! Evaluates a template for one task.
//!
//! Values are compared and formatted by their text. `eq .Task.Slot 1` and `printf "%02d" .Task.Slot`
//! therefore work, although Swarm's slot is a string and Go rejects both.

use std::{borrow::Cow, fmt::Write};

use super::{Expression, Function, Node, Template};
use crate::{
    placeholder::{
        Field, PlaceholderValues,
        content::{ContentError, ContentLookup},
    },
    show,
};

/// Maximum width of a `printf` verb, in characters.
const WIDTH_MAX: usize = 256;

/// The inputs of an evaluation.
#[derive(Clone, Copy)]
pub(in crate::placeholder) struct Scope<'a> {
    pub(in crate::placeholder) values: &'a PlaceholderValues<'a>,
    /// `None` for a spec, whose templates cannot call `env`, `secret` or `config`.
    pub(in crate::placeholder) lookup: Option<&'a dyn ContentLookup>,
    /// Maximum size of the output, and of all arguments of one call.
    pub(in crate::placeholder) bytes_max: usize,
}

#[derive(Clone)]
struct Value<'a> {
    text: Cow<'a, str>,
    is_true: bool,
}

impl<'a> Value<'a> {
    fn string(text: impl Into<Cow<'a, str>>) -> Self {
        let text = text.into();
        Self {
            is_true: !text.is_empty(),
            text,
        }
    }

    fn bool(is_true: bool) -> Self {
        Self {
            text: if is_true { "true" } else { "false" }.into(),
            is_true,
        }
    }
}

impl Template<'_> {
    pub(in crate::placeholder) fn evaluate(
        &self,
        scope: Scope<'_>,
    ) -> Result<String, ContentError> {
        let mut output = String::new();
        scope.write(&self.nodes, &mut output).map(|()| output)
    }
}

impl Scope<'_> {
    fn check_size(self, bytes: usize) -> Result<(), ContentError> {
        if bytes <= self.bytes_max {
            return Ok(());
        }
        let limit = show::bytes(self.bytes_max as u64);
        Err(ContentError::new(
            format!("with the values of its placeholders, the content is larger than {limit}"),
            "mount the secrets and configs that it names as files of their own",
        ))
    }

    fn write(self, nodes: &[Node<'_>], output: &mut String) -> Result<(), ContentError> {
        for node in nodes {
            match node {
                Node::Text(text) => output.push_str(text),
                Node::Output(expression) => output.push_str(&self.value(expression)?.text),
                Node::If(branches) => {
                    for (condition, nodes) in branches {
                        if self.value(condition)?.is_true {
                            self.write(nodes, output)?;
                            break;
                        }
                    }
                }
            }
            self.check_size(output.len())?;
        }
        Ok(())
    }

    fn label(self, key: &str) -> Value<'static> {
        let label = self.values.service_labels.get(key);
        Value::string(label.cloned().unwrap_or_default())
    }

    fn value(self, expression: &Expression) -> Result<Value<'_>, ContentError> {
        Ok(match expression {
            Expression::Field(Field::ServiceLabels) => Value {
                text: self.values.of(Field::ServiceLabels).into(),
                is_true: !self.values.service_labels.is_empty(),
            },
            Expression::Field(field) => Value::string(self.values.of(*field)),
            Expression::Label(key) => self.label(key),
            Expression::String(text) => Value::string(text.as_str()),
            Expression::Number(number) => Value {
                text: number.to_string().into(),
                is_true: *number != 0,
            },
            Expression::Bool(is_true) => Value::bool(*is_true),
            Expression::Call(function, arguments) => self.call(*function, arguments)?,
        })
    }

    fn call(self, function: Function, arguments: &[Expression]) -> Result<Value<'_>, ContentError> {
        let mut values = Vec::new();
        let mut bytes = 0;
        for argument in arguments {
            let value = self.value(argument)?;
            // `and` and `or` stop at the argument that decides, and return it.
            if function
                == if value.is_true {
                    Function::Or
                } else {
                    Function::And
                }
            {
                return Ok(value);
            }
            bytes += value.text.len();
            self.check_size(bytes)?;
            values.push(value);
        }
        let (Some((first, rest)), Some(last)) = (values.split_first(), values.last()) else {
            return Ok(Value::string(""));
        };
        let is_equal = || rest.iter().any(|other| other.text == first.text);
        let look_up = |read: &dyn Fn(&dyn ContentLookup) -> Result<String, ContentError>| {
            self.lookup
                .map_or(Ok(String::new()), read)
                .map(Value::string)
        };
        Ok(match function {
            Function::Eq => Value::bool(is_equal()),
            Function::Ne => Value::bool(!is_equal()),
            Function::And | Function::Or => last.clone(),
            Function::Not => Value::bool(!first.is_true),
            Function::Index => self.label(&last.text),
            Function::Printf => Value::string(self.printf(&first.text, rest)?),
            Function::Join => {
                self.check_size(
                    first
                        .text
                        .len()
                        .saturating_mul(rest.len().saturating_sub(1)),
                )?;
                let parts: Vec<&str> = rest.iter().map(|value| &*value.text).collect();
                Value::string(parts.join(&first.text))
            }
            Function::Env => look_up(&|lookup| Ok(lookup.env(&first.text)))?,
            Function::Secret => look_up(&|lookup| lookup.secret(&first.text))?,
            Function::Config => look_up(&|lookup| lookup.config(&first.text))?,
        })
    }

    /// Knows `%s`, `%v`, `%d`, `%t` and `%q`, with the flags `-` and `0`, a width and a precision. Marks
    /// mistakes in the output, as Go does.
    fn printf(self, format: &str, arguments: &[Value<'_>]) -> Result<String, ContentError> {
        let mut output = String::new();
        let mut rest = format;
        let mut arguments = arguments.iter();
        while let Some((before, after)) = rest.split_once('%') {
            output.push_str(before);
            let end = after.find(|c: char| !c.is_ascii_digit() && !"-.".contains(c));
            let (options, after) = after.split_at(end.unwrap_or(after.len()));
            let mut after = after.chars();
            // Writing to a string cannot fail.
            let _ = match after.next() {
                Some('%') => output.write_char('%'),
                Some(verb @ ('s' | 'v' | 'd' | 't' | 'q')) => match arguments.next() {
                    Some(value) => output.write_str(&formatted(&value.text, verb, options)),
                    None => write!(output, "%!{verb}(MISSING)"),
                },
                Some(verb) => write!(output, "%!{verb}(BADVERB)"),
                None => output.write_str("%!(NOVERB)"),
            };
            self.check_size(output.len())?;
            rest = after.as_str();
        }
        Ok(output + rest)
    }
}

fn formatted(text: &str, verb: char, options: &str) -> String {
    let (width, precision) = options.split_once('.').unwrap_or((options, ""));
    let mut text = match precision.parse() {
        Ok(chars) if verb != 'd' => text.chars().take(chars).collect(),
        Ok(_) | Err(_) => text.to_owned(),
    };
    if verb == 'q' {
        text = format!("{text:?}");
    }
    let chars = width.trim_start_matches('-').parse().unwrap_or(0_usize);
    let chars = chars.min(WIDTH_MAX);
    match width.chars().next() {
        Some('-') => format!("{text:<chars$}"),
        Some('0') => format!("{text:0>chars$}"),
        _ => format!("{text:>chars$}"),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use crate::{
        placeholder::{PlaceholderValues, misspelt},
        service::ServiceSpec,
    };

    fn filled(text: &str) -> String {
        let mut spec = ServiceSpec::new("db", "db:1");
        spec.labels.insert("zone".to_owned(), "a".to_owned());
        PlaceholderValues::example(&spec).fill(text).into_owned()
    }

    #[test]
    fn conditions_and_functions_work_as_in_go() {
        for (template, expected) in [
            (
                r#"{{if eq .Task.Slot "1"}}primary{{else}}replica{{end}}"#,
                "primary",
            ),
            (
                r#"{{if ne .Task.Slot "1"}}a{{else if .Service.Labels.zone}}b{{else}}c{{end}}"#,
                "b",
            ),
            (
                r#"{{if eq .Task.Slot "3" "2" "1"}}{{if not .Service.Labels.x}}y{{end}}{{end}}"#,
                "y",
            ),
            (
                r#"{{if and (eq .Task.Slot 1) (or false .Node.ID)}}y{{end}}"#,
                "y",
            ),
            (
                r#"{{or (index .Service.Labels "none") "default"}}"#,
                "default",
            ),
            (
                r#"{{printf "%s-%02d %.2s%% %q" .Service.Name .Task.Slot "abc" "x"}}"#,
                "db-01 ab% \"x\"",
            ),
            (r#"{{join "." .Service.Name .Task.Slot}}"#, "db.1"),
            (
                r#"a {{- .Task.Slot | printf "n%s" -}} b{{/* c */}}"#,
                "an1b",
            ),
        ] {
            assert_eq!(misspelt(template), None, "{template}");

            assert_eq!(filled(template), expected, "{template}");
        }
    }

    #[test]
    fn mistakes_name_their_action() {
        for (template, wrong) in [
            ("{{if .Task.Slot}}a", "{{if .Task.Slot}}"),
            ("{{if .Task.Slot}}a{{end}}{{end}}", "{{end}}"),
            ("{{if .Task.Slot}}{{else}}{{else}}{{end}}", "{{else}}"),
            ("{{if .Task.Slot}}{{.Task.Sloth}}{{end}}", "{{.Task.Sloth}}"),
            ("{{not .Task.Slot 1}}", "{{not .Task.Slot 1}}"),
            ("{{secret .Task.Slot}}", "{{secret .Task.Slot}}"),
            (
                "{{range .Service.Labels}}{{end}}",
                "{{range .Service.Labels}}",
            ),
        ] {
            assert_eq!(misspelt(template), Some(wrong), "{template}");
        }
    }

    #[test]
    fn nesting_and_output_are_limited() {
        let deep = format!(
            "{{{{{}.Task.Slot{}}}}}",
            "(".repeat(100_000),
            ")".repeat(100_000)
        );
        assert!(misspelt(&deep).is_some());
        assert!(misspelt(&"{{if .Task.Slot}}".repeat(100_000)).is_some());
        let grow = |inner: String| format!("(join {inner}{})", " 1".repeat(100));
        let large = (0..10).fold(".Task.ID".to_owned(), |inner, _| grow(inner));
        let large = format!("{{{{{large}}}}}");
        assert_eq!(filled(&large), large);
    }

    proptest! {
        #[test]
        fn no_template_panics(words in prop::collection::vec(prop::sample::select(vec![
            "{{", "}}", "{{-", "-}}", "if", "else", "end", "(", ")", "|", "eq", "printf", "join", "index", "or",
            ".Task.Slot", ".Service.Labels", "\"%-3.1s%\"", "\"", "`", "/*", "*/", "é", "1", " ",
        ]), 0..24)) {
            filled(&words.join(" "));
            filled(&words.concat());
        }
    }
}
