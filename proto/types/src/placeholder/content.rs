//! Placeholders in the content of configs and secrets, which Swarm calls a template driver. Each task
//! gets the content with its own values.
//!
//! Swarm reads such content as a Go template. Muster knows the expressions that stand for a value: the
//! placeholders of specs, and `env`, `secret` and `config`. It refuses content with any other
//! expression, such as `{{if …}}`, because a program would read a wrong file.

use super::{Values, is_known, literal};
use crate::{parse::Quoted, show};

/// Maximum size of the content of one task. The content can name a large secret many times.
pub const BYTES_MAX: usize = 1000 << 10;

const ACCEPTED: &str = "use placeholders like {{.Node.Hostname}}, and {{env \"NAME\"}}, {{secret \"TARGET\"}} or \
                        {{config \"TARGET\"}}; write {{\"{{\"}} for literal braces";

/// Reason why content cannot be filled in, with the next step.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ContentError(String);

/// Returns the value of an expression.
pub trait Lookup {
    /// Returns an empty text for a variable that the container does not have, as in Swarm.
    fn env(&self, name: &str) -> String;
    /// Returns the content of the secret at this target in the container.
    fn secret(&self, target: &str) -> Result<String, ContentError>;
    fn config(&self, target: &str) -> Result<String, ContentError>;
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Segment<'a> {
    Text(&'a str),
    /// A placeholder without its braces.
    Placeholder(&'a str),
    Literal(String),
    Env(String),
    Secret(String),
    Config(String),
}

impl ContentError {
    #[must_use]
    pub fn new(happened: impl AsRef<str>, to_do: impl AsRef<str>) -> Self {
        Self(format!("{}; {}", happened.as_ref(), to_do.as_ref()))
    }
}

/// Checks that Muster knows every expression of the content.
pub fn check(content: &[u8]) -> Result<(), ContentError> {
    parts(text(content)?).map(drop)
}

/// Returns the content with all values.
pub fn fill(
    content: &[u8],
    values: &Values<'_>,
    lookup: &dyn Lookup,
) -> Result<Vec<u8>, ContentError> {
    let mut filled = String::new();
    for part in parts(text(content)?)? {
        match part {
            Segment::Text(text) => filled.push_str(text),
            Segment::Placeholder(inside) => {
                filled.push_str(&values.fill(&format!("{{{{{inside}}}}}")));
            }
            Segment::Literal(text) => filled.push_str(&text),
            Segment::Env(name) => filled.push_str(&lookup.env(&name)),
            Segment::Secret(target) => filled.push_str(&lookup.secret(&target)?),
            Segment::Config(target) => filled.push_str(&lookup.config(&target)?),
        }
        if filled.len() > BYTES_MAX {
            let limit = show::bytes(BYTES_MAX as u64);
            return Err(ContentError::new(
                format!("with the values of its placeholders, the content is larger than {limit}"),
                "mount the secrets and configs that it names as files of their own",
            ));
        }
    }
    Ok(filled.into_bytes())
}

fn text(content: &[u8]) -> Result<&str, ContentError> {
    std::str::from_utf8(content).map_err(|_| {
        ContentError::new(
            "content with placeholders has to be a text in UTF-8",
            "convert it, or store it without --template-driver",
        )
    })
}

fn parts(text: &str) -> Result<Vec<Segment<'_>>, ContentError> {
    let mut parts = Vec::new();
    let mut rest = text;
    while let Some(start) = rest.find("{{") {
        let (before, action) = rest.split_at(start);
        let Some(length) = length(&action[2..]) else {
            return Err(ContentError::new(
                format!(
                    "the braces of {} are not closed",
                    Quoted(first_line(action))
                ),
                ACCEPTED,
            ));
        };
        let inside = &action[2..length + 2];
        rest = &action[length + 4..];
        // `{{- x -}}` removes the spaces around it.
        let (inside, before) = match inside.strip_prefix('-') {
            Some(inside) if inside.starts_with(char::is_whitespace) => (inside, before.trim_end()),
            Some(_) | None => (inside, before),
        };
        let inside = match inside.strip_suffix('-') {
            Some(inside) if inside.ends_with(char::is_whitespace) => {
                rest = rest.trim_start();
                inside
            }
            Some(_) | None => inside,
        };
        parts.push(Segment::Text(before));
        parts.extend(part(inside.trim())?);
    }
    parts.push(Segment::Text(rest));
    Ok(parts)
}

/// Returns the length of the text before the closing braces, which quotes can contain.
fn length(inside: &str) -> Option<usize> {
    let comment = inside.strip_prefix('-').unwrap_or(inside).trim_start();
    if comment.starts_with("/*") {
        let end = inside.find("*/")?;
        return Some(end + inside[end..].find("}}")?);
    }
    let mut rest = inside;
    loop {
        let next = rest.find(['"', '`', '}'])?;
        let at = inside.len() - rest.len() + next;
        rest = &rest[next..];
        if rest.starts_with("}}") {
            return Some(at);
        }
        rest = match rest.starts_with('}') {
            true => &rest[1..],
            false => literal::split(rest)?.1,
        };
    }
}

/// Returns `None` for a comment.
fn part(inside: &str) -> Result<Option<Segment<'_>>, ContentError> {
    if inside.starts_with("/*") {
        return Ok(None);
    }
    if is_known(inside) {
        return Ok(Some(Segment::Placeholder(inside)));
    }
    let (word, argument) = match inside.split_once(char::is_whitespace) {
        Some((word, argument)) => (word, argument.trim()),
        None => ("", inside),
    };
    let text = match literal::split(argument) {
        Some((literal, "")) => Some(literal.text().ok_or_else(|| {
            ContentError::new(
                format!("{} has an escape that does not exist", Quoted(argument)),
                r#"write a backslash as \\, or put the text between ` instead of ""#,
            )
        })?),
        Some(_) | None => None,
    };
    match (word, text) {
        ("", Some(text)) => Ok(Some(Segment::Literal(text))),
        ("env", Some(name)) => Ok(Some(Segment::Env(name))),
        ("secret", Some(target)) => Ok(Some(Segment::Secret(target))),
        ("config", Some(target)) => Ok(Some(Segment::Config(target))),
        (_, _) => Err(ContentError::new(
            format!(
                "muster does not know the placeholder {} of the content",
                Quoted(&format!("{{{{{inside}}}}}"))
            ),
            ACCEPTED,
        )),
    }
}

