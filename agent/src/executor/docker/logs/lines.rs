//! Reads the pieces in which the engine stores and sends log lines. Pure.
//!
//! The engine splits the output of a container after every 16 KiB (moby `daemon/logger/copier.go`).
//! Each piece has the timestamp of the first piece of its line, and only the last piece ends with a
//! newline. Pieces of stdout and stderr alternate, so each stream is joined separately.

use bollard::container::LogOutput;
use muster_types::rfc3339::UtcTime;

use crate::executor::{LogRecord, lines::LINE_BYTES_MAX};

/// Size of the engine's buffer for a line.
const PIECE_BYTES: usize = 16 << 10;

/// Number of pieces in a line of maximum length, plus one for its end.
pub(super) const LINE_PIECES_MAX: u32 = (LINE_BYTES_MAX / PIECE_BYTES) as u32 + 1;

/// One message of the engine's log stream.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum LogPiece {
    Written {
        line: LogRecord,
        is_last: bool,
    },
    /// The engine cannot read the rest of the log. The value is the reason.
    Broken(String),
}

/// Parses a message, which consists of a timestamp, a space and the content.
pub(super) fn piece(output: &LogOutput) -> LogPiece {
    let bytes = output.as_ref();
    let (stderr, line_end) = match output {
        LogOutput::StdErr { .. } => (true, "\n"),
        LogOutput::StdOut { .. } | LogOutput::StdIn { .. } => (false, "\n"),
        // The engine sends the output of a terminal without frames.
        LogOutput::Console { message } if begins_with_time(message) => (false, "\r\n"),
        LogOutput::Console { message } => return LogPiece::Broken(complaint(message)),
    };
    let (written, has_newline) = match bytes.strip_suffix(line_end.as_bytes()) {
        Some(written) => (written, true),
        None => (bytes, false),
    };
    let at = written
        .iter()
        .position(|byte| *byte == b' ')
        .unwrap_or(written.len());
    let text = written.get(at + 1..).unwrap_or_default().to_vec();
    // A short piece without a newline is the end of a container's output. The "local" log driver of
    // Engine 20.10 also omits the newline of every long line.
    let is_last = has_newline || text.len() < PIECE_BYTES;
    let timestamp = utc(&String::from_utf8_lossy(&written[..at]));
    LogPiece::Written {
        line: LogRecord {
            stderr,
            text,
            timestamp,
            missed_until: None,
        },
        is_last,
    }
}

fn begins_with_time(message: &[u8]) -> bool {
    let stamp = message.split(|byte| *byte == b' ').next();
    let stamp = stamp.and_then(|stamp| std::str::from_utf8(stamp).ok());
    stamp.is_some_and(|stamp| UtcTime::parse(stamp).is_some())
}

/// Converts a timestamp to UTC. The "local" log driver of older engines uses the host's time zone,
/// but timestamps are compared as text.
fn utc(stamp: &str) -> String {
    match UtcTime::parse(stamp) {
        Some(time) if !stamp.ends_with('Z') => time.to_string(),
        Some(_) | None => stamp.to_owned(),
    }
}

