//! Selects log lines by their text and time, for the command line and the dashboard.

use muster_proto::{log_cursor::written_at, v1};
use muster_types::time::Timestamp;

#[derive(Debug)]
pub struct LogFilter {
    /// In lower case.
    pub search: String,
    until: Option<Timestamp>,
}

impl LogFilter {
    #[must_use]
    pub fn new(search: &str, until: Option<Timestamp>) -> Self {
        Self {
            search: search.to_lowercase(),
            until,
        }
    }

    /// A notice always passes, because it reports lines that could not be searched.
    #[must_use]
    pub fn passes(&self, line: &v1::LogLine) -> bool {
        let text =
            || console::strip_ansi_codes(&String::from_utf8_lossy(&line.text)).to_lowercase();
        line.notice
            || self
                .until
                .is_none_or(|until| written_at(&line.timestamp) < Some(until))
                && (self.search.is_empty() || text().contains(&self.search))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_has_to_match_both_and_a_notice_neither() {
        let filter = LogFilter::new("Échec: [", Some(Timestamp::from_millis(2_000)));
        for (text, second, notice, passes) in [
            ("\x1b[31méCHEC\x1b[0m: [1]", 1, false, true),
            ("échec: [1]", 2, false, false),
            ("échec", 1, false, false),
            ("its node is down", 3, true, true),
        ] {
            let timestamp = format!("1970-01-01T00:00:0{second}.000000000Z");
            let line = v1::LogLine {
                text: text.into(),
                timestamp,
                notice,
                ..v1::LogLine::default()
            };
            assert_eq!(filter.passes(&line), passes, "{text}");
        }
    }
}
