//! String literals of Go's templates.

/// A string literal without its quotes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Literal<'a> {
    inside: &'a str,
    /// Text between backquotes has no escapes.
    has_escapes: bool,
}

/// Splits `text` after the literal at its start. Returns `None` if there is none.
pub(super) fn split(text: &str) -> Option<(Literal<'_>, &str)> {
    let quote = text.chars().next().filter(|c| matches!(c, '"' | '`'))?;
    let text = &text[1..];
    let has_escapes = quote == '"';
    let mut is_escaped = false;
    let end = text.find(|c: char| {
        let is_end = c == quote && !is_escaped;
        is_escaped = has_escapes && c == '\\' && !is_escaped;
        is_end
    })?;
    let literal = Literal {
        inside: &text[..end],
        has_escapes,
    };
    Some((literal, &text[end + 1..]))
}

impl Literal<'_> {
    /// Returns the string that the literal stands for, or `None` if Go would reject an escape in it.
    pub(super) fn text(self) -> Option<String> {
        if !self.has_escapes {
            return Some(self.inside.to_owned());
        }
        let mut bytes = Vec::new();
        let mut rest = self.inside;
        while let Some((before, after)) = rest.split_once('\\') {
            bytes.extend(before.bytes());
            let length = escape(after, &mut bytes)?;
            rest = &after[length..];
        }
        bytes.extend(rest.bytes());
        // Escapes can name single bytes.
        String::from_utf8(bytes).ok()
    }
}

/// Adds what the escape at the start of `text` stands for. Returns the length of the escape without its
/// backslash.
fn escape(text: &str, bytes: &mut Vec<u8>) -> Option<usize> {
    let number = |from: usize, to: usize, radix: u32| {
        let digits = text.get(from..to)?;
        let is_number = digits.chars().all(|c| c.is_digit(radix));
        is_number.then(|| u32::from_str_radix(digits, radix).ok())?
    };
    let byte = |number: u32| u8::try_from(number).ok();
    let (plain, length) = match text.chars().next()? {
        'a' => (0x07, 1),
        'b' => (0x08, 1),
        't' => (b'\t', 1),
        'n' => (b'\n', 1),
        'v' => (0x0b, 1),
        'f' => (0x0c, 1),
        'r' => (b'\r', 1),
        '\\' => (b'\\', 1),
        '"' => (b'"', 1),
        '0'..='7' => (byte(number(0, 3, 8)?)?, 3),
        'x' => (byte(number(1, 3, 16)?)?, 3),
        long @ ('u' | 'U') => {
            let length = if long == 'u' { 5 } else { 9 };
            let c = char::from_u32(number(1, length, 16)?)?;
            bytes.extend(c.encode_utf8(&mut [0; 4]).bytes());
            return Some(length);
        }
        _ => return None,
    };
    bytes.push(plain);
    Some(length)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escapes_stand_for_what_they_are_in_go() {
        for (text, expected) in [
            (r#""a\n\t\"\\b""#, Some("a\n\t\"\\b")),
            (r#""\a\b\f\r\v""#, Some("\x07\x08\x0c\r\x0b")),
            (r#""\101\x42\u00e9\U0001F600""#, Some("ABé😀")),
            (r#""\xc3\xa9""#, Some("é")),
            (r"`\n`", Some(r"\n")),
            (r#""\d""#, None),
            (r#""\'""#, None),
            (r#""\x4""#, None),
            (r#""\x+4""#, None),
            (r#""\400""#, None),
            (r#""\ud800""#, None),
            (r#""\xff""#, None),
            (r#""\é""#, None),
        ] {
            let (literal, rest) = split(text).expect(text);
            assert_eq!((literal.text().as_deref(), rest), (expected, ""), "{text}");
        }
        for text in ["", "a", r#""a"#, r#""a\""#, "`a"] {
            assert!(split(text).is_none(), "{text}");
        }
    }
}
