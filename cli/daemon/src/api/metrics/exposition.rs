//! Prometheus' text format. All series of a metric stand together, below its help and type.

use std::{
    fmt::{self, Write},
    time::Duration,
};

use muster_types::timings::{CLASSES, TimingCounts};

/// Names and values of a series' labels.
pub(super) type Labels<'a> = &'a [(&'a str, &'a str)];

#[derive(Debug, Default)]
pub(super) struct Exposition(String);

/// One metric, to which series are added.
#[derive(Debug)]
pub(super) struct Metric<'a> {
    text: &'a mut String,
    name: &'static str,
}

/// A value that the format can always express.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Value {
    Whole(u64),
    Seconds(Duration),
}

impl Exposition {
    /// Begins a metric whose value only grows, until the daemon exits.
    pub(super) fn counter(&mut self, name: &'static str, help: &str) -> Metric<'_> {
        self.begin(name, "counter", help)
    }

    pub(super) fn gauge(&mut self, name: &'static str, help: &str) -> Metric<'_> {
        self.begin(name, "gauge", help)
    }

    pub(super) fn histogram(&mut self, name: &'static str, help: &str) -> Metric<'_> {
        self.begin(name, "histogram", help)
    }

    fn begin(&mut self, name: &'static str, kind: &str, help: &str) -> Metric<'_> {
        let text = &mut self.0;
        let _ = write!(text, "# HELP {name} ");
        escape(text, help, false);
        let _ = writeln!(text, "\n# TYPE {name} {kind}");
        Metric { text, name }
    }

    pub(super) fn into_text(self) -> String {
        self.0
    }
}

impl Metric<'_> {
    pub(super) fn add(&mut self, labels: Labels<'_>, value: impl Into<Value>) {
        self.series("", labels, None, value.into());
    }

    /// Adds the series of a histogram.
    pub(super) fn add_timings(&mut self, labels: Labels<'_>, timings: &TimingCounts) {
        let mut count = 0;
        let limits = CLASSES.into_iter().map(Some).chain([None]);
        for (limit, class) in limits.zip(timings.classes) {
            count += class;
            let limit = limit.map_or("+Inf".to_owned(), |limit| Value::from(limit).to_string());
            self.series("_bucket", labels, Some(&limit), Value::Whole(count));
        }
        self.series("_sum", labels, None, timings.sum.into());
        self.series("_count", labels, None, count.into());
    }

    /// Writes one line. `limit` is the upper limit of a histogram's class.
    fn series(&mut self, suffix: &str, labels: Labels<'_>, limit: Option<&str>, value: Value) {
        let text = &mut *self.text;
        let _ = write!(text, "{}{suffix}", self.name);
        let limit = limit.map(|limit| ("le", limit));
        let mut mark = '{';
        for (label, value) in labels.iter().copied().chain(limit) {
            let _ = write!(text, "{mark}{label}=\"");
            escape(text, value, true);
            text.push('"');
            mark = ',';
        }
        if mark == ',' {
            text.push('}');
        }
        let _ = writeln!(text, " {value}");
    }
}

/// Writes a help text, or a label's value, which is in quotes.
fn escape(text: &mut String, value: &str, is_quoted: bool) {
    for letter in value.chars() {
        match letter {
            '\\' => text.push_str("\\\\"),
            '\n' => text.push_str("\\n"),
            '"' if is_quoted => text.push_str("\\\""),
            other => text.push(other),
        }
    }
}

impl fmt::Display for Value {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Whole(number) => number.fmt(out),
            Self::Seconds(duration) => duration.as_secs_f64().fmt(out),
        }
    }
}

impl From<u64> for Value {
    fn from(number: u64) -> Self {
        Self::Whole(number)
    }
}

impl From<usize> for Value {
    fn from(number: usize) -> Self {
        Self::Whole(u64::try_from(number).unwrap_or(u64::MAX))
    }
}

impl From<bool> for Value {
    fn from(is_so: bool) -> Self {
        Self::Whole(is_so.into())
    }
}

impl From<Duration> for Value {
    fn from(duration: Duration) -> Self {
        Self::Seconds(duration)
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_metric_has_its_help_its_type_and_its_series() {
        let mut out = Exposition::default();
        let mut open = out.gauge("open", "Open \\ \"doors\"\nand windows.");
        open.add(&[], true);
        open.add(&[("kind", "a\\b\"c\nd"), ("floor", "")], 7_usize);
        let timings = TimingCounts {
            classes: [3, 0, 2, 0, 0, 0, 0, 1],
            sum: Duration::from_millis(12_345),
        };
        let mut waits = out.histogram("wait_seconds", "Waits.");
        waits.add_timings(&[("port", "80")], &timings);
        expect![[r#"
            # HELP open Open \\ "doors"\nand windows.
            # TYPE open gauge
            open 1
            open{kind="a\\b\"c\nd",floor=""} 7
            # HELP wait_seconds Waits.
            # TYPE wait_seconds histogram
            wait_seconds_bucket{port="80",le="0.001"} 3
            wait_seconds_bucket{port="80",le="0.005"} 3
            wait_seconds_bucket{port="80",le="0.025"} 5
            wait_seconds_bucket{port="80",le="0.1"} 5
            wait_seconds_bucket{port="80",le="0.5"} 5
            wait_seconds_bucket{port="80",le="2.5"} 5
            wait_seconds_bucket{port="80",le="10"} 5
            wait_seconds_bucket{port="80",le="+Inf"} 6
            wait_seconds_sum{port="80"} 12.345
            wait_seconds_count{port="80"} 6
        "#]]
        .assert_eq(&out.into_text());
    }

    /// Reads a line with one label as Prometheus does. Returns the label's value and the series' value.
    fn read(line: &str) -> Option<(String, String)> {
        let mut rest = line.strip_prefix("metric{label=\"")?.chars();
        let mut label = String::new();
        loop {
            match rest.next()? {
                '"' => break,
                '\\' => label.push(match rest.next()? {
                    'n' => '\n',
                    letter @ ('\\' | '"') => letter,
                    _ => return None,
                }),
                letter => label.push(letter),
            }
        }
        let value = rest.as_str().strip_prefix("} ")?;
        Some((label, value.to_owned()))
    }

    proptest! {
        #[test]
        fn any_text_can_be_a_label(label in r#"([\\"n\n{},= ]|\PC)*"#, value: u64) {
            let mut out = Exposition::default();
            out.counter("metric", &label).add(&[("label", &label)], value);
            let text = out.into_text();
            let lines: Vec<_> = text.strip_suffix('\n').expect("a last line").split('\n').collect();
            prop_assert_eq!(lines.len(), 3);
            prop_assert_eq!(read(lines[2]), Some((label, value.to_string())));
        }

        #[test]
        fn a_duration_is_a_plain_number(micros in 0_u64..1 << 50) {
            let text = Value::from(Duration::from_micros(micros)).to_string();
            prop_assert!(text.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.'), "{}", text);
            let read = Duration::from_secs_f64(text.parse().expect("a number"));
            prop_assert!(read.abs_diff(Duration::from_micros(micros)) < Duration::from_micros(1));
        }
    }
}
