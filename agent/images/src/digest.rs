//! Computes and validates SHA-256 digests, which are written as `sha256:` and 64 hexadecimal digits in lower case.
//!
//! Digests come from registries and archives, and become the names of files. [`digits`] is the check that makes this
//! safe.

use std::{fmt::Write, io};

use ring::digest::{Context, SHA256};

const PREFIX: &str = "sha256:";

/// Computes the digest of content that arrives in pieces.
pub(crate) struct Digester(Context);

impl Digester {
    pub(crate) fn new() -> Self {
        Self(Context::new(&SHA256))
    }

    pub(crate) fn update(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    pub(crate) fn finish(self) -> String {
        let mut text = PREFIX.to_owned();
        for byte in self.0.finish().as_ref() {
            let _ = write!(text, "{byte:02x}");
        }
        text
    }
}

/// Computes the digest of everything that is read.
pub(crate) struct DigestReader<R> {
    inner: R,
    digester: Digester,
}

impl<R: io::Read> DigestReader<R> {
    pub(crate) fn new(inner: R) -> Self {
        Self {
            inner,
            digester: Digester::new(),
        }
    }

    pub(crate) fn finish(self) -> String {
        self.digester.finish()
    }
}

impl<R: io::Read> io::Read for DigestReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.inner.read(buffer)?;
        self.digester.update(&buffer[..length]);
        Ok(length)
    }
}

pub(crate) fn of(bytes: &[u8]) -> String {
    let mut digester = Digester::new();
    digester.update(bytes);
    digester.finish()
}

/// Returns the digits of a SHA-256 digest, which are safe as the name of a file. Returns `None` for
/// any other text.
pub(crate) fn digits(digest: &str) -> Option<&str> {
    let digits = digest.strip_prefix(PREFIX)?;
    let is_digit = |byte: u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
    (digits.len() == 64 && digits.bytes().all(is_digit)).then_some(digits)
}

/// Returns the digest with these digits.
pub(crate) fn from_digits(digits: &str) -> String {
    format!("{PREFIX}{digits}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_digests_have_digits() {
        let empty = "sha256:e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";
        assert_eq!(of(b""), empty);
        assert_eq!(digits(empty).map(from_digits).as_deref(), Some(empty));
        for wrong in ["sha256:ab", "sha256:../../etc/passwd", "md5:ab", ""] {
            assert_eq!(digits(wrong), None, "{wrong}");
        }
        assert_eq!(digits(&empty.to_uppercase()), None);
    }
}
