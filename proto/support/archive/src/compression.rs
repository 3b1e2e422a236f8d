//! Finds out how content is compressed, and decompresses it.

use std::io::{self, BufRead, ErrorKind, Read};

use flate2::bufread::MultiGzDecoder;
use ruzstd::decoding::{
    BlockDecodingStrategy, FrameDecoder,
    errors::{FrameDecoderError, ReadFrameHeaderError},
};

const GZIP: &[u8] = &[0x1f, 0x8b];
const ZSTD: &[u8] = &[0x28, 0xb5, 0x2f, 0xfd];
/// Magic numbers of Zstandard frames without content differ in the first byte.
const ZSTD_SKIPPED: &[u8] = &[0x2a, 0x4d, 0x18];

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
        Box::new(Frames {
            input,
            decoder: FrameDecoder::new(),
        })
    } else {
        Box::new(input)
    })
}

/// Decompresses all frames of a Zstandard stream. `ruzstd` reads one.
struct Frames<R> {
    input: R,
    decoder: FrameDecoder,
}

impl<R: BufRead> Frames<R> {
    /// Begins with the next frame. Returns false at the end of the input.
    fn next(&mut self) -> io::Result<bool> {
        loop {
            if self.input.fill_buf()?.is_empty() {
                return Ok(false);
            }
            match self.decoder.init(&mut self.input) {
                Ok(()) => return Ok(true),
                Err(FrameDecoderError::ReadFrameHeaderError(ReadFrameHeaderError::SkipFrame {
                    length,
                    ..
                })) => {
                    let mut skipped = (&mut self.input).take(length.into());
                    io::copy(&mut skipped, &mut io::sink())?;
                }
                Err(error) => return Err(self.damage(error)),
            }
        }
    }

    /// Converts an error of the decoder, which does not say whether the input is truncated.
    fn damage(&mut self, error: FrameDecoderError) -> io::Error {
        let kind = match self.input.fill_buf() {
            Ok([]) => ErrorKind::UnexpectedEof,
            Ok(_) | Err(_) => ErrorKind::InvalidData,
        };
        io::Error::new(kind, error)
    }
}

impl<R: BufRead> Read for Frames<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.decoder.can_collect() == 0 {
            if self.decoder.is_finished() {
                if !self.next()? {
                    return Ok(0);
                }
                continue;
            }
            let one = BlockDecodingStrategy::UptoBlocks(1);
            if let Err(error) = self.decoder.decode_blocks(&mut self.input, one) {
                return Err(self.damage(error));
            }
        }
        self.decoder.read(buffer)
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use flate2::{Compression, write::GzEncoder};
    use ruzstd::encoding::{CompressionLevel, compress_to_vec};

    use super::*;

    fn gzip(text: &[u8]) -> Vec<u8> {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
        encoder.write_all(text).expect("compressed");
        encoder.finish().expect("compressed")
    }

    fn zstd(text: &[u8]) -> Vec<u8> {
        compress_to_vec(text, CompressionLevel::Fastest)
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
    fn truncated_streams_are_errors() {
        for bytes in [gzip(b"some text"), zstd(b"some text")] {
            let error = read(&bytes[..bytes.len() - 4]).expect_err("truncated");
            assert_eq!(error.kind(), ErrorKind::UnexpectedEof);
        }
    }
}
