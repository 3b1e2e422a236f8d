//! Compresses the layers of images for the cluster.
//!
//! A blob is one gzip member. Its parts are compressed independently and end at a byte, so several threads can
//! share the work, and a part that is compressed already can be stored as it is.

use std::{
    io::{self, BufReader, Cursor, Read, Write},
    mem,
    num::NonZero,
    thread,
};

use flate2::{Compression, Crc, write::DeflateEncoder};
use muster_types::cluster_image::CHUNK_BYTES;

use crate::compression::plain;

/// Of RFC 1952, without a name and a time.
const HEADER: [u8; 10] = [0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 0, 0xff];
/// Level 1 of zlib-rs makes data that is compressed already larger.
const LEVEL: Compression = Compression::new(2);
const PART_BYTES: usize = 1 << 20;
/// A manager that copies an image also runs tasks.
const THREADS_MAX: usize = 4;
/// The sample of a part has this many bytes of each stride.
const SAMPLE_BYTES: usize = 1 << 10;
const STRIDE_BYTES: usize = 32 << 10;

/// Returns a file of an archive as a blob of the cluster, whatever its compression was.
pub fn as_blob<'a>(input: impl Read + 'a) -> io::Result<impl Read + 'a> {
    let cores = thread::available_parallelism().map_or(1, NonZero::get);
    Ok(Encoder {
        input: Some(plain(BufReader::with_capacity(CHUNK_BYTES, input))?),
        threads: cores.min(THREADS_MAX),
        checksum: Crc::new(),
        output: Cursor::new(HEADER.to_vec()),
    })
}

struct Encoder<R> {
    /// `None` after its end.
    input: Option<R>,
    threads: usize,
    checksum: Crc,
    output: Cursor<Vec<u8>>,
}

impl<R: Read> Encoder<R> {
    /// Returns the next bytes of the blob, or none after its end.
    fn next(&mut self) -> io::Result<Vec<u8>> {
        let Some(input) = &mut self.input else {
            return Ok(Vec::new());
        };
        let wanted = self.threads * PART_BYTES;
        let mut content = Vec::with_capacity(wanted);
        input.take(wanted as u64).read_to_end(&mut content)?;
        self.checksum.update(&content);
        let mut output = deflate_parts(&content)?;
        if content.len() < wanted {
            self.input = None;
            output = DeflateEncoder::new(output, LEVEL).finish()?;
            output.extend(self.checksum.sum().to_le_bytes());
            output.extend(self.checksum.amount().to_le_bytes());
        }
        Ok(output)
    }
}

impl<R: Read> Read for Encoder<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.output.position() == self.output.get_ref().len() as u64 {
            self.output = Cursor::new(self.next()?);
        }
        self.output.read(buffer)
    }
}

fn deflate_parts(content: &[u8]) -> io::Result<Vec<u8>> {
    thread::scope(|scope| {
        let start = |part| thread::Builder::new().spawn_scoped(scope, move || deflate_part(part));
        let threads: io::Result<Vec<_>> = content.chunks(PART_BYTES).map(start).collect();
        let mut output = Vec::new();
        for thread in threads? {
            let joined = thread.join();
            output.extend(joined.unwrap_or_else(|panic| std::panic::resume_unwind(panic))?);
        }
        Ok(output)
    })
}

/// The search for matches is slowest in data that has none.
fn deflate_part(part: &[u8]) -> io::Result<Vec<u8>> {
    let strides = part.chunks(STRIDE_BYTES);
    let sample: Vec<_> = strides
        .map(|stride| &stride[..stride.len().min(SAMPLE_BYTES)])
        .collect();
    let sample = sample.concat();
    let shrinks = deflate(&sample, LEVEL)?.len() < sample.len() * 49 / 50;
    deflate(part, if shrinks { LEVEL } else { Compression::none() })
}

/// Returns blocks that others can follow.
fn deflate(content: &[u8], level: Compression) -> io::Result<Vec<u8>> {
    let mut encoder = DeflateEncoder::new(Vec::with_capacity(content.len()), level);
    encoder.write_all(content)?;
    encoder.flush()?;
    Ok(mem::take(encoder.get_mut()))
}

#[cfg(test)]
mod tests {
    use flate2::bufread::GzDecoder;
    use ring::digest::{SHA256, digest};

    use super::*;

    fn noise(bytes: usize) -> Vec<u8> {
        let hashes = (0_u32..).map(|count| digest(&SHA256, &count.to_le_bytes()));
        let all = hashes.flat_map(|hash| hash.as_ref().to_vec());
        all.take(bytes).collect()
    }

    /// Returns the blob's size and its content. A holder takes only one member.
    fn round_trip(layer: &[u8]) -> (usize, Vec<u8>) {
        let mut blob = Vec::new();
        let mut content = Vec::new();
        as_blob(layer).unwrap().read_to_end(&mut blob).unwrap();
        let mut decoder = GzDecoder::new(blob.as_slice());
        decoder.read_to_end(&mut content).unwrap();
        assert!(decoder.into_inner().is_empty());
        (blob.len(), content)
    }

    #[test]
    fn a_blob_has_its_layer_wherever_that_ends() {
        let text = b"a line of text\n".repeat(PART_BYTES / 10);
        let layer = [noise(PART_BYTES + 7), text].concat().repeat(2);
        let borders = (0..=THREADS_MAX).map(|parts| parts * PART_BYTES);
        for end in borders.flat_map(|at| [at.saturating_sub(1), at, at + 1]) {
            assert!(round_trip(&layer[..end]).1 == layer[..end], "{end}");
        }
    }

    #[test]
    fn text_shrinks_also_beside_noise_and_noise_does_not_grow() {
        let mut layer = noise(PART_BYTES);
        assert!(round_trip(&layer).0 < PART_BYTES + PART_BYTES / 1_000);
        layer[PART_BYTES / 10 * 9..].fill(b' ');
        assert!(round_trip(&layer).0 < PART_BYTES / 100 * 92);
    }

    /// `zstd:chunked` and `pzstd` write a layer as many frames.
    #[test]
    fn a_blob_has_all_frames_of_its_layer() {
        let frames = [b"one ", b"two."].map(|part| zstd::encode_all(&part[..], 1).unwrap());
        assert_eq!(round_trip(&frames.concat()).1, b"one two.");
    }
}
