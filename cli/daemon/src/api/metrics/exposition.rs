//! Collects the metrics for one scrape, and has the crate `prometheus` write them in Prometheus' text format.
//!
//! The other modules read their values at the time of the scrape, so there is no registry that keeps values. All
//! series of a metric stand together, in the order in which they were added.
//!
//! `prometheus-client` does not fit. It writes only OpenMetrics, and it names the bucket of ten seconds `le="10.0"`.
//! For Prometheus 2 that is another series than `le="10"`.

use std::time::Duration;

use muster_types::timings::{CLASSES, TimingCounts};
use prometheus::{
    TextEncoder,
    proto::{self, Bucket, Counter, Gauge, Histogram, LabelPair, MetricFamily, MetricType},
};

/// Names and values of a series' labels.
pub(super) type Labels<'a> = &'a [(&'a str, &'a str)];

#[derive(Debug, Default)]
pub(super) struct Exposition(Vec<MetricFamily>);

/// One metric, to which series are added.
#[derive(Debug)]
pub(super) struct Metric<'a>(&'a mut MetricFamily);

/// The value of a series. A duration counts in seconds, and a boolean as 0 or 1.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Value(f64);

impl Exposition {
    /// Begins a metric whose value only grows, until the daemon exits.
    pub(super) fn counter(&mut self, name: &'static str, help: &str) -> Metric<'_> {
        self.begin(name, MetricType::COUNTER, help)
    }

    pub(super) fn gauge(&mut self, name: &'static str, help: &str) -> Metric<'_> {
        self.begin(name, MetricType::GAUGE, help)
    }

    pub(super) fn histogram(&mut self, name: &'static str, help: &str) -> Metric<'_> {
        self.begin(name, MetricType::HISTOGRAM, help)
    }

    fn begin(&mut self, name: &'static str, kind: MetricType, help: &str) -> Metric<'_> {
        let mut family = MetricFamily::default();
        family.set_name(name.to_owned());
        family.set_help(help.to_owned());
        family.set_field_type(kind);
        let index = self.0.len();
        self.0.push(family);
        Metric(&mut self.0[index])
    }

    /// Returns the names of all metrics, including those without a series.
    #[cfg(test)]
    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(MetricFamily::name)
    }

    /// Returns the page for Prometheus. It leaves out the metrics without a series, which the encoder rejects.
    pub(super) fn into_text(mut self) -> String {
        self.0.retain(|family| !family.get_metric().is_empty());
        TextEncoder::new()
            .encode_to_string(&self.0)
            .expect("each metric has a name and a series")
    }
}

impl Metric<'_> {
    /// Adds a series to a counter or a gauge.
    pub(super) fn add(&mut self, labels: Labels<'_>, value: impl Into<Value>) {
        let Value(value) = value.into();
        let mut series = new_series(labels);
        if self.0.get_field_type() == MetricType::COUNTER {
            let mut counter = Counter::default();
            counter.set_value(value);
            series.set_counter(counter);
        } else {
            let mut gauge = Gauge::default();
            gauge.set_value(value);
            series.set_gauge(gauge);
        }
        self.0.mut_metric().push(series);
    }

    /// Adds a series to a histogram.
    pub(super) fn add_timings(&mut self, labels: Labels<'_>, timings: &TimingCounts) {
        // The last class has no limit. The encoder writes its bucket from the total count.
        let mut buckets = Vec::new();
        let mut cumulative_count = 0;
        for (limit, count) in CLASSES.into_iter().zip(timings.classes) {
            cumulative_count += count;
            let mut bucket = Bucket::default();
            bucket.set_upper_bound(limit.as_secs_f64());
            bucket.set_cumulative_count(cumulative_count);
            buckets.push(bucket);
        }
        let mut histogram = Histogram::default();
        histogram.set_bucket(buckets);
        histogram.set_sample_count(timings.classes.iter().sum());
        histogram.set_sample_sum(timings.sum.as_secs_f64());
        let mut series = new_series(labels);
        series.set_histogram(histogram);
        self.0.mut_metric().push(series);
    }
}

fn new_series(labels: Labels<'_>) -> proto::Metric {
    let mut pairs = Vec::new();
    for &(name, value) in labels {
        let mut pair = LabelPair::default();
        pair.set_name(name.to_owned());
        pair.set_value(value.to_owned());
        pairs.push(pair);
    }
    proto::Metric::from_label(pairs)
}

impl From<u64> for Value {
    fn from(number: u64) -> Self {
        Self(number as f64)
    }
}

impl From<usize> for Value {
    fn from(number: usize) -> Self {
        Self(number as f64)
    }
}

impl From<bool> for Value {
    fn from(is_true: bool) -> Self {
        Self(u8::from(is_true).into())
    }
}

impl From<Duration> for Value {
    fn from(duration: Duration) -> Self {
        Self(duration.as_secs_f64())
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
        out.counter("without_series_total", "Is left out.");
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
        fn any_text_can_be_a_label(label in r#"([\\"n\n{},= ]|\PC)*"#, value in 0_u64..1 << 53) {
            let mut out = Exposition::default();
            out.counter("metric", &format!("About {label}")).add(&[("label", &label)], value);
            let text = out.into_text();
            let lines: Vec<_> = text.strip_suffix('\n').expect("a last line").split('\n').collect();
            prop_assert_eq!(lines.len(), 3);
            prop_assert_eq!(read(lines[2]), Some((label, value.to_string())));
        }

        #[test]
        fn a_duration_is_a_plain_number(micros in 0_u64..1 << 50) {
            let mut out = Exposition::default();
            out.gauge("metric", "Help.").add(&[], Duration::from_micros(micros));
            let page = out.into_text();
            let (_, text) = page.trim_end().rsplit_once(' ').expect("a value");
            prop_assert!(text.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.'), "{}", text);
            let read = Duration::from_secs_f64(text.parse().expect("a number"));
            prop_assert!(read.abs_diff(Duration::from_micros(micros)) < Duration::from_micros(1));
        }
    }
}
