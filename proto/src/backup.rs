//! The frame of a backup that travels in chunks: it ends with the SHA-256 digest of everything
//! before.

use ring::digest::{Context, SHA256, SHA256_OUTPUT_LEN};

/// Checks that a stream of chunks is a complete backup, without keeping the data.
pub struct BackupVerifier {
    sum: Context,
    /// The last bytes received. At the end of the stream they are the checksum.
    end: Vec<u8>,
}

impl Default for BackupVerifier {
    fn default() -> Self {
        Self {
            sum: Context::new(&SHA256),
            end: Vec::new(),
        }
    }
}

impl std::fmt::Debug for BackupVerifier {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("Whole").finish_non_exhaustive()
    }
}

impl BackupVerifier {
    pub fn add(&mut self, bytes: &[u8]) {
        self.end.extend_from_slice(bytes);
        let before = self.end.len().saturating_sub(SHA256_OUTPUT_LEN);
        self.sum.update(&self.end[..before]);
        self.end.drain(..before);
    }

    #[must_use]
    pub fn is_whole(self) -> bool {
        self.sum.finish().as_ref() == self.end
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_truncated_backup_is_detected_for_any_chunk_size() {
        let text = b"everything that a cluster knows".repeat(3);
        let sum = ring::digest::digest(&SHA256, &text);
        let bytes = [text.as_slice(), sum.as_ref()].concat();
        let is_whole = |bytes: &[u8], piece: usize| {
            let mut whole = BackupVerifier::default();
            bytes.chunks(piece).for_each(|piece| whole.add(piece));
            whole.is_whole()
        };
        for piece in [1, 31, 32, 33, bytes.len()] {
            assert!(is_whole(&bytes, piece), "{piece}");
            assert!(
                (0..bytes.len()).all(|end| !is_whole(&bytes[..end], piece)),
                "{piece}"
            );
        }
    }
}
