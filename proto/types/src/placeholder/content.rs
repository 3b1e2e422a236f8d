//! Placeholders in the content of configs and secrets, which Swarm calls a template driver. Each task
//! gets the content with its own values.
//!
//! Swarm reads such content as a Go template. Muster evaluates the subset that specs have, and `env`,
//! `secret` and `config`. It rejects content with any other expression, such as `{{range …}}`, because
//! an application would read a wrong file.

use super::{
    PlaceholderValues,
    template::{Dialect, Scope, SyntaxError, Template},
};
use crate::parse::QuotedInput;

/// Maximum size of the content of one task. The content can name a large secret many times.
pub const BYTES_MAX: usize = 1000 << 10;

const ACCEPTED: &str = "use placeholders like {{.Node.Hostname}}, and {{env \"NAME\"}}, {{secret \"TARGET\"}} or \
                        {{config \"TARGET\"}}; write {{\"{{\"}} for literal braces";

/// Reason why content cannot be filled in, with the next step.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ContentError(String);

/// Returns the value of an expression.
pub trait ContentLookup {
    /// Returns an empty text for a variable that the container does not have, as in Swarm.
    fn env(&self, name: &str) -> String;
    /// Returns the content of the secret at this target in the container.
    fn secret(&self, target: &str) -> Result<String, ContentError>;
    fn config(&self, target: &str) -> Result<String, ContentError>;
}

impl ContentError {
    #[must_use]
    pub fn new(happened: impl AsRef<str>, to_do: impl AsRef<str>) -> Self {
        Self(format!("{}; {}", happened.as_ref(), to_do.as_ref()))
    }
}

/// Checks that Muster knows every expression of the content.
pub fn check(content: &[u8]) -> Result<(), ContentError> {
    parse(content).map(drop)
}

/// Returns the content with all values.
pub fn fill(
    content: &[u8],
    values: &PlaceholderValues<'_>,
    lookup: &dyn ContentLookup,
) -> Result<Vec<u8>, ContentError> {
    let scope = Scope {
        values,
        lookup: Some(lookup),
        bytes_max: BYTES_MAX,
    };
    parse(content)?.evaluate(scope).map(String::into_bytes)
}

fn text(content: &[u8]) -> Result<&str, ContentError> {
    std::str::from_utf8(content).map_err(|_| {
        ContentError::new(
            "content with placeholders has to be UTF-8 text",
            "convert it, or store it without --template-driver, or template_driver in the Compose file",
        )
    })
}

fn parse(content: &[u8]) -> Result<Template<'_>, ContentError> {
    Template::parse(text(content)?, Dialect::Content).map_err(|error| match error {
        SyntaxError::Unclosed(action) => {
            let line = QuotedInput(action.lines().next().unwrap_or_default());
            ContentError::new(format!("the braces of {line} are not closed"), ACCEPTED)
        }
        SyntaxError::Unknown(action) => ContentError::new(
            format!(
                "muster does not know the placeholder {} of the content",
                QuotedInput(action)
            ),
            ACCEPTED,
        ),
        SyntaxError::Escape(literal) => ContentError::new(
            format!("{} has an escape that does not exist", QuotedInput(literal)),
            r#"write a backslash as \\, or put the string between ` instead of ""#,
        ),
        SyntaxError::Unbalanced(action) => ContentError::new(
            format!("{} of the content has no counterpart", QuotedInput(action)),
            "give each {{if …}} one {{end}}, and at most one {{else}}",
        ),
        SyntaxError::TooDeep(action) => ContentError::new(
            format!(
                "{} of the content is nested too deeply",
                QuotedInput(action)
            ),
            "use fewer conditions and calls inside of each other",
        ),
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;
    use crate::service::ServiceSpec;

    struct FakeLookup;

    impl ContentLookup for FakeLookup {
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
        let expanded = fill(
            text.as_bytes(),
            &PlaceholderValues::example(&spec),
            &FakeLookup,
        );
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
    fn unknown_expressions_are_rejected() {
        for template in [
            "{{range .Items}}x{{end}}",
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
