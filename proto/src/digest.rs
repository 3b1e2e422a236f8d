//! SHA-256 digests of keys, certificates and secrets.

use muster_types::trust::Digest;

/// Returns the digest of a public key in DER, or of any other bytes.
#[must_use]
pub fn digest_of(bytes: &[u8]) -> Digest {
    of_parts(&[bytes])
}

/// Returns the digest of these parts, one after the other.
#[must_use]
pub fn of_parts(parts: &[&[u8]]) -> Digest {
    let mut context = ring::digest::Context::new(&ring::digest::SHA256);
    parts.iter().for_each(|part| context.update(part));
    Digest(
        context
            .finish()
            .as_ref()
            .try_into()
            .expect("SHA-256 has 32 bytes"),
    )
}

/// Computes the digest of what is written to it, in the form that images use.
pub struct ContentDigester(ring::digest::Context);

impl Default for ContentDigester {
    fn default() -> Self {
        Self(ring::digest::Context::new(&ring::digest::SHA256))
    }
}

impl std::fmt::Debug for ContentDigester {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str("ContentDigester")
    }
}

impl ContentDigester {
    #[must_use]
    pub fn finish(self) -> String {
        format!(
            "sha256:{}",
            Digest(self.0.finish().as_ref().try_into().expect("32 bytes"))
        )
    }
}

impl std::io::Write for ContentDigester {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.0.update(bytes);
        Ok(bytes.len())
    }
    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}
