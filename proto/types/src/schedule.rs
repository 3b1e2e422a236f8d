//! Recurring times: a cron expression in a time zone, and the cursor that starts one run for each of them.
//!
//! Expressions mean what they mean in Vixie cron. A time that daylight saving skips is due right after
//! the gap, and a repeated one is due once, unless the minute or the hour begins with `*`.

use std::fmt;

use croner::{
    Cron,
    parser::{CronParser, FixedTimeRule, Seconds, Year},
};
use serde::{Deserialize, Serialize};

use crate::{parse::ParseError, time::Timestamp};

/// Maximum length of an expression. One that lists every value of every field is shorter.
const CRON_BYTES_MAX: usize = 512;

/// Positions of the fields of an expression.
const MINUTE: usize = 0;
const HOUR: usize = 1;
const DAY: usize = 2;
const WEEKDAY: usize = 4;

pub const TIME_ZONE_DEFAULT: &str = "UTC";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Schedule {
    pub cron: String,
    pub time_zone: String,
}

impl Schedule {
    pub fn new(cron: &str, zone: &str) -> Result<Self, ParseError> {
        let reject = |wrong: &str| {
            ParseError::new(
                "schedule",
                cron,
                wrong,
                "write minute, hour, day, month and weekday, like \"0 3 * * *\", or @daily",
            )
        };
        if cron.len() > CRON_BYTES_MAX {
            return Err(reject("it is too long"));
        }
        let fields: Vec<&str> = cron.split_whitespace().collect();
        let schedule = Self {
            cron: fields.join(" "),
            time_zone: time_zone(zone)?,
        };
        if fields.len() != 5 && !schedule.cron.starts_with('@') {
            return Err(reject("it does not have five fields"));
        }
        schedule
            .parsed()
            .ok_or_else(|| reject("a field is unknown or out of range"))?;
        schedule
            .next_after(Timestamp::EPOCH)
            .ok_or_else(|| reject("that day never comes"))?;
        Ok(schedule)
    }

    fn parsed(&self) -> Option<Cron> {
        // cron judges a field by its first character, so `*/2` counts like `*`.
        let has_star = |fields: [usize; 2]| {
            let field = |at| self.cron.split_whitespace().nth(at);
            fields
                .into_iter()
                .filter_map(field)
                .any(|field| field.starts_with('*'))
        };
        // croner finds the wildcards in a name such as `@hourly` itself.
        let times = if has_star([MINUTE, HOUR]) || self.cron.starts_with('@') {
            FixedTimeRule::SingleValue
        } else {
            FixedTimeRule::All
        };
        let parser = CronParser::builder()
            .fixed_time_rule(times)
            .dom_and_dow(has_star([DAY, WEEKDAY]))
            .seconds(Seconds::Disallowed)
            .year(Year::Disallowed)
            .build();
        self.cron
            .is_ascii()
            .then(|| parser.parse(&self.cron).ok())?
    }

    /// Returns the first due time that is later than `time`.
    #[must_use]
    pub fn next_after(&self, time: Timestamp) -> Option<Timestamp> {
        let second = i64::try_from(time.millis() / 1_000).ok()?;
        let local = jiff::Timestamp::from_second(second)
            .ok()?
            .in_tz(&self.time_zone)
            .ok()?;
        let next = self.parsed()?.find_next_occurrence(&local, false).ok()?;
        let next = Timestamp::from_millis(u64::try_from(next.timestamp().as_millisecond()).ok()?);
        (next > time).then_some(next)
    }
}

impl fmt::Display for Schedule {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} ({})", self.cron, self.time_zone)
    }
}

/// Parses the name of a time zone.
pub fn time_zone(text: &str) -> Result<String, ParseError> {
    let zone = jiff::tz::TimeZone::get(text).ok();
    let name = zone.and_then(|zone| zone.iana_name().map(str::to_owned));
    name.ok_or_else(|| {
        ParseError::new(
            "time zone",
            text,
            "there is no such zone",
            "write a name like Europe/Berlin or UTC",
        )
    })
}

/// The position in a schedule, as the replicated state keeps it.
///
/// The leader computes a [`DueRun`], and `apply` only compares times. Managers with different time zone
/// rules therefore agree, and no leader can start a run twice.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScheduleCursor {
    pub schedule: Schedule,
    pub next: Timestamp,
}

/// The run for one due time. After an outage it also stands for those that were missed since.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DueRun {
    pub due: Timestamp,
    pub next: Timestamp,
}

impl ScheduleCursor {
    #[must_use]
    pub fn new(schedule: &Schedule, now: Timestamp) -> Self {
        Self {
            schedule: schedule.clone(),
            next: schedule.next_after(now).unwrap_or(Timestamp::MAX),
        }
    }

