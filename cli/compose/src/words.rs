//! Splits a command line into words like `docker stack deploy`: quotes and backslashes have the
//! meaning of a shell, `#` begins a comment, and nothing is expanded.
//!
//! The shlex crate would change the commands of deployed stacks: it drops the backslash of `"\$"`,
//! joins lines at a backslash, and does not split at a carriage return.

/// Splits a command line into words.
pub fn split(text: &str) -> Result<Vec<String>, String> {
    let mut words = Vec::new();
    let mut word: Option<String> = None;
    let mut rest = text.chars();
    while let Some(c) = rest.next() {
        match c {
            ' ' | '\t' | '\r' | '\n' => words.extend(word.take()),
            '#' if word.is_none() => {
                rest.by_ref().find(|c| *c == '\n');
            }
            '\'' | '"' => quoted(&mut rest, c, word.get_or_insert_default())?,
            '\\' => match rest.next() {
                Some(escaped) => word.get_or_insert_default().push(escaped),
                None => {
                    return Err("the command ends in a backslash; double it to mean one".to_owned());
                }
            },
            other => word.get_or_insert_default().push(other),
        }
    }
    words.extend(word);
    Ok(words)
}

fn quoted(rest: &mut std::str::Chars<'_>, quote: char, word: &mut String) -> Result<(), String> {
    while let Some(c) = rest.next() {
        match c {
            _ if c == quote => return Ok(()),
            '\\' if quote == '"' => match rest.next() {
                Some(escaped @ ('"' | '\\')) => word.push(escaped),
                Some(other) => word.extend(['\\', other]),
                None => break,
            },
            other => word.push(other),
        }
    }
    Err(format!(
        "a {quote} of the command is not closed; add another {quote} where it ends"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_as_swarm_splits_them() {
        assert_eq!(
            split("sh -c 'echo \"a b\"' \"c \\\" \\n\" d\\ e \"\" # comment\nf#g").unwrap(),
            ["sh", "-c", "echo \"a b\"", "c \" \\n", "d e", "", "f#g"]
        );
        assert_eq!(split("\"\\$a\"\rb\\\nc").unwrap(), ["\\$a", "b\nc"]);
        assert!(split(" # only a comment").unwrap().is_empty());
        assert!(split("'open").is_err() && split("\"open\\").is_err() && split("end\\").is_err());
    }
}
