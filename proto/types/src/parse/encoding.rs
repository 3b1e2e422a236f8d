//! Encodings of text files.

use super::env_file::EnvFileError;

const TO_DO: &str = "save the file as UTF-8";

/// Decodes UTF-8, and UTF-16 if it is certain: the input has a byte order mark, or a zero byte
/// beside its first character. A file in a code page such as Windows-1252 does not name its encoding,
/// so it is rejected.
pub fn decode(bytes: &[u8]) -> Result<String, EnvFileError> {
    let (utf16, little_endian) = match bytes {
        [0xff, 0xfe, rest @ ..] => (rest, true),
        [0xfe, 0xff, rest @ ..] => (rest, false),
        [first, 0, ..] if *first != 0 => (bytes, true),
        [0, second, ..] if *second != 0 => (bytes, false),
        _ => return utf8(bytes),
    };
    let units = utf16.chunks_exact(2).map(|pair| {
        if little_endian {
            u16::from_le_bytes([pair[0], pair[1]])
        } else {
            u16::from_be_bytes([pair[0], pair[1]])
        }
    });
    let text = char::decode_utf16(units)
        .collect::<Result<String, _>>()
        .ok();
    text.filter(|text| utf16.len().is_multiple_of(2) && !text.contains('\0'))
        .ok_or_else(|| {
            EnvFileError::new(
                1,
                "the file looks like UTF-16 but is not valid UTF-16",
                TO_DO,
            )
        })
}

fn utf8(bytes: &[u8]) -> Result<String, EnvFileError> {
    let bytes = bytes.strip_prefix(b"\xef\xbb\xbf").unwrap_or(bytes);
    std::str::from_utf8(bytes)
        .map(str::to_owned)
        .map_err(|error| {
            let before = String::from_utf8_lossy(&bytes[..error.valid_up_to()]);
            // Counts a line that has only begun, too. `lines` leaves it out if it is empty.
            let line = super::env_file::lines(&format!("{before}?")).count();
            EnvFileError::new(
                line,
                "it is not in UTF-8 but in a code page, such as Windows-1252",
                TO_DO,
            )
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn utf16(text: &str, to_bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(to_bytes).collect()
    }

    #[test]
    fn unicode_is_read_in_every_form() {
        let text = "NAME=Jörg\nCITY=東京\n";
        let marked = format!("\u{feff}{text}");
        for bytes in [
            text.as_bytes().to_vec(),
            marked.as_bytes().to_vec(),
            utf16(text, u16::to_le_bytes),
            utf16(text, u16::to_be_bytes),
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
            (b"A\0=\x001", 1),
            // UTF-32.
            (b"\xff\xfe\0\0A\0\0\0", 1),
        ] {
            let error = decode(bytes).expect_err("not Unicode");
            assert_eq!(error.line, line, "{bytes:?}");
            assert!(
                error.to_string().ends_with("; save the file as UTF-8"),
                "{error}"
            );
        }
    }
}
