//! Charts of the use of resources, as SVG. A gap in the points stays a gap.

use std::{collections::BTreeMap, fmt::Write, time::Duration};

use maud::{Markup, html};
use muster_proto::{usage::step_and_span, v1};
use muster_types::{show, time::Timestamp};

use crate::{
    parts::section,
    view::{Loaded, View},
};

/// Size of the drawing, which is stretched to its card.
const WIDTH: f32 = 360.0;
const HEIGHT: f32 = 100.0;
/// A deployment is a tick below the axis, so it covers no data.
const MARK_HEIGHT: f32 = 8.0;
/// Number of columns with a tooltip or a deployment.
const COLUMNS: u16 = 60;
const CHARTS: [(&str, Quantity); 5] = [
    ("CPU", Quantity::Cores),
    ("Memory", Quantity::Bytes),
    ("Network", Quantity::ByteRate),
    ("Disk I/O", Quantity::ByteRate),
    ("Requests", Quantity::Rate),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Quantity {
    Cores,
    Bytes,
    ByteRate,
    Rate,
    Whole,
}

impl Quantity {
    pub(crate) fn format(self, value: f32) -> String {
        let short = |value: f32| {
            format!("{value:.*}", usize::from(value < 10.0))
                .trim_end_matches(".0")
                .to_owned()
        };
        match self {
            Self::Cores => format!("{}%", short(value * 100.0)),
            Self::Bytes => {
                let power = (value.max(1.0).log2() as u8 / 10).min(4);
                format!(
                    "{} {}",
                    short(value / 1024_f32.powi(power.into())),
                    ["B", "KiB", "MiB", "GiB", "TiB"][usize::from(power)]
                )
            }
            Self::ByteRate => Self::Bytes.format(value) + "/s",
            Self::Rate => short(value) + "/s",
            Self::Whole => format!("{value:.0}"),
        }
    }

    /// Returns a round end for an axis.
    fn ceiling(self, value: f32) -> f32 {
        let value = match self {
            Self::Bytes | Self::ByteRate => return value.max(1024.0).log2().ceil().exp2(),
            Self::Cores => value.max(0.01),
            Self::Rate | Self::Whole => value.max(1.0),
        };
        let decade = 10_f32.powf(value.log10().floor());
        [1.0, 2.0, 5.0]
            .into_iter()
            .find(|factor| factor * decade >= value)
            .unwrap_or(10.0)
            * decade
    }
}

/// Loads the history of these services, or of the hosts if there are none.
pub(crate) fn usage(
    view: &View<'_>,
    services: &[&v1::ServiceOverview],
    node_id: &str,
) -> Loaded<v1::UsageHistory> {
    let request = v1::UsageRequest {
        service_ids: services.iter().map(|service| service.id.clone()).collect(),
        node_id: node_id.to_owned(),
        is_day: view.location.get("range") == "day",
    };
    let step = step_and_span(false).0;
    view.load(request, step..step, |daemon, request| async move {
        Ok(daemon.overview().get_usage(request).await?.into_inner())
    })
}

/// The ends of the axes for CPU and memory. Zero is no limit.
pub(crate) struct UsageBounds {
    name: &'static str,
    values: [f32; 2],
}

impl UsageBounds {
    /// The points are sums over the nodes that have responded.
    pub(crate) fn of_hosts(view: &View<'_>, history: &Loaded<v1::UsageHistory>) -> Self {
        let nodes = view
            .cluster
            .nodes
            .iter()
            .filter_map(|one| one.node.as_ref());
        let counted = nodes.filter(|node| {
            history
                .get()
                .is_some_and(|history| history.nodes.contains_key(&node.id))
        });
        let sizes = counted.filter_map(|node| node.description.as_ref()?.resources);
        let values = sizes.fold([0.0; 2], |sum, size| {
            [
                sum[0] + size.nano_cpus as f32 / 1e9,
                sum[1] + size.memory_bytes as f32,
            ]
        });
        Self {
            name: "capacity",
            values,
        }
    }

    pub(crate) fn of_services(services: &[&v1::ServiceOverview]) -> Self {
        let sum = |limit: fn(&v1::ServiceOverview) -> u64| {
            let count = |one: &v1::ServiceOverview| {
                one.tasks
                    .iter()
                    .filter(|task| task.phase() != v1::task_overview::Phase::Lost)
                    .count()
            };
            let active = services.iter().filter(|service| count(service) > 0);
            let totals =
                active.map(|one| (limit(one) > 0).then(|| limit(one) as f32 * count(one) as f32));
            totals.sum::<Option<f32>>().unwrap_or(0.0)
        };
        Self {
            name: "limit",
            values: [
                sum(|one| one.nano_cpus_limit) / 1e9,
                sum(|one| one.memory_bytes_limit),
            ],
        }
    }
}

struct TimeAxis {
    end: u64,
    step: Duration,
    span: Duration,
}

impl TimeAxis {
    fn age(&self, at: u64) -> Duration {
        Timestamp::from_millis(self.end).since(Timestamp::from_millis(at))
    }

    fn x(&self, at: u64) -> f32 {
        (WIDTH * (1.0 - self.age(at).div_duration_f32(self.span)) * 10.0).round() / 10.0
    }

    fn column(&self, at: u64) -> u16 {
        ((self.x(at) / WIDTH * f32::from(COLUMNS)) as u16).min(COLUMNS - 1)
    }
}

/// `services` are those whose deployments are marked.
pub(crate) fn charts(
    view: &View<'_>,
    history: &Loaded<v1::UsageHistory>,
    services: &[&v1::ServiceOverview],
    bounds: &UsageBounds,
) -> Markup {
    let range = view.location.get("range");
    let (step, span) = step_and_span(range == "day");
    let points = history.get().map_or(&[][..], |history| &history.points);
    // A short history gets a short axis, or it would be a line at the edge.
    let known = points.first().map_or(span, |first| {
        view.now.since(Timestamp::from_millis(first.at))
    });
    let span = [span / 12, span / 4]
        .into_iter()
        .find(|short| known < *short)
        .unwrap_or(span);
    let axis = TimeAxis {
        end: view.now.millis() / 10_000 * 10_000,
        step,
        span,
    };
    let stacks: std::collections::BTreeSet<_> = services
        .iter()
        .filter_map(|service| service.stack.as_ref())
        .collect();
    let revisions = view
        .cluster
        .stacks
        .iter()
        .filter(|stack| stacks.contains(&stack.name))
        .flat_map(|stack| {
            stack
                .revisions
                .iter()
                .map(|one| (one.created_at, &stack.name))
        });
    let deployments = services
        .iter()
        .map(|service| (service.deployed_at, &service.name))
        .chain(revisions)
        .filter(|(at, _)| axis.age(*at) < span);
    let marks: BTreeMap<_, _> = deployments
        .map(|mark| (axis.column(mark.0), mark))
        .collect();
    let tools = html! {
        span.legend { span { i.mark {} "deployment" } span { i.errors {} "errors" } }
        nav.switch aria-label="Time range" { @for (label, value) in [("Hour", ""), ("Day", "day")] {
            a href=(view.location.with("range", value)) aria-current=[(range == value).then_some("true")] { (label) }
        } }
    };
    section(
        "Usage",
        tools,
        html! {
            div.charts { @for series in 0..CHARTS.len() { (chart(&axis, points, series, &marks, bounds)) } }
            @if let Some(history) = history.get().filter(|history| !history.unreachable_nodes.is_empty()) {
                p.muted { "No new data from " (show::listed(&history.unreachable_nodes, 5)) "." }
            }
        },
    )
}

fn chart(
    axis: &TimeAxis,
    points: &[v1::UsagePoint],
    series: usize,
    marks: &BTreeMap<u16, (u64, &String)>,
    bounds: &UsageBounds,
) -> Markup {
    let (title, quantity) = CHARTS[series];
    let peak = |points: &[v1::UsagePoint]| {
        points
            .iter()
            .map(|point| point.values()[series])
            .fold(0.0, f32::max)
    };
    let bound = bounds
        .values
        .get(series)
        .copied()
        .filter(|bound| *bound > 0.0);
    let top = bound.map_or_else(
        || quantity.ceiling(peak(points)),
        |bound| bound.max(peak(points)),
    );
    // With a bound, 100% of CPU is that bound, as in the meters of the hosts.
    let unit = bound.filter(|_| quantity == Quantity::Cores);
    let format = |value: f32| quantity.format(value / unit.unwrap_or(1.0));
    let scale = match (unit, bound) {
        (Some(cores), _) => format!("{}: {} CPU", bounds.name, (cores * 1e3).round() / 1e3),
        (None, Some(bytes)) => format!("{}: {}", bounds.name, format(bytes)),
        (None, None) if quantity == Quantity::Cores => format!("{} of a CPU", format(top)),
        (None, None) => format(top),
    };
    let paths = |series: usize| {
        let mut line = String::new();
        let mut area = String::new();
        for run in points
            .chunk_by(|one, next| u128::from(next.at.abs_diff(one.at)) <= 2 * axis.step.as_millis())
        {
            let mut corners = String::new();
            for point in run {
                let _ = write!(
                    corners,
                    " {},{}",
                    axis.x(point.at),
                    (HEIGHT * (1.0 - point.values()[series] / top)) as u8
                );
            }
            let _ = write!(line, "M{corners}h0");
            let _ = write!(area, "M{},{HEIGHT}{corners}V{HEIGHT}", axis.x(run[0].at));
        }
        (line, area)
    };
    let (line, area) = paths(series);
    let width = WIDTH / f32::from(COLUMNS);
    let latest = points
        .last()
        .filter(|last| axis.age(last.at) <= 3 * axis.step);
    html! { figure.card {
        figcaption {
            (title) strong { (latest.map_or("–".to_owned(), |last| format(last.values()[series]))) }
        }
        small { @if points.is_empty() { "No data yet" } @else { (scale) } }
        svg viewBox={ "0 0 " (WIDTH) " " (HEIGHT) } preserveAspectRatio="none" role="img"
            aria-label={ (title) ", at most " (format(peak(points))) } {
            path.area d=(area) {}
            path.line d=(line) {}
            @if quantity == Quantity::Rate && points.iter().any(|point| point.errors > 0.0) {
                path.line.errors d=(paths(series + 1).0) {}
            }
            @if let Some(bound) = bound { path.bound d={ "M0," (HEIGHT * (1.0 - bound / top)) "H" (WIDTH) } {} }
            @for (at, _) in marks.values() { path.mark d={ "M" (axis.x(*at)) "," (HEIGHT) "v" (MARK_HEIGHT) } {} }
            @for column in points.chunk_by(|one, next| axis.column(one.at) == axis.column(next.at)) {
                @let number = axis.column(column[0].at);
                rect x=(f32::from(number) * width) width=(width) height=(HEIGHT) { title {
                    "up to " (format(peak(column))) ", " (
                        show::age(axis.age(column[0].at)).to_lowercase()
                    ) " ago"
                    @if let Some((_, name)) = marks.get(&number) { "; deployment of " (name) }
                } }
            }
        }
        small {
            span {
                @match axis.span.as_secs() / 60 {
                    minutes @ ..60 => { (minutes) " min ago" }
                    minutes => { (minutes / 60) " h ago" }
                }
            }
            span { "now" }
        }
    } }
}
