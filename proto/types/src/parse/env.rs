//! Environment variables in flags and env files.

use super::{ParseError, wrong_name};

const ACCEPTED: &str = "write it like KEY=value, or KEY to use the value from your environment";

/// One environment variable as the user requests it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EnvEntry {
    /// A complete `KEY=value`.
    Given(String),
    /// Name of a variable whose value comes from the caller's environment.
    FromCaller(String),
}

/// Parses `KEY=value` or `KEY`.
pub fn env(text: &str) -> Result<EnvEntry, ParseError> {
    let reject = |wrong: &str| ParseError::new("environment entry", text, wrong, ACCEPTED);
    let (key, value) = match text.split_once('=') {
        Some((key, value)) => (key, Some(value)),
        None => (text, None),
    };
    if key.is_empty() {
        return Err(reject("its name is empty"));
    }
    if text.contains('\0') {
        return Err(reject("it has a zero byte"));
    }
    if key != key.trim() {
        return Err(reject("there is a space beside its name"));
    }
    if let Some(wrong) = wrong_name(key) {
        return Err(reject(&wrong));
    }
    match value {
        Some(_) => Ok(EnvEntry::Given(text.to_owned())),
        None if key.contains(char::is_whitespace) => {
            Err(reject("there is no = between its name and its value"))
        }
        None => Ok(EnvEntry::FromCaller(text.to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use super::{super::check, *};

    #[test]
    fn entries() {
        for text in ["A=b=c", "A=", "A=“b”", "A=\"b\"", "My Name=b"] {
            assert_eq!(env(text), Ok(EnvEntry::Given(text.to_owned())));
        }
        assert_eq!(env("A"), Ok(EnvEntry::FromCaller("A".to_owned())));
    }

    #[test]
    fn rejected() {
        check::rejected(
            env,
            &[
                "",
                "=b",
                "A=\0",
                "“A=1”",
                "“A”=1",
                "\"A=1\"",
                "'A'=1",
                "A =1",
                " A=1",
                "–A",
                "A\u{200b}=1",
            ],
        );
        check::says(
            env,
            "A 1",
            r#"invalid environment entry "A 1": there is no = between its name and its value; write it like KEY=value, or KEY to use the value from your environment"#,
        );
        check::says(
            env,
            "“A=1”",
            r#"invalid environment entry "“A=1”": its name cannot begin or end with '“'; write it like KEY=value, or KEY to use the value from your environment"#,
        );
    }
}
