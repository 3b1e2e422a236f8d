//! Labels: `KEY=value`.

use super::ParseError;

/// Parses `key=value`, or `key` alone for an empty value.
pub fn key_value(text: &str) -> Result<(String, String), ParseError> {
    let (key, value) = text.split_once('=').unwrap_or((text, ""));
    let reject = |wrong: &str| {
        Err(ParseError::new(
            "label",
            text,
            wrong,
            "write it like key=value or key",
        ))
    };
    if key.is_empty() {
        return reject("its name is empty");
    }
    if key.contains(char::is_whitespace) {
        return reject("its name has spaces");
    }
    if let Some(wrong) = super::wrong_name(key) {
        return reject(&wrong);
    }
    Ok((key.to_owned(), value.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::{super::check, *};

    #[test]
    fn labels() {
        for (text, key, value) in [
            ("a=b", "a", "b"),
            ("a", "a", ""),
            ("a=", "a", ""),
            ("a=b=c d", "a", "b=c d"),
        ] {
            assert_eq!(
                key_value(text),
                Ok((key.to_owned(), value.to_owned())),
                "{text}"
            );
        }
        check::rejected(
            key_value,
            &[
                "",
                "=b",
                "a b=c",
                " a=b",
                "“a=b”",
                "“a”=b",
                "\"a\"=b",
                "a\u{200b}=b",
            ],
        );
        check::says(
            key_value,
            "=b",
            r#"invalid label "=b": its name is empty; write it like key=value or key"#,
        );
    }
}
