//! Chooses the backups to keep, by restic's rules. Pure.
//!
//! The library's own rules count the week of New Year twice.

use std::collections::{BTreeMap, BTreeSet};

use rustic_core::jiff::Zoned;

/// Returns a value that is the same for the times of one period. Each backup is a period of `last`.
fn period_of(period: &str, time: &Zoned) -> Option<(i16, i16, i8)> {
    match period {
        "hourly" => Some((time.year(), time.day_of_year(), time.hour())),
        "daily" => Some((time.year(), time.day_of_year(), 0)),
        "weekly" => {
            let week = time.date().iso_week_date();
            Some((week.year(), 0, week.week()))
        }
        "monthly" => Some((time.year(), 0, time.month())),
        "yearly" => Some((time.year(), 0, 0)),
        _ => None,
    }
}

/// Returns the indexes of the backups that stay. `times` is in the order in which they were made, and the last one
/// always stays. Some times may be wrong.
pub(super) fn kept(keep: &BTreeMap<String, u32>, times: &[Zoned]) -> BTreeSet<usize> {
    let Some(newest) = times.last() else {
        return BTreeSet::new();
    };
    let last = keep.get("last").map_or(1, |count| (*count as usize).max(1));
    let mut kept: BTreeSet<_> = (0..times.len()).rev().take(last).collect();
    let (future, mut past): (Vec<_>, Vec<_>) = (0..times.len())
        .rev()
        .partition(|index| times[*index] > *newest);
    kept.extend(future);
    past.sort_by_key(|index| std::cmp::Reverse(&times[*index]));
    for (period, count) in keep {
        let of = |index: usize| period_of(period, &times[index]);
        let mut chosen = past.clone();
        chosen.dedup_by(|older, newer| of(*older).is_some() && of(*older) == of(*newer));
        // A count that is left keeps the oldest backup.
        chosen.extend(past.last());
        kept.extend(chosen.into_iter().take(*count as usize));
    }
    kept
}

#[cfg(test)]
mod tests {
    use muster_types::backup::Retention;

    use super::*;

    #[test]
    fn the_newest_backup_of_each_period_stays() {
        let times = [
            "2026-12-15T10:00",
            "2026-12-22T10:00",
            "2026-12-23T10:00",
            "2026-12-30T10:00",
            "2027-01-02T09:10",
            "2027-01-02T10:10",
            "2027-01-02T10:20",
        ];
        let times = times.map(|time| format!("{time}Z[UTC]").parse().unwrap());
        for (keep, expected) in [
            ("last=2", vec![5, 6]),
            ("hourly=2", vec![4, 6]),
            ("daily=3", vec![2, 3, 6]),
            // The last four lie in week 53.
            ("weekly=3", vec![0, 2, 6]),
            ("monthly=2,last=0", vec![3, 6]),
            ("yearly=3", vec![0, 3, 6]),
            ("hourly=2,weekly=2", vec![2, 4, 6]),
        ] {
            let kept = kept(&Retention::parse(keep).unwrap().0, &times);
            assert_eq!(Vec::from_iter(kept), expected, "{keep}");
        }
    }
}
