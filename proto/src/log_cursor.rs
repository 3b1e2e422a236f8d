//! Remembers how far each task's output has been shown so that a broken stream resumes without
//! repeated or missing lines. Pure functions.
//!
//! A task's lines are identified by the timestamp from the executor. Several lines may have the
//! same timestamp, so the shown lines with the latest timestamp are counted.

use std::collections::BTreeMap;

use crate::v1;
use muster_types::time::Timestamp;

#[derive(Debug, Default)]
pub struct LogCursor(BTreeMap<String, LatestPosition>);

#[derive(Debug)]
struct LatestPosition {
    /// RFC 3339 with a fixed number of digits, so the order of the strings is the order of the
    /// times.
    timestamp: String,
    lines: u32,
    /// Set after a stream was reopened. The stream then repeats earlier lines, and this many lines
    /// with the latest timestamp.
    again: Option<u32>,
}

impl LogCursor {
    /// Returns true if the line has to be shown. A line without a timestamp cannot be recognized
    /// and is always shown.
    pub fn is_new(&mut self, line: &v1::LogLine) -> bool {
        if line.timestamp.is_empty() || line.notice {
            return true;
        }
        let Some(latest) = self.0.get_mut(&line.task_id) else {
            let latest = LatestPosition {
                timestamp: line.timestamp.clone(),
                lines: 1,
                again: None,
            };
            self.0.insert(line.task_id.clone(), latest);
            return true;
        };
        match (line.timestamp.cmp(&latest.timestamp), &mut latest.again) {
            (std::cmp::Ordering::Greater, _) => {
                *latest = LatestPosition {
                    timestamp: line.timestamp.clone(),
                    lines: 1,
                    again: None,
                };
                true
            }
            (std::cmp::Ordering::Less, Some(_)) => false,
            (std::cmp::Ordering::Equal, Some(left)) if *left > 0 => {
                *left -= 1;
                false
            }
            (std::cmp::Ordering::Equal, _) => {
                latest.lines += 1;
                true
            }
            // Lines from stdout and stderr of a container may arrive out of order.
            (std::cmp::Ordering::Less, None) => true,
        }
    }

    /// Prepares for a reopened stream. Returns the time at which the stream has to begin, or `None`
    /// if no line with a timestamp was shown.
    pub fn resume(&mut self) -> Option<Timestamp> {
        for latest in self.0.values_mut() {
            latest.again = Some(latest.lines);
        }
        self.0
            .values()
            .filter_map(|latest| written_at(&latest.timestamp))
            .min()
    }
}

/// Parses the timestamp of a line.
#[must_use]
pub fn written_at(timestamp: &str) -> Option<Timestamp> {
    let time = humantime::parse_rfc3339_weak(timestamp).ok()?;
    Some(Timestamp::EPOCH + time.duration_since(std::time::UNIX_EPOCH).ok()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(task: &str, nanos: u32) -> v1::LogLine {
        v1::LogLine {
            task_id: task.to_owned(),
            timestamp: format!("2026-11-22T00:00:00.{nanos:09}Z"),
            ..v1::LogLine::default()
        }
    }

    #[test]
    fn a_line_is_not_shown_twice() {
        let mut seen = LogCursor::default();
        assert_eq!(seen.resume(), None);
        for line in [
            line("a", 5_000_000),
            line("a", 7_000_000),
            line("a", 7_000_000),
            line("b", 6_000_000),
        ] {
            assert!(seen.is_new(&line));
        }
        assert!(
            seen.is_new(&line("a", 6_999_999)),
            "streams of one container overtake each other"
        );
        assert_eq!(
            seen.resume(),
            Some(Timestamp::from_millis(1_795_305_600_006)),
            "of the task that is behind"
        );
        for (task, nanos, expected) in [
            ("a", 5_000_000, false),
            ("a", 7_000_000, false),
            ("b", 6_000_000, false),
            ("a", 7_000_000, false),
            ("a", 7_000_000, true),
            ("b", 6_000_001, true),
            ("c", 1, true),
            ("a", 8_000_000, true),
            ("a", 7_999_999, true),
        ] {
            assert_eq!(seen.is_new(&line(task, nanos)), expected, "{task} {nanos}");
        }
    }

    #[test]
    fn lines_without_a_time_are_shown() {
        let mut seen = LogCursor::default();
        let untimed = v1::LogLine {
            task_id: "a".to_owned(),
            ..v1::LogLine::default()
        };
        assert!(seen.is_new(&untimed) && seen.is_new(&untimed));
        let notice = v1::LogLine {
            notice: true,
            ..line("a", 1)
        };
        assert!(seen.is_new(&notice) && seen.is_new(&notice));
        assert_eq!(seen.resume(), None);
    }
}