/// Returns the message of an error of the engine itself. Such errors arrive in a third stream that
/// the client does not know, so the client leaves the frame's header of 8 bytes in the message.
fn complaint(message: &[u8]) -> String {
    const HEADER_BYTES: usize = 8;
    let text = if message.starts_with(&[3, 0, 0, 0]) {
        message.get(HEADER_BYTES..).unwrap_or_default()
    } else {
        message
    };
    let text = String::from_utf8_lossy(text).replace(char::is_control, " ");
    text.trim()
        .trim_start_matches("Error grabbing logs: ")
        .to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::executor::lines::LineAssembler;

    const STAMP: &str = "2026-11-22T01:02:03.000456789Z";

    fn out(text: &str) -> LogOutput {
        LogOutput::StdOut {
            message: format!("{STAMP} {text}").into(),
        }
    }

    fn err(text: &str) -> LogOutput {
        LogOutput::StdErr {
            message: format!("{STAMP} {text}").into(),
        }
    }

    /// Returns the stream and the content of each line. The stream is true for stderr.
    fn lines(outputs: &[LogOutput]) -> Vec<(bool, String)> {
        let mut lines = LineAssembler::default();
        let mut whole = Vec::new();
        for output in outputs {
            let LogPiece::Written { line, is_last } = piece(output) else {
                panic!("{output:?}")
            };
            whole.extend(lines.add(line, is_last));
        }
        whole.extend(lines.rest());
        assert!(whole.iter().all(|line| line.timestamp == STAMP));
        whole
            .into_iter()
            .map(|line| (line.stderr, String::from_utf8(line.text).expect("text")))
            .collect()
    }

    #[test]
    fn a_piece_is_stamp_and_text() {
        let expected = LogRecord {
            stderr: true,
            text: b"two words".to_vec(),
            timestamp: STAMP.to_owned(),
            missed_until: None,
        };
        assert_eq!(
            piece(&err("two words\n")),
            LogPiece::Written {
                line: expected,
                is_last: true
            }
        );
        assert_eq!(lines(&[out("\n")]), [(false, String::new())]);
    }

    #[test]
    fn the_output_of_a_terminal_has_no_frames() {
        let message = format!("{STAMP} ready\r\n").into();
        let expected = LogRecord {
            stderr: false,
            text: b"ready".to_vec(),
            timestamp: STAMP.to_owned(),
            missed_until: None,
        };
        assert_eq!(
            piece(&LogOutput::Console { message }),
            LogPiece::Written {
                line: expected,
                is_last: true
            }
        );
    }

    #[test]
    fn a_long_line_is_one_line_whatever_comes_between_its_pieces() {
        let full = "x".repeat(PIECE_BYTES);
        let rest = "x".repeat(3_616);
        let outputs = [
            out(&full),
            err("oops\n"),
            out(&format!("{rest}\n")),
            out("next\n"),
        ];
        let long = (false, "x".repeat(20_000));
        assert_eq!(
            lines(&outputs),
            [
                (true, "oops".to_owned()),
                long.clone(),
                (false, "next".to_owned())
            ]
        );
        // The "local" log driver of Engine 20.10 omits the newline of long lines.
        assert_eq!(
            lines(&[out(&full), out(&rest), out("next\n")]),
            [long, (false, "next".to_owned())]
        );
        assert_eq!(lines(&[out(&full), out("\n")]), [(false, full.clone())]);
        assert_eq!(
            lines(&[out(&full)]),
            [(false, full)],
            "the container exited in the middle of a line"
        );
    }

    #[test]
    fn a_line_that_is_too_long_is_split_where_everyone_can_see_it() {
        let full = "x".repeat(PIECE_BYTES);
        let pieces = vec![out(&full); LINE_PIECES_MAX as usize - 1];
        let whole = lines(&[pieces.as_slice(), &[out("\n")]].concat());
        assert_eq!(
            whole.iter().map(|(_, text)| text.len()).collect::<Vec<_>>(),
            [LINE_BYTES_MAX]
        );
        let split = lines(&[pieces.as_slice(), &[out("end\n")]].concat());
        let [(_, first), (_, last)] = split.as_slice() else {
            panic!("{} lines", split.len())
        };
        assert!(first.ends_with("x [split by muster: the line is longer than 256 KiB]"));
        assert_eq!(last, "end");
        assert_eq!(LINE_BYTES_MAX, 256 << 10, "as the message says");
    }

    #[test]
    fn engine_errors_are_distinguished_from_output() {
        let frame = |text: &[u8]| LogOutput::Console {
            message: text.to_vec().into(),
        };
        let broken = piece(&frame(
            b"\x03\0\0\0\0\0\0\x33Error grabbing logs: invalid character '\x00' looking\n",
        ));
        assert_eq!(
            broken,
            LogPiece::Broken("invalid character ' ' looking".to_owned())
        );
        // The frame's length contains a byte that looks like a newline.
        assert_eq!(
            piece(&frame(b"\x03\0\0\0\0\0\x01\n")),
            LogPiece::Broken(String::new())
        );
        assert_eq!(
            piece(&frame(b"Error grabbing logs: EOF\n")),
            LogPiece::Broken("EOF".to_owned())
        );
    }

    #[test]
    fn stamps_are_in_utc() {
        assert_eq!(utc("2026-11-22T02:02:03.000456789+01:00"), STAMP);
        assert_eq!(utc(STAMP), STAMP);
        assert_eq!(utc("nonsense"), "nonsense");
    }
}
