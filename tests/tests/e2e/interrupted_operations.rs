//! Kills source, target or leader in the steps of a move, a backup and a restore of PostgreSQL, while a client notes
//! each acknowledged row. `MUSTER_KILLS=all` runs every combination.
//!
//! A step is held by pausing a process that it waits for.

use std::{collections::BTreeSet, env, fs, os::unix::fs::MetadataExt};

use muster_lab::{require, wait};
use muster_tests::{
    backup_store::{self, S3Server, data_of, volume_processes},
    daemon::processes_with,
    shop,
};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};

use crate::database::{Database, psql};

/// Each operation with its steps and the hosts that take part.
const CASES: [(&str, &[&str], &[&str]); 3] = [
    (
        "move",
        &["prepare", "copy", "stop", "final-copy"],
        &["source", "target", "leader"],
    ),
    (
        "backup",
        &["prepare", "copy", "stop", "final-copy", "upload"],
        &["source", "leader"],
    ),
    (
        "restore",
        &["copy", "stop"],
        &["source", "target", "leader"],
    ),
];
const DEFAULT_CASES: [&str; 5] = [
    "move stop source",
    "move final-copy target",
    "move final-copy leader",
    "backup final-copy source",
    "restore stop target",
];

struct PausedProcess(Pid);

impl PausedProcess {
    fn new(pid: Pid) -> Self {
        kill(pid, Signal::SIGSTOP).expect("the process runs");
        Self(pid)
    }
}

impl Drop for PausedProcess {
    fn drop(&mut self) {
        let _ = kill(self.0, Signal::SIGCONT);
    }
}

/// The first host is the manager. The volume is on one of the two workers.
struct Scenario {
    server: S3Server,
    database: Database,
}

impl Scenario {
    fn until_step(&self, wanted: &[&str]) -> String {
        wait::until(&format!("one of the steps {wanted:?}"), || {
            let printed = self.database.site.cluster[0].run(&[
                "volume",
                "inspect",
                "--format",
                "{{.Operation.Step}} {{.Operation.Error}}",
                "shop_db",
            ]);
            let step = printed
                .stdout
                .split_whitespace()
                .next()
                .filter(|step| wanted.contains(step));
            step.map(str::to_owned).ok_or(printed)
        })
    }

    /// PostgreSQL takes rows without its checkpointer, but does not stop.
    fn hold_stop(&self) -> PausedProcess {
        let data = data_of(&self.database.site.cluster[0], "shop_db")
            .metadata()
            .expect("a directory");
        let is_ours = |pid: &Pid| {
            fs::read_to_string(format!("/proc/{pid}/cmdline"))
                .is_ok_and(|line| line.contains("checkpointer"))
                && fs::metadata(format!("/proc/{pid}/cwd"))
                    .is_ok_and(|cwd| (cwd.dev(), cwd.ino()) == (data.dev(), data.ino()))
        };
        PausedProcess::new(
            processes_with(&[])
                .into_iter()
                .find(is_ours)
                .expect("a checkpointer"),
        )
    }

    fn hold_copy(&self, host: usize) -> PausedProcess {
        let has_copied = |pid: &Pid| {
            let counters = fs::read_to_string(format!("/proc/{pid}/io")).unwrap_or_default();
            counters
                .lines()
                .take(2)
                .filter_map(|line| line.split(' ').nth(1)?.parse::<u64>().ok())
                .sum::<u64>()
                > 1 << 20
        };
        PausedProcess::new(wait::until("a copy", || {
            volume_processes(&self.database.site.cluster[host])
                .into_iter()
                .find(has_copied)
                .ok_or(())
        }))
    }

