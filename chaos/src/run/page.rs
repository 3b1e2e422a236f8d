//! The page of a run: its verdict, and everything that happened on one time axis.

use std::collections::BTreeSet;

use super::{
    checks::usage,
    clients::requests::Entry,
    record::{Record, Request, SpanKind},
};
use crate::{
    chart::{COLOURS, Svg, escape, median},
    lab::HOSTS,
};

const LEFT: f64 = 170.0;
const PLOT: f64 = 1_100.0;
const ROW: f64 = 14.0;
const GREY: &str = "#777";
/// Requests are counted in this many intervals.
const INTERVALS: usize = 200;

/// Name, colour and samples.
type Series = (String, &'static str, Vec<(f64, f64)>);

struct Timeline {
    svg: Svg,
    seconds: f64,
    y: f64,
}

pub(super) fn render(record: &Record, seed: u64, summary: &str) -> String {
    let sampled = record.tasks.last().map_or(1.0, |(at, _)| *at);
    let seconds = record
        .spans
        .iter()
        .map(|span| span.ended)
        .fold(sampled, f64::max);
    let mut timeline = Timeline {
        svg: Svg::default(),
        seconds,
        y: 20.0,
    };
    for (host, colour) in COLOURS.iter().enumerate().take(HOSTS) {
        timeline.svg.text(
            LEFT + 80.0 * host as f64,
            14.0,
            colour,
            &format!("■ host{}", host + 1),
        );
    }
    timeline.spans(record, "Faults", &[SpanKind::Fault]);
    timeline.spans(
        record,
        "Operations",
        &[SpanKind::Planned, SpanKind::Disturbed, SpanKind::Recovery],
    );
    // Presets have no observer.
    if !record.tasks.is_empty() {
        timeline.samples(record);
    }
    let mut table = String::new();
    for (resource, series) in &record.usage {
        let colour = |name: &str| {
            (0..HOSTS)
                .find(|host| name.starts_with(&format!("host{}", host + 1)))
                .map_or(GREY, |host| COLOURS[host])
        };
        timeline.chart(
            resource.title(),
            series
                .iter()
                .map(|(name, samples)| (name.clone(), colour(name), samples.clone()))
                .collect(),
        );
        table += &format!("\n{}\n", resource.title());
        for (name, samples) in series {
            table += &format!(
                "{name:24}{}\n",
                usage::quarters(samples)
                    .map(|value| format!("{value:8.1}"))
                    .concat()
            );
        }
    }
    let violations: String = record
        .violations
        .iter()
        .map(|(invariant, message)| format!("<li><b>{invariant}</b>: {}", escape(message)))
        .collect();
    format!(
        include_str!("page.html"),
        seed = seed,
        violations = violations,
        verdict = if violations.is_empty() {
            "passed"
        } else {
            "failed"
        },
        summary = escape(summary),
        table = escape(&table),
        timeline = timeline.svg.finish(LEFT + PLOT + 50.0, timeline.y + ROW)
    )
}

impl Timeline {
    fn x(&self, at: f64) -> f64 {
        LEFT + PLOT * at / self.seconds
    }

    fn heading(&mut self, title: &str) {
        self.y += 2.0 * ROW;
        self.svg.bar(
            [0.0, self.y - ROW, LEFT + PLOT + 50.0, ROW + 4.0],
            "#eee",
            title,
        );
        self.svg.text(4.0, self.y, "black", title);
        for at in (0..=self.seconds as u32).step_by((self.seconds / 360.0).ceil() as usize * 30) {
            self.svg
                .text(self.x(at.into()), self.y, GREY, &format!("|{at} s"));
        }
        self.y += 8.0;
    }

    fn bar(&mut self, from: f64, to: f64, host: Option<usize>, name: &str) {
        let place = host
            .map(|host| format!(" host{}", host + 1))
            .unwrap_or_default();
        let frame = [self.x(from), self.y, self.x(to) - self.x(from), ROW - 3.0];
        self.svg.bar(
            frame,
            host.map_or(GREY, |host| COLOURS[host]),
            &format!("{name}{place}, {from:.1} to {to:.1} s"),
        );
    }

    fn spans(&mut self, record: &Record, title: &str, kinds: &[SpanKind]) {
        self.heading(title);
        let spans = || {
            record
                .spans
                .iter()
                .filter(|span| kinds.contains(&span.kind))
        };
        for name in spans().map(|span| span.name).collect::<BTreeSet<_>>() {
            self.svg.text(12.0, self.y + 10.0, GREY, name);
            self.svg
                .bar([LEFT, self.y + 5.0, PLOT, 1.0], "#f2f2f2", name);
            for span in spans().filter(|span| span.name == name) {
                let planned = if span.kind == SpanKind::Planned {
                    "planned "
                } else {
                    ""
                };
                self.bar(
                    span.began,
                    span.ended,
                    span.host,
                    &format!("{planned}{name}"),
                );
            }
            self.y += ROW;
        }
    }

    fn samples(&mut self, record: &Record) {
        self.heading("Leader");
        for term in record
            .leaders
            .chunk_by(|a, b| a.1 == b.1)
            .filter(|term| term[0].1.is_some())
        {
            self.bar(term[0].0, term[term.len() - 1].0, term[0].1, "leader");
        }
        self.y += ROW;
        let tasks = |host: usize| {
            (
                format!("host{}", host + 1),
                COLOURS[host],
                record
                    .tasks
                    .iter()
                    .map(|(at, tasks)| (*at, tasks[host] as f64))
                    .collect(),
            )
        };
        self.chart("Tasks by host", (0..HOSTS).map(tasks).collect());
        self.requests(&record.requests);
    }

    fn chart(&mut self, title: &str, series: Vec<Series>) {
        const HEIGHT: f64 = 80.0;
        self.heading(title);
        let top = series
            .iter()
            .flat_map(|(.., samples)| samples)
            .map(|(_, value)| *value)
            .fold(1.0, f64::max);
        self.svg
            .text(LEFT - 45.0, self.y + 8.0, GREY, &format!("{top:.0}"));
        self.svg.text(LEFT - 45.0, self.y + HEIGHT, GREY, "0");
        for (row, (name, colour, samples)) in series.iter().enumerate() {
            if series.len() <= HOSTS {
                self.svg
                    .text(12.0, self.y + ROW * (row + 1) as f64, colour, name);
            }
            let points: Vec<_> = samples
                .iter()
                .map(|(at, value)| (self.x(*at), self.y + HEIGHT * (1.0 - value / top)))
                .collect();
            self.svg.line(points.into_iter(), colour, name);
        }
        self.y += HEIGHT;
    }

    fn requests(&mut self, requests: &[Request]) {
        let width = self.seconds / INTERVALS as f64;
        let mut intervals = vec![Vec::new(); INTERVALS];
        for request in requests {
            intervals[((request.began / width) as usize).min(INTERVALS - 1)].push(request);
        }
        let series = |name: &str, colour, value: &dyn Fn(&[&Request]) -> f64| {
            let samples = intervals
                .iter()
                .enumerate()
                .map(|(index, requests)| (index as f64 * width, value(requests)));
            (name.to_owned(), colour, samples.collect())
        };
        let failed = |requests: &[&Request]| {
            requests
                .iter()
                .filter(|request| request.error.is_some())
                .count() as f64
                / width
        };
        self.chart(
            "Requests per second",
            vec![
                series("all", "black", &|requests| requests.len() as f64 / width),
                series("failed", COLOURS[5], &failed),
            ],
        );
        // The response at the ingress port is slow on purpose.
        let latencies = |requests: &[&Request]| {
            let quick = requests
                .iter()
                .filter(|request| request.error.is_none() && request.entry != Entry::IngressPort);
            quick
                .map(|request| request.seconds * 1e3)
                .collect::<Vec<_>>()
                .into_iter()
        };
        self.chart(
            "Latency, ms",
            vec![series("median", "black", &|requests| {
                median(latencies(requests))
            })],
        );
        self.chart(
            "Latency, ms",
            vec![series("maximum", "black", &|requests| {
                latencies(requests).fold(0.0, f64::max)
            })],
        );
    }
}
