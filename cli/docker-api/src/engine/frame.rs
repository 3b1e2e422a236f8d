//! Output of containers as clients read it: in frames that name the stream, or bare if there is a terminal.

use bytes::{BufMut, Bytes, BytesMut};

use crate::version::ApiVersion;

/// Type of output without frames, and of all output for old clients.
pub(crate) const RAW: &str = "application/vnd.docker.raw-stream";
const FRAMED: &str = "application/vnd.docker.multiplexed-stream";

/// First version in which framed output has its own type.
const TYPED: ApiVersion = ApiVersion::new(42);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stream {
    Stdout = 1,
    Stderr = 2,
}

pub(crate) fn content_type(version: ApiVersion, has_terminal: bool) -> &'static str {
    if has_terminal || version < TYPED {
        RAW
    } else {
        FRAMED
    }
}

/// Returns the payload in a frame: the stream, three zeros, the length, and the payload.
pub(crate) fn frame(stream: Stream, text: &[u8]) -> Bytes {
    let mut bytes = BytesMut::with_capacity(8 + text.len());
    bytes.put_slice(&[stream as u8, 0, 0, 0]);
    bytes.put_u32(u32::try_from(text.len()).unwrap_or(u32::MAX));
    bytes.put_slice(text);
    bytes.freeze()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frame_has_its_stream_and_length() {
        let framed = frame(Stream::Stderr, b"no\n");
        assert_eq!(&*framed, b"\x02\0\0\0\0\0\0\x03no\n");
    }

    #[test]
    fn only_new_clients_know_the_type_of_frames() {
        let types = [(41, false), (42, false), (42, true)];
        let types = types.map(|(minor, tty)| content_type(ApiVersion::new(minor), tty));
        assert_eq!(types, [RAW, FRAMED, RAW]);
    }
}
