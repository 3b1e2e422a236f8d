//! Finds out how content is compressed, and decompresses it.

use std::io::{self, BufRead, ErrorKind, Read};

use flate2::bufread::MultiGzDecoder;

const GZIP: &[u8] = &[0x1f, 0x8b];
const ZSTD: &[u8] = &[0x28, 0xb5, 0x2f, 0xfd];
/// Magic numbers of Zstandard frames without content differ in the first byte.
const ZSTD_SKIPPED: &[u8] = &[0x2a, 0x4d, 0x18];
/// A Zstandard frame names the size of the window that its decoder must allocate. The limit is 2^27 bytes, or 128 MiB.
const ZSTD_WINDOW_LOG_MAX: u32 = 27;

/// Returns whether input with this start needs [`plain`].
pub fn is_compressed(start: &[u8]) -> bool {
    start.starts_with(GZIP) || is_zstd(start)
}

fn is_zstd(start: &[u8]) -> bool {
    start.starts_with(ZSTD) || start.get(1..4) == Some(ZSTD_SKIPPED)
}

/// Returns the plain content of gzip, Zstandard or uncompressed input.
pub fn plain<'a>(mut input: impl BufRead + 'a) -> io::Result<Box<dyn Read + 'a>> {
    let start = input.fill_buf()?;
    Ok(if start.starts_with(GZIP) {
        Box::new(MultiGzDecoder::new(input))
    } else if is_zstd(start) {
        let mut decoder = zstd::Decoder::with_buffer(input)?;
        decoder.window_log_max(ZSTD_WINDOW_LOG_MAX)?;
        Box::new(ZstdReader(decoder))
    } else {
        Box::new(input)
    })
}

/// Decompresses all frames of a Zstandard stream, and ignores the skippable ones.
///
/// Damaged input is an error of the kind `InvalidData`, which `zstd` itself reports as `Other`. Truncated input is
/// an error of the kind `UnexpectedEof`.
struct ZstdReader<R>(zstd::Decoder<'static, R>);

impl<R: BufRead> Read for ZstdReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        // `zstd` would keep trying to fill an empty buffer, and then fail.
        if buffer.is_empty() {
            return Ok(0);
        }
        self.0.read(buffer).map_err(|error| match error.kind() {
            ErrorKind::Other => io::Error::new(ErrorKind::InvalidData, error),
            _ => error,
        })
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use flate2::{Compression, write::GzEncoder};

    use super::*;

    fn gzip(text: &[u8]) -> Vec<u8> {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
        encoder.write_all(text).expect("compressed");
        encoder.finish().expect("compressed")
    }

    fn zstd(text: &[u8]) -> Vec<u8> {
        zstd::encode_all(text, 1).expect("compressed")
    }

    fn read(bytes: &[u8]) -> io::Result<Vec<u8>> {
        let mut content = Vec::new();
        plain(bytes)?.read_to_end(&mut content)?;
        Ok(content)
    }

    #[test]
    fn several_members_and_frames_are_one_stream() {
        let skipped = [&[0x50, 0x2a, 0x4d, 0x18, 3, 0, 0, 0][..], b"toc"].concat();
        for bytes in [
            b"one two".to_vec(),
            [gzip(b"one "), gzip(b"two")].concat(),
            [zstd(b"one "), skipped.clone(), zstd(b"two")].concat(),
            [skipped.clone(), zstd(b"one two"), skipped].concat(),
        ] {
            assert_eq!(read(&bytes).expect("read"), b"one two");
        }
        assert_eq!(read(b"").expect("read"), b"");
    }

    #[test]
    fn a_window_above_128_mib_is_rejected() {
        // A header with the size of the window, and a last block that holds one byte as it is.
        let frame = |window_log: u8| [ZSTD, &[0, (window_log - 10) << 3, 9, 0, 0, b'x']].concat();
        assert_eq!(read(&frame(27)).expect("read"), b"x");
        let error = read(&frame(28)).expect_err("too large");
        assert_eq!(error.kind(), ErrorKind::InvalidData);
    }

    #[test]
    fn truncated_streams_are_errors() {
        for bytes in [gzip(b"some text"), zstd(b"some text")] {
            let error = read(&bytes[..bytes.len() - 4]).expect_err("truncated");
            assert_eq!(error.kind(), ErrorKind::UnexpectedEof);
        }
    }
}
