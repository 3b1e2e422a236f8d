//! Settings that the engine passes on as pairs of strings: `KEY=VALUE`.

use super::ParseError;

/// Parses a kernel setting of the container, such as `net.core.somaxconn=1024`.
pub fn sysctl(text: &str) -> Result<(String, String), ParseError> {
    pair("sysctl", text, "write it like net.core.somaxconn=1024")
}

/// Parses an option of a log driver, such as `max-size=10m`.
pub fn log_option(text: &str) -> Result<(String, String), ParseError> {
    pair("log option", text, "write it like max-size=10m")
}

fn pair(
    what: &'static str,
    text: &str,
    accepted: &'static str,
) -> Result<(String, String), ParseError> {
    let reject = |wrong: &str| Err(ParseError::new(what, text, wrong, accepted));
    match text.split_once('=') {
        None => reject("it has no ="),
        Some(("", _)) => reject("its name is empty"),
        Some((key, _)) if key.contains(char::is_whitespace) => reject("its name has spaces"),
        Some((key, value)) => Ok((key.to_owned(), value.to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use super::{super::check, *};

    #[test]
    fn pairs_have_a_name_and_a_value() {
        let found = log_option("tag={{.Name}}=x y").expect("a value can have anything");
        assert_eq!(found, ("tag".to_owned(), "{{.Name}}=x y".to_owned()));
        assert!(log_option("max-size=").is_ok());
        check::rejected(sysctl, &["", "net.core.somaxconn", "=1", "a b=1"]);
        check::says(
            sysctl,
            "net.core.somaxconn",
            r#"invalid sysctl "net.core.somaxconn": it has no =; write it like net.core.somaxconn=1024"#,
        );
    }
}
