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
        "its driver keeps no lines on the node; check where the driver sends them, or update the \
         service with --log-driver local"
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
        piece: LogRecord,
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
