//! Characters that are in a string because it was copied from a chat, a web page or a word processor.

use super::QuotedInput;

/// Quotation marks that shells do not treat as quotes.
const QUOTES: [char; 12] = ['“', '”', '„', '‟', '‘', '’', '‚', '‛', '«', '»', '‹', '›'];
/// Dashes that look like a minus sign or the start of a flag.
const DASHES: [char; 7] = ['‐', '‑', '‒', '–', '—', '―', '−'];
/// Zero-width characters.
const INVISIBLE: [char; 6] = [
    '\u{ad}', '\u{200b}', '\u{200c}', '\u{200d}', '\u{2060}', '\u{feff}',
];

/// Returns true for `“` and the like, but not for `"`.
#[must_use]
pub fn is_typographic_quote(c: char) -> bool {
    QUOTES.contains(&c)
}

/// Returns true for `–` and the like, but not for `-`.
#[must_use]
pub fn is_long_dash(c: char) -> bool {
    DASHES.contains(&c)
}

/// Returns the string without the typographic quotes around it, or `None` if there are none.
#[must_use]
pub fn without_typographic_quotes(text: &str) -> Option<&str> {
    text.strip_prefix(is_typographic_quote)?
        .strip_suffix(is_typographic_quote)
}

/// Describes a character at either end of a name or value that nobody types there. If the input has
/// an equals sign, only its first character is checked, because free text may follow the sign.
pub(super) fn blemish(text: &str) -> Option<String> {
    let first = text.chars().next()?;
    let last = text.chars().next_back().filter(|_| !text.contains('='));
    let ends = || [Some(first), last].into_iter().flatten();
    if let Some(quote) = ends().find(|c| is_typographic_quote(*c)) {
        return Some(format!(
            "it has the typographic quote {quote}, which a shell does not remove"
        ));
    }
    if is_long_dash(first) {
        return Some(format!(
            "it begins with the long dash {first} and not with -"
        ));
    }
    if let Some(invisible) = ends().find(|c| INVISIBLE.contains(c)) {
        return Some(format!(
            "it has the invisible character {}",
            QuotedInput(invisible.encode_utf8(&mut [0; 4]))
        ));
    }
    if first.is_whitespace() {
        return Some("there is a space at the start".to_owned());
    }
    last.filter(|c| c.is_whitespace())
        .map(|_| "there is a space at the end".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blemishes() {
        for (text, said) in [
            (
                "“512m”",
                "it has the typographic quote “, which a shell does not remove",
            ),
            (
                "512m”",
                "it has the typographic quote ”, which a shell does not remove",
            ),
            ("–1", "it begins with the long dash – and not with -"),
            (
                "web\u{200b}",
                r#"it has the invisible character "\u{200b}""#,
            ),
            ("\u{a0}10s", "there is a space at the start"),
            ("app:1 ", "there is a space at the end"),
        ] {
            assert_eq!(blemish(text).as_deref(), Some(said), "{text}");
        }
        for text in ["", "a b", "l’été", "a=“b”", "a=b ", "-1"] {
            assert_eq!(blemish(text), None, "{text}");
        }
    }

    #[test]
    fn quotes_around_a_text() {
        assert_eq!(without_typographic_quotes("“two words”"), Some("two words"));
        assert_eq!(without_typographic_quotes("„two words“"), Some("two words"));
        assert_eq!(without_typographic_quotes("say “hi”"), None);
        assert_eq!(without_typographic_quotes("”"), None);
    }
}
