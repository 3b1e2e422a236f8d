//! The table and the plot of a comparison. Less is better in every row.

use super::{CONTENDERS, Figure};
use crate::chart::{COLOURS, Svg, median};

/// Returns the title of each work, with the median, minimum and maximum of each contender.
fn rows(figures: &[Figure]) -> Vec<(String, [[f64; 3]; 3])> {
    let mut rows = Vec::new();
    for first in figures {
        let spreads = CONTENDERS.map(|(software, _)| {
            let values = || {
                figures
                    .iter()
                    .filter(|figure| (figure.work, figure.software) == (first.work, software))
                    .map(|figure| figure.value)
            };
            [
                median(values()),
                values().fold(f64::MAX, f64::min),
                values().fold(0.0, f64::max),
            ]
        });
        let row = (format!("{}, {}", first.work, first.unit), spreads);
        if !rows.contains(&row) {
            rows.push(row);
        }
    }
    rows
}

/// Formats a value with three digits.
fn number(value: f64) -> String {
    let decimals = if value == 0.0 {
        0
    } else {
        usize::from(value < 10.0) + usize::from(value < 100.0)
    };
    format!("{value:.decimals$}")
}

pub(super) fn table(figures: &[Figure]) -> String {
    let mut table = format!(
        "| Work | {} | Swarm / Muster |\n|---|---|---|---|---|\n",
        CONTENDERS.map(|(_, name)| name).join(" | ")
    );
    for (title, spreads) in rows(figures) {
        let cells = spreads
            .map(|spread| spread.map(number))
            .map(|[median, least, most]| format!("{median} ({least} to {most})"));
        let ratios = [1, 2].map(|ours| match spreads[0][0] / spreads[ours][0] {
            ratio if !ratio.is_finite() => "-".to_owned(),
            ratio if ratio < 1.0 => format!("**{}**", number(ratio)),
            ratio => number(ratio),
        });
        table += &format!(
            "| {title} | {} | {} |\n",
            cells.join(" | "),
            ratios.join(", ")
        );
    }
    table
}

pub(super) fn plot(figures: &[Figure]) -> String {
    let (mut svg, rows) = (Svg::default(), rows(figures));
    let colours = ["#777", COLOURS[1], COLOURS[0]];
    for (index, (_, name)) in CONTENDERS.iter().enumerate() {
        svg.text(
            10.0 + 170.0 * index as f64,
            20.0,
            colours[index],
            &format!("■ {name}"),
        );
    }
    svg.text(560.0, 20.0, "black", "Medians; shorter is better.");
    for (row, (title, spreads)) in rows.iter().enumerate() {
        let (x, y) = (
            10.0 + 440.0 * (row % 2) as f64,
            50.0 + 76.0 * (row / 2) as f64,
        );
        svg.text(x, y, "black", title);
        let longest = spreads
            .iter()
            .map(|spread| spread[0])
            .fold(f64::EPSILON, f64::max);
        for (index, [median, ..]) in spreads.iter().enumerate() {
            let (top, width) = (y + 7.0 + 15.0 * index as f64, 360.0 * median / longest);
            svg.bar([x, top, width, 12.0], colours[index], CONTENDERS[index].1);
            svg.text(
                x + width + 5.0,
                top + 10.0,
                colours[index],
                &number(*median),
            );
        }
    }
    svg.finish(880.0, 36.0 + 76.0 * rows.len().div_ceil(2) as f64)
}
