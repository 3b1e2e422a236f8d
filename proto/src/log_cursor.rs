//! Remembers how far each task's output has been shown so that a broken stream resumes without
//! repeated or missing lines. Pure functions.
//!
//! A task's lines are identified by the timestamp from the executor. Several lines may have the
//! same timestamp, so the shown lines with the latest timestamp are counted.

use std::{cmp::Ordering, collections::BTreeMap};

use crate::v1;
use muster_types::time::Timestamp;

#[derive(Debug, Default)]
pub struct LogCursor(BTreeMap<String, LogPosition>);

/// The position in one task's log.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct LogPosition {
    /// RFC 3339 with a fixed number of digits, so the order of the strings is the order of the
    /// times.
    timestamp: String,
    lines: u32,
    /// Set after a stream was reopened. The stream then repeats earlier lines, and this many lines
    /// with the latest timestamp.
    #[serde(skip)]
    again: Option<u32>,
}

impl LogPosition {
    /// Moves behind the next line of the stream. Returns false if that is a repetition.
    pub fn advance(&mut self, timestamp: &str) -> bool {
        match (timestamp.cmp(&self.timestamp), &mut self.again) {
            (Ordering::Greater, _) => {
                timestamp.clone_into(&mut self.timestamp);
                self.lines = 1;
                self.again = None;
                true
            }
            (Ordering::Less, Some(_)) => false,
            (Ordering::Equal, Some(left)) if *left > 0 => {
                *left -= 1;
                false
            }
            (Ordering::Equal, _) => {
                self.lines += 1;
                true
            }
            // Lines from stdout and stderr of a container may arrive out of order.
            (Ordering::Less, None) => {
                if written_at(timestamp).is_some_and(|time| self.is_ahead_of(time)) {
                    timestamp.clone_into(&mut self.timestamp);
                    self.lines = 1;
                }
                true
            }
        }
    }

    /// Returns whether the position has the time of a clock that was ahead. No new line would come after it.
    #[must_use]
    pub fn is_ahead_of(&self, now: Timestamp) -> bool {
        written_at(&self.timestamp).is_some_and(|time| time.is_ahead_of(now))
    }

    /// Returns whether a line was read, and none of this time or later.
    #[must_use]
    pub fn is_before(&self, timestamp: &str) -> bool {
        self.lines > 0 && self.timestamp.as_str() < timestamp
    }

    /// As [`LogCursor::resume`].
    pub fn resume(&mut self) -> Option<Timestamp> {
        self.again = Some(self.lines);
        written_at(&self.timestamp)
    }
}

impl LogCursor {
    /// Returns true if the line has to be shown. A line without a timestamp cannot be recognized
    /// and is always shown.
    pub fn is_new(&mut self, line: &v1::LogLine) -> bool {
        line.timestamp.is_empty()
            || line.notice
            || self
                .0
                .entry(line.task_id.clone())
                .or_default()
                .advance(&line.timestamp)
    }

    /// Prepares for a reopened stream. Returns the time at which the stream has to begin, or `None`
    /// if no line with a timestamp was shown.
    pub fn resume(&mut self) -> Option<Timestamp> {
        self.0.values_mut().filter_map(LogPosition::resume).min()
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

    #[test]
    fn the_position_follows_a_clock_that_was_set_back() {
        let mut position = LogPosition::default();
        assert!(position.advance("2027-03-20T00:00:00.000000000Z"));
        assert!(position.advance("2027-01-09T00:00:00.000000000Z"));
        assert_eq!(position.resume(), written_at("2027-01-09T00:00:00Z"));
    }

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
