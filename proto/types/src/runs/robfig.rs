//! Translates the expressions of swarm-cronjob, which uses the Go library robfig/cron, into those of cron.

use crate::{
    parse::{self, ParseError},
    schedule::{Schedule, TIME_ZONE_DEFAULT},
};

/// First and last value of the minute, hour, day, month and weekday.
const RANGES: [(u8, u8); 5] = [(0, 59), (0, 23), (1, 31), (1, 12), (0, 6)];
const DAY_FIELDS: [usize; 2] = [2, 4];

pub(super) fn schedule(written: &str) -> Result<Schedule, ParseError> {
    let mut fields: Vec<_> = written.split_whitespace().collect();
    let zone = fields
        .first()
        .and_then(|first| first.trim_start_matches("CRON_").strip_prefix("TZ="));
    fields.drain(..usize::from(zone.is_some()));
    // One fixed second only shifts the start within its minute.
    fields.drain(..usize::from(fields.len() == 6 && fields[0].parse::<u8>().is_ok()));
    let cron = match fields.as_slice() {
        ["@every", interval] => every(interval)?,
        five if five.len() == RANGES.len() => with_ranges(five),
        other => other.join(" "),
    };
    Schedule::new(&cron, zone.unwrap_or(TIME_ZONE_DEFAULT))
}

/// The interval counts from midnight, not from the start of the scheduler.
fn every(interval: &str) -> Result<String, ParseError> {
    let seconds = parse::duration(interval)?.as_secs();
    let minutes = seconds / 60;
    let hours = seconds / 3_600;
    match seconds {
        86_400 => Ok("0 0 * * *".to_owned()),
        3_600.. if seconds % 3_600 == 0 && 24 % hours == 0 => Ok(format!("0 */{hours} * * *")),
        60..3_600 if seconds % 60 == 0 && 60 % minutes == 0 => Ok(format!("*/{minutes} * * * *")),
        _ => Err(ParseError::new(
            "interval",
            interval,
            "it divides neither an hour into minutes nor a day into hours",
            "write minute, hour, day, month and weekday, like \"0 3 * * *\"",
        )),
    }
}

/// Writes a range before each step that cron would reject, as `5/10`, or read in another way. A step in one of the day
/// fields does not limit the other one.
fn with_ranges(fields: &[&str]) -> String {
    let has_two_days = DAY_FIELDS
        .iter()
        .all(|at| !["*", "?", "*/1"].contains(&fields[*at]));
    let translated = fields
        .iter()
        .zip(RANGES)
        .enumerate()
        .map(|(at, (field, (first, last)))| {
            let parts = field.split(',').map(|part| match part.split_once('/') {
                Some(("*", step)) if has_two_days && DAY_FIELDS.contains(&at) => {
                    format!("{first}-{last}/{step}")
                }
                Some((start, step)) if start != "*" && !start.contains('-') => {
                    format!("{start}-{last}/{step}")
                }
                Some(_) | None => part.to_owned(),
            });
            parts.into_iter().collect::<Vec<_>>().join(",")
        });
    translated.into_iter().collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_expression_keeps_its_times() {
        for (written, expected) in [
            ("0 */5 * * * *", "*/5 * * * * (UTC)"),
            ("0/10 * * * *", "0-59/10 * * * * (UTC)"),
            ("0 1,4/6 * * *", "0 1,4-23/6 * * * (UTC)"),
            ("0 3 */2 * *", "0 3 */2 * * (UTC)"),
            ("0 3 */1 * 1", "0 3 */1 * 1 (UTC)"),
            ("0 3 */2 * 1", "0 3 1-31/2 * 1 (UTC)"),
            ("CRON_TZ=Europe/Berlin @daily", "@daily (Europe/Berlin)"),
            ("@every 15m", "*/15 * * * * (UTC)"),
            ("@every 1h", "0 */1 * * * (UTC)"),
            ("@every 24h", "0 0 * * * (UTC)"),
        ] {
            let found = schedule(written).map(|schedule| schedule.to_string());
            assert_eq!(found.ok().as_deref(), Some(expected), "{written}");
        }
        for written in [
            "@every 0s",
            "@every 30s",
            "@every 7m",
            "@every 1h30m",
            "@every 48h",
            "@every",
            "/ / / / /",
        ] {
            assert!(schedule(written).is_err(), "{written}");
        }
    }
}
