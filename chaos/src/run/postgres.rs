//! The PostgreSQL of `deploy/examples/postgres`, with a client on each host that notes its acknowledged rows.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context, Result, ensure};

use super::{Run, record::Invariant};
use crate::lab::{Machine, until};

const FILES: [(&str, &str); 3] = [
    (
        "compose.yml",
        include_str!("../../../deploy/examples/postgres/compose.yml"),
    ),
    ("writer.yml", include_str!("postgres/writer.yml")),
    ("notes/writer.py", include_str!("postgres/writer.py")),
];

#[derive(Debug)]
pub(super) struct Postgres {
    notes: PathBuf,
}

struct AcknowledgedRow {
    id: String,
    /// Unix time.
    at: f64,
    /// Each promotion begins a higher one.
    timeline: u32,
    connected_at: f64,
}

impl AcknowledgedRow {
    fn parse(line: &str) -> Option<Self> {
        let mut words = line.strip_suffix('\n')?.split(' ');
        Some(Self {
            id: words.next()?.to_owned(),
            at: words.next()?.parse().ok()?,
            timeline: u32::from_str_radix(words.next()?, 16).ok()?,
            connected_at: words.next()?.parse().ok()?,
        })
    }
}

/// Returns the primary's task and host.
pub(super) fn primary(run: &Run) -> Result<(String, &Machine)> {
    let line = run.lab.machines[0].sh(
        "muster service ps --format '{{.Name}} {{.Node}} {{.CurrentState}}' pg_db | grep -F '(primary)'",
    )?;
    let mut words = line.split(' ');
    let (task, node) = words
        .next()
        .zip(words.next())
        .context("there is no primary")?;
    let host = run.lab.machines.iter().find(|host| host.name == node);
    Ok((
        task.to_owned(),
        host.with_context(|| format!("the primary has an unknown host: {line}"))?,
    ))
}

fn exec(run: &Run, command: &str) -> Result<String> {
    run.lab.machines[0].sh(&format!("muster exec {} {command}", primary(run)?.0))
}

fn sql(run: &Run, statement: &str) -> Result<String> {
    exec(run, &format!("psql -qAt shop -c \"{statement}\""))
}