    /// Begins the operation, and holds it at the step.
    fn reach(&self, operation: &str, step: &str, source: usize) -> PausedProcess {
        let target = &self.database.site.cluster[3 - source];
        let flags = match operation {
            "move" => format!("--to {}", target.node_id()),
            "backup" => "--method stop".to_owned(),
            _ => format!("--node {}", target.node_id()),
        };
        let mut held = match (operation, step) {
            ("move", "prepare") => {
                PausedProcess::new(Pid::from_raw(target.pid().expect("a daemon").cast_signed()))
            }
            (_, "prepare") => PausedProcess::new(self.server.pid()),
            (_, _) => self.hold_stop(),
        };
        let rate = if step == "copy" { "10M" } else { "1G" };
        self.database.muster(&format!(
            "volume {operation} --detach --limit-rate {rate} {flags} shop_db"
        ));
        if ["final-copy", "upload"].contains(&step) {
            self.until_step(&["stop"]);
        }
        if ["copy", "final-copy", "upload"].contains(&step) {
            held = self.hold_copy(if operation == "restore" {
                3 - source
            } else {
                source
            });
        }
        if step == "upload" {
            held = PausedProcess::new(self.server.pid());
        }
        self.until_step(&[step]);
        held
    }

    fn interrupt(&mut self, operation: &str, step: &str, victim: &str, backed_up: &BTreeSet<u64>) {
        let source = self.database.site.host_of_volume(0, "shop_db");
        let held = self.reach(operation, step, source);
        let host = match victim {
            "source" => source,
            "target" => 3 - source,
            _ => 0,
        };
        let daemon = &mut self.database.site.cluster[host];
        let processes = volume_processes(daemon);
        daemon.kill();
        processes
            .into_iter()
            .for_each(|pid| _ = kill(pid, Signal::SIGKILL));
        drop(held);
        daemon.restart();
        let outcome = self.until_step(&["done", "failed"]);
        let name = format!("{operation} {outcome} after the {victim} was killed in {step}");
        assert!(
            outcome == "done" || victim != "leader" && operation != "restore",
            "{name}"
        );
        let has_moved = self.database.site.host_of_volume(0, "shop_db") != source;
        assert_eq!(
            has_moved,
            outcome == "done" && operation != "backup",
            "{name}"
        );
        self.database.site.cluster[0].wait_running("shop_db", 1);
        if operation == "restore" {
            self.database
                .client
                .acknowledged
                .lock()
                .expect("no panic")
                .clone_from(backed_up);
        }
        self.database.check(&name);
        wait::until("the processes of the operation to exit", || {
            let left: Vec<_> = self
                .database
                .site
                .cluster
                .nodes()
                .iter()
                .flat_map(volume_processes)
                .collect();
            left.is_empty().then_some(()).ok_or(left)
        });
    }
}

#[muster_lab::test(full(embedded), release(docker), minutes = 30)]
fn postgresql_keeps_its_rows_whichever_host_is_killed() {
    require!(shop::present().and_then(|()| backup_store::present()));
    let database = Database::deploy(1);
    let manager = &database.site.cluster[0];
    let server = S3Server::start(&database.site.hosts, 0);
    server.add_to(manager);
    if database.site.host_of_volume(0, "shop_db") != 0 {
        database.muster(&format!("volume move shop_db --to {}", manager.node_id()));
    }
    database.muster("node update --availability drain --wait self");
    manager.ok(&psql("select 1"));
    database.check("drain");

    let mut scenario = Scenario { server, database };
    let runs_all = env::var("MUSTER_KILLS").as_deref() == Ok("all");
    for (operation, steps, victims) in CASES {
        let backed_up = scenario.database.client.acknowledged();
        if operation == "restore" {
            scenario.database.muster("volume backup shop_db");
        }
        for (step, victim) in steps
            .iter()
            .flat_map(|step| victims.iter().map(move |victim| (step, victim)))
        {
            if runs_all || DEFAULT_CASES.contains(&format!("{operation} {step} {victim}").as_str())
            {
                scenario.interrupt(operation, step, victim, &backed_up);
            }
        }
    }
    // The killed backup has left its lock.
    scenario
        .server
        .restic("volumes/shop_db", "unlock --remove-all");
    scenario
        .server
        .restic("volumes/shop_db", "check --read-data");
}
