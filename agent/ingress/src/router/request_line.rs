//! Percent-encodes the bytes of an HTTP/1 request target that other proxies pass and the `http` crate rejects.
//!
//! The caller feeds it only bytes at which a request can begin. It changes nothing after the target, so the length of a
//! body stays right.

/// The part of the request line in which the next byte is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LinePart {
    Method,
    Path,
    Query,
    Rest,
}

impl LinePart {
    /// Returns `None` if the bytes need no change.
    pub(super) fn encode(&mut self, bytes: &[u8]) -> Option<Vec<u8>> {
        let mut encoded = Vec::new();
        let mut copied = 0;
        let mut valid_end = 0;
        for (at, &byte) in bytes.iter().enumerate() {
            let is_rejected = match (*self, byte) {
                (Self::Rest, _) => break,
                (Self::Method, b'A'..=b'Z') => false,
                (Self::Method, b' ') => self.enter(Self::Path),
                (Self::Method, _) | (_, ..=b' ') => self.enter(Self::Rest),
                (Self::Path, b'?') => self.enter(Self::Query),
                (_, b'<' | b'>') | (Self::Path, b'`') | (Self::Query, b'"') => true,
                (_, 0x80..) => {
                    if at >= valid_end {
                        valid_end = at
                            + bytes[at..]
                                .utf8_chunks()
                                .next()
                                .map_or(0, |chunk| chunk.valid().len());
                    }
                    at >= valid_end
                }
                (Self::Path | Self::Query, _) => false,
            };
            if is_rejected {
                encoded.extend_from_slice(&bytes[copied..at]);
                encoded.extend_from_slice(percent_encoding::percent_encode_byte(byte).as_bytes());
                copied = at + 1;
            }
        }
        (copied > 0).then(|| [&encoded, &bytes[copied..]].concat())
    }

    /// Returns false, because no separator is encoded.
    fn enter(&mut self, next: Self) -> bool {
        *self = next;
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    proptest::proptest! {
        #[test]
        fn a_target_is_accepted_and_means_the_same_however_it_is_split(
            target in proptest::collection::vec(proptest::sample::select(&b"a/?\"<>`{|\xc3\xa4\xe9"[..]), 0..12),
            size in 1..40_usize,
        ) {
            const REST: &[u8] = b" HTTP/1.1\r\nA: <\r\n\r\nGET /<";
            let mut part = LinePart::Method;
            let request = [b"GET /", &target[..], REST].concat();
            let chunks = request.chunks(size).flat_map(|chunk| part.encode(chunk).unwrap_or_else(|| chunk.to_vec()));
            let encoded: Vec<_> = chunks.into_iter().collect();
            let encoded = encoded[4..].strip_suffix(REST).unwrap();
            proptest::prop_assert!(hyper::Uri::try_from(encoded).is_ok());
            proptest::prop_assert!(percent_encoding::percent_decode(&encoded[1..]).eq(target));
        }
    }
}