impl Postgres {
    pub(super) fn deploy(run: &Run, image: &Path) -> Result<Self> {
        run.recorder.print("deploying PostgreSQL");
        run.lab.import(image, "patroni.tar")?;
        run.lab.machines[0]
            .sh("muster image push --archive ~/../bin/patroni.tar shop/patroni:1.0.0")?;
        // All hosts share the machine's cores, so unpacking the image can take most of the time of one command.
        run.lab.machines[0].sh(
            "muster service create -q --name unpack --mode global-job --entrypoint true shop/patroni:1.0.0
            muster service rm unpack",
        )?;
        let dir = run.lab.hosts.dir().join("postgres");
        let notes = dir.join("notes");
        fs::create_dir_all(&notes)?;
        for (name, content) in FILES {
            fs::write(dir.join(name), content)?;
        }
        run.lab.machines[0].sh("cd ~/../postgres; chmod 777 notes; mkdir secrets
            echo first >secrets/db_password; echo second >secrets/admin_password
            NOTES=$PWD/notes muster stack deploy -c compose.yml -c writer.yml pg")?;
        until(1_000, || {
            sql(
                run,
                "set role shop; create table if not exists rows (id text primary key)",
            )
        })?;
        Ok(Self { notes })
    }

    fn rows_of(&self, host: &Machine) -> Vec<AcknowledgedRow> {
        let notes =
            fs::read_to_string(self.notes.join(format!("rows-{}", host.name))).unwrap_or_default();
        notes
            .split_inclusive('\n')
            .filter_map(AcknowledgedRow::parse)
            .collect()
    }

    fn rows(&self, run: &Run) -> Vec<AcknowledgedRow> {
        run.lab
            .machines
            .iter()
            .flat_map(|host| self.rows_of(host))
            .collect()
    }

    pub(super) fn timeline(&self, run: &Run) -> u32 {
        self.rows(run)
            .iter()
            .map(|row| row.timeline)
            .max()
            .unwrap_or(0)
    }

    /// Waits until each host writes and another primary may be lost. Then checks the rows.
    pub(super) fn converge(&self, run: &Run) -> Result<()> {
        let now = run.recorder.now();
        let began = run.recorder.record().origin + now;
        let whole = until(1_000, || {
            let standbys = sql(
                run,
                "select sync_state from pg_stat_replication where state = 'streaming' order by 1",
            )?;
            ensure!(
                standbys.lines().eq(["async", "sync"]),
                "the standbys of PostgreSQL are {standbys:?}"
            );
            exec(run, "as-member patronictl list | grep 'Sync Standby'")?;
            for host in &run.lab.machines {
                let writes = self.rows_of(host).last().is_some_and(|row| row.at > began);
                ensure!(writes, "{} cannot write to PostgreSQL", host.name);
            }
            self.check_rows(run)
        });
        whole.context(Invariant::Convergence)
    }

    pub(super) fn check_rows(&self, run: &Run) -> Result<()> {
        // The clients keep writing. A row that is acknowledged after the query would count as lost.
        let rows = self.rows(run);
        let stored = sql(run, "select id from rows")?;
        let stored: BTreeSet<_> = stored.lines().collect();
        let lost = rows
            .iter()
            .filter(|row| !stored.contains(row.id.as_str()))
            .count();
        if lost > 0 {
            let message = format!(
                "PostgreSQL lacks {lost} of {} acknowledged rows",
                rows.len()
            );
            run.recorder.violation(Invariant::Durability, &message);
        }
        Ok(())
    }

    /// Waits until each other host has written to a primary after that of `timeline`.
    pub(super) fn wait_failover(&self, run: &Run, lost: &Machine, timeline: u32) -> Result<()> {
        until(1_000, || self.first_rows(run, lost, timeline))
            .context(Invariant::Convergence)
            .map(drop)
    }

    /// Returns the first row of each other host after `timeline`, the earliest first.
    fn first_rows(&self, run: &Run, lost: &Machine, timeline: u32) -> Result<Vec<AcknowledgedRow>> {
        let mut rows = Vec::new();
        for host in run
            .lab
            .machines
            .iter()
            .filter(|host| host.index != lost.index)
        {
            let first = self
                .rows_of(host)
                .into_iter()
                .find(|row| row.timeline > timeline);
            rows.push(first.with_context(|| format!("{} writes to no new primary", host.name))?);
        }
        rows.sort_by(|one, other| one.at.total_cmp(&other.at));
        Ok(rows)
    }

    /// PostgreSQL writes the history file of a timeline at the promotion.
    pub(super) fn report_failover(&self, run: &Run, lost: &Machine, timeline: u32) -> Result<()> {
        let rows = self.rows(run);
        let firsts = self.first_rows(run, lost, timeline)?;
        let (first, last) = firsts
            .first()
            .zip(firsts.last())
            .context("there is no other host")?;
        let old = rows.iter().filter(|row| row.timeline <= timeline);
        let stopped = old.map(|row| row.at).fold(0.0, f64::max);
        let connected = firsts
            .iter()
            .map(|row| row.connected_at)
            .fold(0.0, f64::max);
        let history = format!(
            "/var/lib/postgresql/data/member/pg_wal/{:08X}.history",
            first.timeline
        );
        let promoted: f64 = exec(run, &format!("stat -c %.3Y {history}"))?.parse()?;
        run.recorder.print(&format!(
            "PostgreSQL: pause of {:.1} s; after the promotion, all hosts connected in {:.1} s and wrote in \
             {:.1} s; {} rows",
            last.at - stopped, connected - promoted, last.at - promoted, rows.len()
        ));
        Ok(())
    }
}
