//! Joins the pieces in which engines store long log lines. Pieces of stdout and stderr alternate, so
//! each stream is joined separately.

use super::{ExecutorError, LogRecord};

/// Maximum length of a line. Longer lines are split with a visible mark. This limits the memory for
/// a log: the agent holds one line of each stream, and a manager holds a few chunks of lines.
pub(super) const LINE_BYTES_MAX: usize = 256 << 10;

/// Mark at the end of each part of a split line except the last.
const SPLIT: &str = " [split by muster: the line is longer than 256 KiB]";

/// Explains why a container has no log.
pub(super) fn none_kept() -> ExecutorError {
    ExecutorError::Rejected(
        "its driver keeps no lines on the node; check where the driver sends them, or change it with \
         `muster service update --log-driver local SERVICE`, or logging.driver in the Compose file"
            .to_owned(),
    )
}

/// Lines whose end has not arrived yet.
#[derive(Debug, Default)]
pub(super) struct LineAssembler {
    stdout: Option<LogRecord>,
    stderr: Option<LogRecord>,
}

impl LineAssembler {
    /// Adds a piece and returns the lines that it completes. The result has two lines if the piece
    /// is the last of its line and the line has to be split before it.
    pub(super) fn add(
        &mut self,
        mut piece: LogRecord,
        is_last: bool,
    ) -> impl Iterator<Item = LogRecord> + use<> {
        let open = if piece.stderr {
            &mut self.stderr
        } else {
            &mut self.stdout
        };
        let (split, mut line) = match open.take() {
            None => (None, piece),
            Some(mut begun) if begun.text.len() + piece.text.len() > LINE_BYTES_MAX => {
                // The rest of a character stays with its first byte.
                let rest = piece
                    .text
                    .iter()
                    .take(3)
                    .take_while(|byte| **byte & 0xC0 == 0x80)
                    .count();
                begun.text.extend(piece.text.drain(..rest));
                begun.text.extend_from_slice(SPLIT.as_bytes());
                (Some(begun), piece)
            }
            Some(mut begun) => {
                begun.text.extend_from_slice(&piece.text);
                (None, begun)
            }
        };
        let mut whole = None;
        if is_last {
            line.text.shrink_to_fit();
            whole = Some(line);
        } else {
            *open = Some(line);
        }
        split.into_iter().chain(whole)
    }

    /// Returns the incomplete lines after the last piece of the log.
    pub(super) fn rest(&mut self) -> impl Iterator<Item = LogRecord> + use<> {
        self.stdout.take().into_iter().chain(self.stderr.take())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_split_keeps_characters_whole() {
        let text = "€".repeat(LINE_BYTES_MAX / 2);
        let mut lines = LineAssembler::default();
        let mut parts = Vec::new();
        for piece in text.as_bytes().chunks(16 << 10) {
            parts.extend(lines.add(
                LogRecord {
                    stderr: false,
                    text: piece.to_vec(),
                    timestamp: String::new(),
                    missed_until: None,
                },
                false,
            ));
        }
        let parts = parts.into_iter().chain(lines.rest());
        let joined: String = parts
            .map(|part| String::from_utf8(part.text).unwrap())
            .collect();
        assert_eq!(joined.replacen(SPLIT, "", 1), text);
    }
}
