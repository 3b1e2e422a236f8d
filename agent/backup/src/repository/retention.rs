//! Chooses the backups to remove, by the rules of `restic forget`.
//!
//! The library has such rules too, but they count the week of New Year twice. This module is pure, and
//! [`super::maintenance`] carries out its result. The last backup always stays. So does each counted backup whose time
//! is later than that of the last one, because one of the two clocks was wrong.

use std::collections::{BTreeMap, BTreeSet};

use rustic_core::jiff::Zoned;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    /// The rules decide whether the backup stays.
    Counted,
    /// The backup stands for no period, so it displaces no other. It is removed once a later counted backup is removed
    /// that is older than all counted backups that stay.
    Extra,
    /// The backup always stays, and displaces no other.
    Kept,
}

/// Returns the indexes of the backups to remove. `keep` has a count for each period, such as `daily`. `backups` is in
/// the order in which they were made, and the last one must be counted.
pub(super) fn forgotten(keep: &BTreeMap<String, u32>, backups: &[(Zoned, Role)]) -> Vec<usize> {
    let with_role = |wanted| (0..backups.len()).filter(move |index| backups[*index].1 == wanted);
    let counted: Vec<_> = with_role(Role::Counted).collect();
    let times: Vec<_> = counted
        .iter()
        .map(|index| backups[*index].0.clone())
        .collect();
    let kept: BTreeSet<usize> = kept(keep, &times)
        .into_iter()
        .map(|position| counted[position])
        .collect();
    let mut forgotten: Vec<_> = counted
        .into_iter()
        .filter(|index| !kept.contains(index))
        .collect();
    // The latest removed backup that is older than all that stay. Extra backups before it are removed too.
    let boundary = forgotten
        .iter()
        .copied()
        .rfind(|index| kept.first().is_some_and(|oldest_kept| index < oldest_kept));
    if let Some(boundary) = boundary {
        forgotten.extend(with_role(Role::Extra).filter(|index| *index < boundary));
    }
    forgotten
}

/// Returns a value that is the same for all times within one period. Returns `None` for the period `last`, in which
/// each backup counts by itself.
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
fn kept(keep: &BTreeMap<String, u32>, times: &[Zoned]) -> BTreeSet<usize> {
    let Some(newest) = times.last() else {
        return BTreeSet::new();
    };
    let last_count = keep.get("last").map_or(1, |count| (*count as usize).max(1));
    let mut kept: BTreeSet<_> = (0..times.len()).rev().take(last_count).collect();
    let (future, mut past): (Vec<_>, Vec<_>) = (0..times.len())
        .rev()
        .partition(|index| times[*index] > *newest);
    kept.extend(future);
    past.sort_by_key(|index| std::cmp::Reverse(&times[*index]));
    for (period, count) in keep {
        let period_at = |index: usize| period_of(period, &times[index]);
        // `past` begins with the newest backup, so the newest of each period remains.
        let mut chosen = past.clone();
        chosen.dedup_by(|older, newer| {
            period_at(*older).is_some() && period_at(*older) == period_at(*newer)
        });
        // If there are fewer periods than the count allows, the oldest backup stays too.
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
    fn a_backup_that_is_not_counted_displaces_none_and_stays_while_the_others_reach_back_to_it() {
        // One backup in each half hour.
        for (keep, roles, expected) in [
            ("hourly=2", "CEC", vec![]),
            ("last=1", "EC", vec![]),
            ("last=1", "CEC", vec![0]),
            ("last=1", "ECEC", vec![1, 0]),
            ("last=1", "KCKC", vec![1]),
            ("last=1,yearly=2", "CECC", vec![2]),
        ] {
            let backups = (0..).zip(roles.chars()).map(|(at, role)| {
                let time = format!("2027-01-02T1{}:{}0Z[UTC]", at / 2, at % 2 * 3)
                    .parse()
                    .unwrap();
                let roles = [('C', Role::Counted), ('E', Role::Extra), ('K', Role::Kept)];
                (time, BTreeMap::from(roles)[&role])
            });
            let forgotten = forgotten(
                &Retention::parse(keep).unwrap().0,
                &backups.collect::<Vec<_>>(),
            );
            assert_eq!(forgotten, expected, "{keep} of {roles}");
        }
    }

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
            assert_eq!(kept.into_iter().collect::<Vec<_>>(), expected, "{keep}");
        }
    }
}
