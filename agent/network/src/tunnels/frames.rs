//! Ethernet frames on the stream between two nodes.
//!
//! A frame is sent as its network's number, its length, and its bytes as they came from the TAP
//! device: a virtio header and the Ethernet frame. All numbers of the virtio header have the byte
//! order of the CPU, which is little-endian on every supported one.

use std::io;

/// Length of the virtio header before each Ethernet frame, in bytes.
const VIRTIO_BYTES: usize = 10;
/// Length of the addresses and the type at the beginning of an Ethernet frame, in bytes.
const ETHERNET_BYTES: usize = 14;
/// Smallest frame, in bytes.
const FRAME_MIN: usize = VIRTIO_BYTES + ETHERNET_BYTES;
/// Largest frame, in bytes: the kernel joins TCP segments to packets of up to 64 KiB, and may put a
/// VLAN tag of 4 bytes before them.
pub(super) const FRAME_MAX: usize = FRAME_MIN + 4 + 65_536;
/// Length of the header before each frame, in bytes.
pub(super) const HEADER_BYTES: usize = 8;

pub(super) type Mac = [u8; 6];

/// A frame with its virtio header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Frame<'a> {
    bytes: &'a [u8],
}

impl<'a> Frame<'a> {
    /// Returns None if the bytes are too short or too long for a frame.
    pub(super) fn new(bytes: &'a [u8]) -> Option<Self> {
        (FRAME_MIN..=FRAME_MAX)
            .contains(&bytes.len())
            .then_some(Self { bytes })
    }

    pub(super) fn bytes(self) -> &'a [u8] {
        self.bytes
    }

    pub(super) fn destination(self) -> Mac {
        self.address(0)
    }

    pub(super) fn source(self) -> Mac {
        self.address(6)
    }

    pub(super) fn ether_type(self) -> [u8; 2] {
        [self.bytes[FRAME_MIN - 2], self.bytes[FRAME_MIN - 1]]
    }

    /// Returns the bytes after the Ethernet header.
    pub(super) fn payload(self) -> &'a [u8] {
        &self.bytes[FRAME_MIN..]
    }

    fn address(self, offset: usize) -> Mac {
        let mut address = Mac::default();
        let start = VIRTIO_BYTES + offset;
        address.copy_from_slice(&self.bytes[start..start + 6]);
        address
    }
}

pub(super) fn header(network: u32, length: usize) -> [u8; HEADER_BYTES] {
    // No frame is longer than `FRAME_MAX`.
    let length = u32::try_from(length).unwrap_or_default();
    let mut header = [0; HEADER_BYTES];
    header[..4].copy_from_slice(&network.to_be_bytes());
    header[4..].copy_from_slice(&length.to_be_bytes());
    header
}

/// The first frame of some received bytes.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum ParsedFrame<'a> {
    Frame {
        network: u32,
        frame: Frame<'a>,
        /// Number of bytes before the next header.
        taken: usize,
    },
    /// More bytes are needed.
    Partial,
}

pub(super) fn next(bytes: &[u8]) -> io::Result<ParsedFrame<'_>> {
    let Some((&[a, b, c, d, e, f, g, h], rest)) = bytes.split_first_chunk() else {
        return Ok(ParsedFrame::Partial);
    };
    let network = u32::from_be_bytes([a, b, c, d]);
    let length = usize::try_from(u32::from_be_bytes([e, f, g, h])).unwrap_or(usize::MAX);
    if !(FRAME_MIN..=FRAME_MAX).contains(&length) {
        let text = format!("a frame of {length} bytes");
        return Err(io::Error::new(io::ErrorKind::InvalidData, text));
    }
    let taken = HEADER_BYTES + length;
    Ok(match rest.get(..length).and_then(Frame::new) {
        Some(frame) => ParsedFrame::Frame {
            network,
            frame,
            taken,
        },
        None => ParsedFrame::Partial,
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn stream(frames: &[(u32, Vec<u8>)]) -> Vec<u8> {
        let mut bytes = Vec::new();
        for (network, frame) in frames {
            bytes.extend(header(*network, frame.len()));
            bytes.extend(frame);
        }
        bytes
    }

    #[test]
    fn addresses() {
        let bytes: Vec<u8> = (0..40).collect();
        let frame = Frame::new(&bytes).expect("long enough");
        assert_eq!(frame.destination(), [10, 11, 12, 13, 14, 15]);
        assert_eq!(frame.source(), [16, 17, 18, 19, 20, 21]);
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_never_panic(
            bytes in proptest::collection::vec(any::<u8>(), 0..200),
            small in any::<bool>(),
        ) {
            let mut bytes = bytes;
            if small && bytes.len() >= HEADER_BYTES {
                // A random length is almost never valid.
                bytes[4..7].fill(0);
            }
            match next(&bytes) {
                Ok(ParsedFrame::Frame { frame, taken, .. }) => {
                    prop_assert!(taken <= bytes.len() && taken == HEADER_BYTES + frame.bytes().len());
                }
                Ok(ParsedFrame::Partial) | Err(_) => {}
            }
        }

        #[test]
        fn frames_arrive_as_they_were_sent(
            frames in proptest::collection::vec(
                (any::<u32>(), proptest::collection::vec(any::<u8>(), FRAME_MIN..100)), 0..8),
        ) {
            let bytes = stream(&frames);
            let mut rest = &bytes[..];
            let mut found = Vec::new();
            while let Ok(ParsedFrame::Frame { network, frame, taken }) = next(rest) {
                found.push((network, frame.bytes().to_vec()));
                rest = &rest[taken..];
            }
            prop_assert!(rest.is_empty());
            prop_assert_eq!(found, frames);
        }
    }
}