    #[must_use]
    pub fn due(&self, now: Timestamp) -> Option<DueRun> {
        (self.next <= now).then(|| DueRun {
            due: self.next,
            next: Self::new(&self.schedule, now).next,
        })
    }

    /// Returns false if the run has been started before.
    #[must_use]
    pub fn start(&mut self, run: DueRun) -> bool {
        let is_due = run.due == self.next && run.next > run.due;
        if is_due {
            self.next = run.next;
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn at(text: &str) -> Timestamp {
        let time: jiff::Timestamp = text.parse().unwrap();
        Timestamp::from_millis(time.as_millisecond().try_into().unwrap())
    }

    #[test]
    fn daylight_saving_neither_skips_nor_repeats_a_run() {
        let schedule = Schedule::new("30 2 * * *", "Europe/Berlin").unwrap();
        for (now, next) in [
            ("2027-03-27T12:00Z", "2027-03-28T01:00Z"),
            ("2027-03-28T01:00Z", "2027-03-29T00:30Z"),
            ("2027-10-30T12:00Z", "2027-10-31T00:30Z"),
            ("2027-10-31T00:30Z", "2027-11-01T01:30Z"),
            ("2027-10-31T01:10Z", "2027-11-01T01:30Z"),
        ] {
            assert_eq!(schedule.next_after(at(now)), Some(at(next)), "{now}");
        }
    }

    #[test]
    fn expressions_mean_what_they_mean_in_cron() {
        for (cron, now, next) in [
            ("0,30 2 28 3 *", "2026-12-29T12:00Z", "2027-03-28T01:00Z"),
            ("30 2,14 * * *", "2027-03-27T14:00Z", "2027-03-28T01:00Z"),
            ("30 2,14 * * *", "2027-10-31T00:30Z", "2027-10-31T13:30Z"),
            ("30 0-23/2 * * *", "2027-10-31T00:30Z", "2027-10-31T03:30Z"),
            ("30 * * * *", "2027-10-31T00:30Z", "2027-10-31T01:30Z"),
            ("@hourly", "2027-10-31T00:00Z", "2027-10-31T01:00Z"),
            ("0 3 1-7 * */7", "2026-12-29T12:00Z", "2027-01-03T02:00Z"),
            ("0 3 1-7 * */7", "2027-01-03T02:00Z", "2027-02-07T02:00Z"),
            ("0 3 */2 * 1", "2027-01-01T12:00Z", "2027-01-11T02:00Z"),
            ("0 3 15 * 1", "2027-01-12T12:00Z", "2027-01-15T02:00Z"),
            ("0 3 * * 1", "2027-01-12T12:00Z", "2027-01-18T02:00Z"),
            ("0 3 L * *", "2027-01-12T12:00Z", "2027-01-31T02:00Z"),
        ] {
            let schedule = Schedule::new(cron, "Europe/Berlin").unwrap();
            assert_eq!(
                schedule.next_after(at(now)),
                Some(at(next)),
                "{cron} after {now}"
            );
        }
    }

    #[test]
    fn a_run_starts_once_also_after_an_outage() {
        let schedule = Schedule::new("@hourly", "utc").unwrap();
        let mut cursor = ScheduleCursor::new(&schedule, at("2027-01-01T00:10Z"));
        assert_eq!(cursor.due(at("2027-01-01T00:59Z")), None);
        let late = at("2027-01-01T05:30Z");
        let run = cursor.due(late).unwrap();
        assert!(cursor.start(run) && !cursor.start(run));
        assert_eq!(cursor.next, at("2027-01-01T06:00Z"));
    }

    #[test]
    fn times_that_do_not_exist_are_rejected() {
        for cron in [
            "",
            "daily",
            "0 0 3 * * *",
            "61 * * * *",
            "0 0 30 2 *",
            "@never",
        ] {
            assert!(Schedule::new(cron, "UTC").is_err(), "{cron}");
        }
        assert!(Schedule::new("@daily", "Europe/Atlantis").is_err());
    }

    proptest! {
        #[test]
        fn every_accepted_schedule_has_a_next_time(
            cron in "((\\*|[1-6]|\\*/[0-9]|[0-3]-[0-9]|L|é) ){5}",
            now in 1_824_930_000_000..1_824_960_000_000u64,
        ) {
            if let Ok(schedule) = Schedule::new(&cron, "Europe/Berlin") {
                prop_assert!(schedule.next_after(Timestamp::from_millis(now)).is_some());
            }
        }
    }
}
