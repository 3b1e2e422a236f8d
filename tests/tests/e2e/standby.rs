//! Standby copies on machines whose power cuts discard what was not synced. A client adds rows to a ledger all the
//! time, and each check of the ledger compares them with what is left.

mod bad_input;
mod crossings;
mod databases;
mod fence;
mod printed_steps;
mod readme;

use std::{
    collections::BTreeSet,
    fs,
    path::Path,
    time::{Duration, Instant},
};

use muster_lab::{
    ledger::{LedgerClient, Loss, TaskStart},
    machine::Disk,
    require,
};
use muster_tests::{
    binary, ledger,
    machines::{self, MachineCluster},
};

/// The freeze may be long, because the tests run an unoptimized binary on a busy machine.
const AUTOMATIC: &str = "{standby: {max_loss: 60s, after: 20s, every: 1s, max_pause: 5s}}";
const MAX_LOSS: Duration = Duration::from_secs(60);
const AFTER: Duration = Duration::from_secs(20);

const VOLUME: &str = "shop_db";
const PROBLEM_KINDS: &str = "muster status --format '{{.Kind}}'";

/// Boots a cluster whose first host is its only manager.
fn boot(count: usize) -> MachineCluster {
    MachineCluster::make(Path::new(binary()), count, 1, Disk::Image)
}

/// Gives the project a volume at `/cache` that is left out of the copy.
fn add_cache(cluster: &MachineCluster) {
    let text = "services: {app: {volumes: ['cache:/cache']}}\nvolumes: {cache: {x-muster: {standby: false}}}\n";
    fs::write(cluster.project().join("compose.override.yml"), text).expect("a file");
}

/// The stack `shop` with a ledger, and its client.
struct Project {
    client: LedgerClient,
    cluster: MachineCluster,
}

impl Project {
    /// Deploys the ledger for busybox on workers. The manager stays paused.
    fn on_workers(count: usize, x_muster: &str) -> Self {
        let cluster = boot(count);
        ledger::push_busybox(&cluster);
        ledger::write_project(&cluster, "files.yml", x_muster);
        cluster.sh("muster node update --availability pause host1; muster up --quiet");
        Self::deployed(cluster)
    }

    fn deployed(cluster: MachineCluster) -> Self {
        let client = LedgerClient::start(&cluster.machines);
        Self { client, cluster }
    }

    /// Waits until the ledger serves, and then for a new copy. Returns the primary, the standby and the ledger's task.
    #[track_caller]
    fn protected(&mut self) -> (usize, usize, TaskStart) {
        let primary = self.cluster.host_of(VOLUME);
        let task = self.client.wait_serving(primary);
        let standby = self.wait_copy();
        assert_ne!(standby, primary);
        (primary, standby, task)
    }

    #[track_caller]
    fn wait_copy(&mut self) -> usize {
        let began = Instant::now();
        let host = ledger::wait_copy(&self.cluster, VOLUME);
        self.client.note_copy(began);
        host
    }

    /// Checks the ledger through this host, and returns its loss since the last check.
    #[track_caller]
    fn check(&mut self, host: usize) -> Loss {
        self.client.check(host).expect("the ledger is intact")
    }

    /// Cuts the power of the primary after it has acknowledged a row that no copy can have.
    #[track_caller]
    fn lose_with_writes(&self, primary: usize) {
        self.cluster.isolate(primary);
        self.client.wait_serving(primary);
        self.cluster.power_off(primary);
        self.cluster.reconnect();
    }

    /// Waits until a successor of `task` serves with the volumes on this host. Checks the ledger, and returns its loss.
    #[track_caller]
    fn continues_on(&mut self, host: usize, task: TaskStart) -> Loss {
        self.client.wait_successor(host, task);
        assert_eq!(self.cluster.host_of(VOLUME), host);
        let loss = self.check(host);
        self.cluster.note(&format!(
            "the ledger is intact on {}, and has lost {} rows of {:.1?}",
            self.cluster.name(host),
            loss.rows.len(),
            loss.period
        ));
        loss
    }

    /// Like [`Project::continues_on`], for an automatic failover.
    #[track_caller]
    fn fails_over_to(&mut self, host: usize, task: TaskStart) -> Loss {
        let loss = self.continues_on(host, task);
        assert!(loss.period <= MAX_LOSS, "{loss:?}");
        loss
    }

