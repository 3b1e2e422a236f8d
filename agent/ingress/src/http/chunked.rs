//! Finds the end of a body in the chunked transfer coding. Only size lines and trailers are read
//! byte by byte. Chunks are skipped as a whole.

/// Maximum length of one size line, and of all trailers together. Longer ones are treated as
/// malformed.
const LINE_BYTES_MAX: usize = 16 * 1024;

/// Maximum number of digits of a chunk size that fits into a u64.
const SIZE_DIGITS_MAX: u32 = 16;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ChunkedState {
    Size {
        value: u64,
        digits: u32,
        line_bytes: usize,
        in_extension: bool,
    },
    Chunk {
        left: u64,
    },
    /// The CRLF after a chunk.
    ChunkEnd,
    Trailers {
        bytes: usize,
        line_is_empty: bool,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct MalformedBody;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BodyProgress {
    /// All bytes belong to the body, which continues.
    All,
    /// The body is complete after this many bytes.
    Complete(usize),
}

impl ChunkedState {
    pub(super) fn new() -> Self {
        Self::Size {
            value: 0,
            digits: 0,
            line_bytes: 0,
            in_extension: false,
        }
    }

    pub(super) fn advance(&mut self, bytes: &[u8]) -> Result<BodyProgress, MalformedBody> {
        let mut at = 0;
        while at < bytes.len() {
            if let Self::Chunk { left } = self {
                let step = usize::try_from(*left)
                    .unwrap_or(usize::MAX)
                    .min(bytes.len() - at);
                *left -= step as u64;
                at += step;
                if *left == 0 {
                    *self = Self::ChunkEnd;
                }
                continue;
            }
            let finished = self.step(bytes[at])?;
            at += 1;
            if finished {
                return Ok(BodyProgress::Complete(at));
            }
        }
        Ok(BodyProgress::All)
    }

    /// Processes one byte outside of chunks. Returns true if it was the last byte of the body.
    fn step(&mut self, byte: u8) -> Result<bool, MalformedBody> {
        match self {
            Self::Size {
                value,
                digits,
                line_bytes,
                in_extension,
            } => {
                *line_bytes += 1;
                let digit = char::from(byte).to_digit(16);
                match (byte, digit) {
                    _ if *line_bytes > LINE_BYTES_MAX => return Err(MalformedBody),
                    (b'\n', _) if *digits == 0 => return Err(MalformedBody),
                    (b'\n', _) if *value == 0 => {
                        *self = Self::Trailers {
                            bytes: 0,
                            line_is_empty: true,
                        }
                    }
                    (b'\n', _) => *self = Self::Chunk { left: *value },
                    (_, Some(digit)) if !*in_extension && *digits < SIZE_DIGITS_MAX => {
                        *value = *value * 16 + u64::from(digit);
                        *digits += 1;
                    }
                    _ if *in_extension => {}
                    (b';' | b' ' | b'\t' | b'\r', _) if *digits > 0 => *in_extension = true,
                    _ => return Err(MalformedBody),
                }
            }
            // Unreachable, because the caller skips chunks.
            Self::Chunk { .. } => return Err(MalformedBody),
            Self::ChunkEnd => match byte {
                b'\r' => {}
                b'\n' => *self = Self::new(),
                _ => return Err(MalformedBody),
            },
            Self::Trailers {
                bytes,
                line_is_empty,
            } => {
                *bytes += 1;
                match byte {
                    _ if *bytes > LINE_BYTES_MAX => return Err(MalformedBody),
                    b'\n' if *line_is_empty => return Ok(true),
                    b'\n' => *line_is_empty = true,
                    b'\r' => {}
                    _ => *line_is_empty = false,
                }
            }
        }
        Ok(false)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ends_after_the_trailers_and_not_before() {
        let body = b"5;x=1\r\nhello\r\nA\r\n0123456789\r\n0\r\nTrailer: 1\r\n\r\nGET";
        assert_eq!(
            ChunkedState::new().advance(body),
            Ok(BodyProgress::Complete(body.len() - 3))
        );
        assert_eq!(
            ChunkedState::new().advance(&body[..body.len() - 4]),
            Ok(BodyProgress::All)
        );
    }

    #[test]
    fn an_invalid_chunk_is_malformed() {
        for body in [&b"x\r\n"[..], b"\r\n", b"1\r\nab", b"11111111111111111\r\n"] {
            assert_eq!(
                ChunkedState::new().advance(body),
                Err(MalformedBody),
                "{body:?}"
            );
        }
    }
}
