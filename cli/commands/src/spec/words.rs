//! Splits a command line into words like a shell, for `--entrypoint` and `--args`, and joins words
//! for display. Only quotes and backslashes have a special meaning, and nothing is expanded.
//!
//! The shlex crate would drop a word that begins with `#`, and the rest of its line.

use muster_types::parse;

/// Splits the string into words. `word` is `None` between two words.
pub fn split(text: &str) -> Result<Vec<String>, String> {
    let mut words = Vec::new();
    let mut word: Option<String> = None;
    let mut rest = text.chars();
    while let Some(c) = rest.next() {
        match c {
            ' ' | '\t' | '\n' => words.extend(word.take()),
            '\'' => {
                let word = word.get_or_insert_default();
                quoted(&mut rest, word).ok_or_else(|| unclosed('\''))?;
            }
            '"' => {
                let word = word.get_or_insert_default();
                double_quoted(&mut rest, word).ok_or_else(|| unclosed('"'))?;
            }
            '\\' => {
                let escaped = rest
                    .next()
                    .ok_or("it ends in a backslash; double it to mean one")?;
                word.get_or_insert_default().push(escaped);
            }
            other => {
                if word.is_none() {
                    check_first_character(other)?;
                }
                word.get_or_insert_default().push(other);
            }
        }
    }
    words.extend(word);
    Ok(words)
}

/// Checks that a word outside quotes begins with a letter, a digit or an ASCII character.
fn check_first_character(first: char) -> Result<(), String> {
    if parse::is_ascii_or_alphanumeric(first) {
        return Ok(());
    }
    Err(format!(
        "a word begins with {first:?}, which is not in ASCII; put it in ' ' if that is meant"
    ))
}

fn unclosed(quote: char) -> String {
    format!("a {quote} is not closed; put another {quote} where it ends")
}

fn quoted(rest: &mut std::str::Chars<'_>, word: &mut String) -> Option<()> {
    loop {
        match rest.next()? {
            '\'' => return Some(()),
            other => word.push(other),
        }
    }
}

fn double_quoted(rest: &mut std::str::Chars<'_>, word: &mut String) -> Option<()> {
    loop {
        match rest.next()? {
            '"' => return Some(()),
            '\\' => match rest.next()? {
                escaped @ ('"' | '\\' | '$' | '`') => word.push(escaped),
                other => word.extend(['\\', other]),
            },
            other => word.push(other),
        }
    }
}

/// Joins the words as they would be typed on a command line.
#[must_use]
pub fn join(words: &[String]) -> String {
    let plain = |c: char| c.is_alphanumeric() || "-_./:=@%+,".contains(c);
    let shown = words.iter().map(|word| {
        if !word.is_empty() && word.chars().all(plain) {
            word.clone()
        } else {
            format!("'{}'", word.replace('\'', r"'\''"))
        }
    });
    shown.collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn joined_words_are_split_again() {
        let words = ["sh", "-c", "it's \"so\" $x", "", "a b", "k=v"].map(str::to_owned);
        assert_eq!(split(&join(&words)).unwrap(), words);
        assert_eq!(join(&words[..2]), "sh -c");
    }

    #[test]
    fn words_as_a_shell_sees_them() {
        assert_eq!(split("a  b").unwrap(), ["a", "b"]);
        assert_eq!(
            split(r#"sh -c 'echo "x y"' "a 'b' \" \n" c\ d """#).unwrap(),
            ["sh", "-c", "echo \"x y\"", "a 'b' \" \\n", "c d", ""]
        );
        assert_eq!(split("join #ops x").unwrap(), ["join", "#ops", "x"]);
        assert!(split("").unwrap().is_empty());
        assert!(split("'open").unwrap_err().contains("not closed"));
        assert!(split("\"open").unwrap_err().contains("not closed"));
        assert!(split("end\\").is_err());
    }

    #[test]
    fn a_word_that_begins_with_a_symbol_needs_quotes() {
        for text in ["sh –c x", "sh —port 80"] {
            assert!(
                split(text)
                    .unwrap_err()
                    .contains("put it in ' ' if that is meant"),
                "{text}"
            );
        }
        assert_eq!(
            split("say '«oui»' l’été '–' x").unwrap(),
            ["say", "«oui»", "l’été", "–", "x"]
        );
    }
}