    /// Checks that this task, and no other, serves through the host during this time and after it.
    #[track_caller]
    fn keeps_serving(&self, host: usize, task: TaskStart, span: Duration) {
        let mut tasks = self.client.tasks_during(host, span);
        tasks.insert(self.client.wait_serving(host));
        assert_eq!(tasks, BTreeSet::from([task]));
    }

    /// Waits until `muster status` has no problem whose kind has this word.
    #[track_caller]
    fn until_no_problem(&self, word: &str) {
        self.cluster.until(&format!(
            "muster node ls --quiet >/dev/null; ! {PROBLEM_KINDS} | grep {word}"
        ));
    }
}

#[muster_lab::test(gate(embedded), full(docker), lease = 5)]
fn a_project_survives_the_loss_of_its_host_which_then_becomes_the_standby() {
    require!(machines::present());
    let mut project = Project::on_workers(2, AUTOMATIC);
    project
        .cluster
        .sh("muster node update --availability active host1");
    let (primary, standby, task) = project.protected();
    assert_eq!([primary, standby], [1, 0]);
    let cluster = &project.cluster;
    // The standby has run no task, so its only image is that of the ledger.
    cluster.until("muster image ls --quiet | grep .");
    cluster.until("muster volume ls | grep 'shop_uploads.*host1, [0-9]*s behind'");
    cluster.until_shown("muster cluster check", "is back after about");
    let metrics = "curl -fsS --unix-socket /run/muster/docker.sock http://localhost/metrics | grep ^muster_standby";
    cluster.until_shown(metrics, r#"age_seconds{stack="shop",hostname="host2"}"#);
    cluster.until_shown(metrics, r#"behind{stack="shop",hostname="host2"} 0"#);

    project.lose_with_writes(primary);
    let loss = project.fails_over_to(standby, task);
    assert!(!loss.rows.is_empty());

    let cluster = &project.cluster;
    cluster.power_on(primary);
    cluster.until_shown(PROBLEM_KINDS, "volume-missed-writes");
    cluster.until_shown("muster volume inspect --pretty shop_db", "Lost period");
    cluster.until_shown("muster status", "muster volume export --former");
    cluster.until("muster volume export --former --node host2 shop_db ../lost.tar");
    let kept = cluster.sh("tar --wildcards -xOf ../lost.tar '*rows' | xargs");
    for row in loss.rows {
        let is_kept = kept.split(' ').any(|other| other == row.to_string());
        assert!(is_kept, "the returned host lacks row {row}");
    }
    cluster.until("muster volume rm --former --node host2 shop_uploads");
    project.until_no_problem("missed-writes");
    assert_eq!(project.wait_copy(), primary);
    assert_eq!(project.check(primary), Loss::default());
}

#[muster_lab::test(full(embedded), release(docker), lease = 5, minutes = 10)]
fn a_drain_a_move_and_a_shutdown_lose_nothing() {
    require!(machines::present());
    let mut project = Project::on_workers(3, AUTOMATIC);
    add_cache(&project.cluster);
    project
        .cluster
        .sh("muster up --quiet; muster exec shop_app touch /cache/warm");

    let (primary, standby, task) = project.protected();
    let update = format!("muster node update {}", project.cluster.name(primary));
    project.cluster.sh(&format!(
        "{update} --availability drain --wait; {update} --availability active"
    ));
    assert_eq!(project.continues_on(standby, task), Loss::default());

    let (_, standby, task) = project.protected();
    let name = project.cluster.name(standby);
    project
        .cluster
        .sh(&format!("muster stack move shop --to {name}"));
    assert_eq!(project.continues_on(standby, task), Loss::default());

    let (primary, standby, task) = project.protected();
    project.cluster.shut_down(primary);
    assert_eq!(project.continues_on(standby, task), Loss::default());
    project.cluster.power_on(primary);
    assert_eq!(project.wait_copy(), primary);
    project
        .cluster
        .sh("muster exec shop_app test -e /cache/warm");
    // A failover would have left a lost period.
    let format = "{{json .LostPeriod}}";
    let period = project.cluster.sh(&format!(
        "muster volume inspect --format '{format}' {VOLUME}"
    ));
    assert_eq!(period, "null");
    project.until_no_problem("missed-writes");
}
