//! The table and the plot of a comparison. Less is better in every row.

use super::{Contender, Figure};
use crate::chart::{COLOURS, Svg, median};

/// The median, minimum and maximum, if the work applies to the contender.
type Spread = Option<[f64; 3]>;

/// Returns the title of each work, with the spread of each contender.
fn rows(contenders: &[Contender], figures: &[Figure]) -> Vec<(String, Vec<Spread>)> {
    let mut rows = Vec::new();
    for first in figures {
        let spread = |&contender: &Contender| {
            let values = || {
                figures
                    .iter()
                    .filter(|figure| (figure.work, figure.contender) == (first.work, contender))
                    .map(|figure| figure.value)
            };
            let least = values().reduce(f64::min)?;
            Some([median(values()), least, values().fold(0.0, f64::max)])
        };
        let spreads: Vec<_> = contenders.iter().map(spread).collect();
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

/// Divides the best median of the peers by that of each engine of Muster.
fn ratios(contenders: &[Contender], spreads: &[Spread]) -> String {
    let mut best = f64::INFINITY;
    let mut ours = Vec::new();
    for (contender, spread) in contenders.iter().zip(spreads) {
        let median = spread.map_or(f64::NAN, |[median, ..]| median);
        if contender.is_muster() {
            ours.push(median);
        } else {
            best = best.min(median);
        }
    }
    if ours.is_empty() {
        return "-".to_owned();
    }
    let ratios = ours.into_iter().map(|ours| match best / ours {
        ratio if !ratio.is_finite() => "-".to_owned(),
        ratio if ratio < 1.0 => format!("**{}**", number(ratio)),
        ratio => number(ratio),
    });
    ratios.collect::<Vec<_>>().join(", ")
}

pub(super) fn table(contenders: &[Contender], figures: &[Figure]) -> String {
    let titles: Vec<_> = contenders.iter().copied().map(Contender::title).collect();
    let mut table = format!(
        "| Work | {} | Best peer / Muster |\n|{}\n",
        titles.join(" | "),
        "---|".repeat(titles.len() + 2)
    );
    for (title, spreads) in rows(contenders, figures) {
        let cell = |spread: &Spread| match spread.map(|values| values.map(number)) {
            Some([median, least, most]) => format!("{median} ({least} to {most})"),
            None => "-".to_owned(),
        };
        let cells: Vec<_> = spreads.iter().map(cell).collect();
        table += &format!(
            "| {title} | {} | {} |\n",
            cells.join(" | "),
            ratios(contenders, &spreads)
        );
    }
    table
}

fn colour(contender: Contender) -> &'static str {
    match contender {
        Contender::Swarm => "#777",
        Contender::Nomad => COLOURS[3],
        Contender::NomadTuned => COLOURS[2],
        Contender::Docker => COLOURS[1],
        Contender::Embedded => COLOURS[0],
    }
}

pub(super) fn plot(contenders: &[Contender], figures: &[Figure]) -> String {
    let mut svg = Svg::default();
    let rows = rows(contenders, figures);
    for (index, &contender) in contenders.iter().enumerate() {
        svg.text(
            10.0 + 170.0 * index as f64,
            20.0,
            colour(contender),
            &format!("■ {}", contender.title()),
        );
    }
    svg.text(10.0, 40.0, "black", "Medians; shorter is better.");
    let height = 31.0 + 15.0 * contenders.len() as f64;
    for (row, (title, spreads)) in rows.iter().enumerate() {
        let x = 10.0 + 440.0 * (row % 2) as f64;
        let y = 70.0 + height * (row / 2) as f64;
        svg.text(x, y, "black", title);
        let longest = spreads
            .iter()
            .flatten()
            .map(|spread| spread[0])
            .fold(f64::EPSILON, f64::max);
        for (index, (&contender, spread)) in contenders.iter().zip(spreads).enumerate() {
            let top = y + 7.0 + 15.0 * index as f64;
            let colour = colour(contender);
            let Some([median, ..]) = *spread else {
                svg.text(x + 5.0, top + 10.0, colour, "-");
                continue;
            };
            let width = 360.0 * median / longest;
            svg.bar([x, top, width, 12.0], colour, contender.title());
            svg.text(x + width + 5.0, top + 10.0, colour, &number(median));
        }
    }
    svg.finish(880.0, 56.0 + height * rows.len().div_ceil(2) as f64)
}
