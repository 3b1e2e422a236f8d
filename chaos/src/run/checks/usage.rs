//! Memory, descriptors and disk use stay flat in a soak. Caches and histories may fill in its first half.

use crate::run::record::{Record, Resource};

/// Returns the median of each quarter of the samples.
pub(in crate::run) fn quarters(samples: &[(f64, f64)]) -> [f64; 4] {
    std::array::from_fn(|quarter| {
        let part = &samples[samples.len() * quarter / 4..samples.len() * (quarter + 1) / 4];
        crate::chart::median(part.iter().map(|(_, value)| *value))
    })
}

pub(super) fn check(record: &Record) -> Vec<String> {
    if record.usage.is_empty() {
        return vec!["no process was sampled".into()];
    }
    let mut violations = Vec::new();
    for (resource, series) in &record.usage {
        // A host's share of the tasks varies.
        let noise = match resource {
            Resource::Memory | Resource::Disk => 4.0,
            Resource::Descriptors => 16.0,
        };
        for (name, samples) in series {
            let [_, second, third, last] = quarters(samples);
            if second < third && third < last && last > second * 1.2 + noise {
                violations.push(format!(
                    "{name} grows from {second:.0} over {third:.0} to {last:.0} ({})",
                    resource.title()
                ));
            }
        }
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leak_is_found_and_a_cache_that_fills_is_not() {
        let series = |limit: f64| {
            (0..100)
                .map(f64::from)
                .map(|at| (at, 20.0 + at.min(limit)))
                .collect()
        };
        let processes = [
            ("leak".into(), series(100.0)),
            ("cache".into(), series(40.0)),
        ];
        let record = Record {
            usage: [(Resource::Memory, processes.into())].into(),
            ..Record::default()
        };
        assert_eq!(
            check(&record),
            ["leak grows from 57 over 82 to 107 (anonymous memory, MiB)"]
        );
    }
}
