//! The database has every acknowledged row, and the last backup has those from before its start.

use std::collections::BTreeSet;

use anyhow::{Context, Result};

use crate::{
    lab::until,
    run::{Run, clients::database::Database, record::Invariant},
};

pub(in crate::run) fn read_back(run: &Run) -> Result<()> {
    let (rows, backed_up) = {
        let record = run.recorder.record();
        (record.rows.clone(), record.backed_up)
    };
    compare(run, "database", &rows)?;
    if let Some(count) = backed_up {
        run.recorder.print("restoring the last backup");
        run.lab.machines[0]
            .sh("muster volume restore rows --from latest")
            .context(Invariant::Durability)?;
        compare(run, "restored backup", &rows[..count])?;
    }
    Ok(())
}

fn compare(run: &Run, place: &str, acknowledged: &[u64]) -> Result<()> {
    let found = until(250, || Database::connect(run, 0)?.rows()).context(Invariant::Durability)?;
    let found: BTreeSet<_> = found.into_iter().collect();
    let lost: Vec<_> = acknowledged
        .iter()
        .filter(|row| !found.contains(row))
        .collect();
    if let Some(first) = lost.first() {
        let message = format!(
            "the {place} lacks {} of {} acknowledged rows, from row {first} on",
            lost.len(),
            acknowledged.len()
        );
        run.recorder.violation(Invariant::Durability, &message);
    }
    Ok(())
}