fn first_line(text: &str) -> &str {
    text.lines().next().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;
    use crate::service::ServiceSpec;

    struct Known;

    impl Lookup for Known {
        fn env(&self, name: &str) -> String {
            match name {
                "DOMAIN" => "shop.example".to_owned(),
                _ => String::new(),
            }
        }

        fn secret(&self, target: &str) -> Result<String, ContentError> {
            match target {
                "db" => Ok("geheim{{x}}".to_owned()),
                _ => Err(ContentError::new("there is none", "add it")),
            }
        }

        fn config(&self, _target: &str) -> Result<String, ContentError> {
            Ok("x".repeat(BYTES_MAX / 2))
        }
    }

    fn filled(text: &str) -> Result<String, String> {
        let mut spec = ServiceSpec::new("web", "app:1");
        spec.labels = BTreeMap::from([("tier".to_owned(), "front".to_owned())]);
        let expanded = fill(text.as_bytes(), &Values::example(&spec), &Known);
        let expanded = expanded.map_err(|error| error.to_string())?;
        Ok(String::from_utf8(expanded).expect("text"))
    }

    #[test]
    fn values_take_the_place_of_their_expressions() {
        for (template, expected) in [
            ("a { } b", "a { } b"),
            ("{{ .Service.Name }} on {{.Node.Hostname}}", "web on host"),
            (r#"{{index .Service.Labels "tier"}}"#, "front"),
            (
                r#"server_name {{ env "DOMAIN" }}{{env "NONE"}};"#,
                "server_name shop.example;",
            ),
            (r#"pw={{secret `db`}}"#, "pw=geheim{{x}}"),
            (r#"{{"{{"}} $x }}"#, "{{ $x }}"),
            ("a\n  {{- .Task.Slot -}}\n  b", "a1b"),
            ("a{{/* about }} this */}}b", "ab"),
            (r#"a{{"\n\t"}}b"#, "a\n\tb"),
        ] {
            assert_eq!(filled(template).as_deref(), Ok(expected), "{template}");
        }
    }

    #[test]
    fn unknown_expressions_are_refused() {
        for template in [
            "{{if true}}x{{end}}",
            "{{ $labels.instance }}",
            "{{.Node.Hostnam}}",
            "{{env}}",
            "{{env DOMAIN}}",
            r#"{{env "A" | js}}"#,
            "{{}}",
            "{{.Task.Slot",
            r#"{{env "A}}"#,
        ] {
            let error = check(template.as_bytes()).expect_err(template).to_string();
            assert!(error.contains("; use placeholders like"), "{error}");
            assert_eq!(filled(template), Err(error));
        }
        let error = check(br#"{{"\d+"}}"#).expect_err("an escape").to_string();
        assert!(
            error.contains("has an escape that does not exist; "),
            "{error}"
        );
        assert!(check(b"\xff").is_err());
        assert_eq!(
            filled(r#"{{secret "x"}}"#),
            Err("there is none; add it".to_owned())
        );
        let large = r#"{{config "c"}}"#.repeat(3);
        assert!(filled(&large).is_err_and(|error| error.contains("is larger than")));
    }

    proptest! {
        #[test]
        fn any_text_is_survived(text in "([{}\"`\\\\/*. a-zé-]|\\{\\{|\\}\\}|env |secret |\\.Task\\.Slot){0,12}") {
            let checked = check(text.as_bytes());
            let is_known = filled(&text).is_ok() || text.contains("secret") || text.contains("config");
            prop_assert_eq!(checked.is_ok(), checked.is_ok() && is_known);
        }
    }
}
