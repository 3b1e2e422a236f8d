//! Turns the bytes of a text file into a string.
//!
//! Readers of files that people write call [`decode`]. Its result has no byte order mark, so they
//! need not strip one.

use super::env_file::{EnvFileError, lines};

/// Decodes UTF-8, or UTF-16 that begins with a byte order mark. Rejects all other bytes, and the
/// character NUL, which is no part of any text file.
pub fn decode(bytes: &[u8]) -> Result<String, EnvFileError> {
    let (text, _, is_malformed) = encoding_rs::UTF_8.decode(bytes);
    if !is_malformed && !text.contains('\0') {
        return Ok(text.into_owned());
    }
    let valid_lines = lines(&text)
        .take_while(|line| !line.contains([char::REPLACEMENT_CHARACTER, '\0']))
        .count();
    Err(EnvFileError::new(
        valid_lines + 1,
        "it is not UTF-8 text",
        "save the file as UTF-8",
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn utf16(text: &str, to_bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(to_bytes).collect()
    }

    #[test]
    fn a_byte_order_mark_names_the_encoding_and_is_removed() {
        let text = "NAME=Jörg\nCITY=東京\n";
        let marked = format!("\u{feff}{text}");
        for bytes in [
            text.as_bytes().to_vec(),
            marked.as_bytes().to_vec(),
            utf16(&marked, u16::to_le_bytes),
            utf16(&marked, u16::to_be_bytes),
        ] {
            assert_eq!(decode(&bytes).as_deref(), Ok(text), "{bytes:?}");
        }
        assert_eq!(decode(b"").as_deref(), Ok(""));
    }

    #[test]
    fn other_encodings_are_rejected_with_the_line() {
        for (bytes, line) in [
            (b"A=1\nNAME=J\xf6rg\n".as_slice(), 2),
            (b"A=1\r\n\r\n\xf6=1", 3),
            (b"A=1\rB=\xf6", 2),
            (b"\xf6", 1),
            (b"\xff\xfeA\0=\0\xd8", 1),
            // UTF-16 without a byte order mark.
            (b"A\0=\0B\0", 1),
            // UTF-32.
            (b"\xff\xfe\0\0A\0\0\0", 1),
        ] {
            let error = decode(bytes).expect_err("not UTF-8");
            assert_eq!(error.line, line, "{bytes:?}");
            assert_eq!(
                error.to_string(),
                "it is not UTF-8 text; save the file as UTF-8"
            );
        }
    }
}
