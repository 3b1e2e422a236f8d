//! Standby copies on three machines with the embedded engine: a manager with the client, a primary and its standby.
//! It needs root, and the images that `tests/install full` builds.
//!
//! The machines' disks are directories, which are as fast as the real disk. All three share that disk and the CPUs, so
//! the cost for a database includes the work of its standby. `--standby-in-memory` takes the standby off that disk.

use std::{
    fs,
    path::Path,
    thread,
    time::{Duration, Instant, UNIX_EPOCH},
};

use anyhow::{Context, Result, ensure};
use muster_lab::{
    hosts,
    machine::{Disk, ProcessKind},
    wait,
};
use muster_tests::{ledger, machines::MachineCluster};

use crate::{bounded, distribution, spread};

/// The service `client` runs `/tmp/job` again and again, while that file exists.
const DATABASE: &str = "services:
  db:
    image: postgres:17
    restart: always
    environment: {POSTGRES_PASSWORD: ledger}
    volumes: ['data:/var/lib/postgresql/data']
    deploy: {placement: {constraints: [node.role==worker]}}
  client:
    image: postgres:17
    command: [sh, -c, 'while :; do sh /tmp/job 2>/tmp/errors || sleep 0.1; done']
    environment: {PGHOST: db, PGUSER: postgres, PGPASSWORD: ledger, PGDATABASE: ledger, PGCONNECT_TIMEOUT: '2'}
    tmpfs: [/var/lib/postgresql/data]
    deploy: {placement: {constraints: [node.role==manager]}}
volumes: {data: {}}
";

/// Here the client has the volume itself.
const FILES: &str = "services:
  client:
    image: ledger-python:1
    command: [sh, -c, 'while :; do sh /tmp/job 2>/tmp/errors || sleep 1; done']
    configs: [{source: pages, target: /pages.py}]
    volumes: ['data:/data']
    deploy: {placement: {constraints: [node.role==worker]}}
configs: {pages: {file: pages.py}}
volumes: {data: {}}
";

const VOLUME: &str = "shop_data";
/// The size of pgbench's tables for each step of its scale.
const MEGABYTES_PER_SCALE: u64 = 15;
/// Limit for filling a volume, and for its first copy.
const FILL_MAX: Duration = Duration::from_secs(3_600);
/// The machine that has the first standby copy.
const STANDBY_HOST: usize = 2;
/// The unit of CPU times in `/proc`.
const TICKS_PER_SECOND: f64 = 100.0;

#[derive(clap::ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
enum Part {
    /// PostgreSQL at 100 transactions a second: lost writes and the outage after power cuts
    Cuts,
    /// The same through drains and reboots
    Absence,
    /// The throughput and pauses of PostgreSQL, with and without a standby
    Cost,
    /// The CPU time for a large volume that does not change
    Idle,
    /// A large PostgreSQL at 100 transactions a second
    Large,
    /// A file that is written everywhere all the time
    Hot,
}

#[derive(clap::Args, Debug)]
pub(crate) struct StandbyOptions {
    #[arg(value_enum, default_values = ["cuts", "absence", "cost", "idle", "large", "hot"])]
    parts: Vec<Part>,
    /// Number of power cuts
    #[arg(long, default_value_t = 20, value_parser = bounded(1, 200))]
    cuts: u64,
    /// Number of drains, of reboots, and of pairs of runs with and without a standby
    #[arg(long, default_value_t = 3, value_parser = bounded(1, 50))]
    rounds: u64,
    /// Size of the database, and of the file that is written everywhere
    #[arg(long, default_value_t = 1_000, value_parser = bounded(15, 100_000))]
    megabytes: u64,
    /// Size of the idle volume, and of the large database
    #[arg(long, default_value_t = 10_000, value_parser = bounded(15, 100_000))]
    large_megabytes: u64,
    /// Number of files in the idle volume
    #[arg(long, default_value_t = 100_000, value_parser = bounded(1, 1_000_000))]
    files: u64,
    /// Duration of one measurement in seconds
    #[arg(long, default_value_t = 120, value_parser = bounded(1, 3_600))]
    seconds: u64,
    /// The value of x-muster.standby
    #[arg(long, default_value = "{max_loss: 2m}")]
    settings: String,
    /// Keep the standby's files in memory, so that its writes do not delay the primary's. Only for `cost`
    #[arg(long)]
    standby_in_memory: bool,
}

struct Bench<'a> {
    cluster: MachineCluster,
    compose: &'static str,
    options: &'a StandbyOptions,
}

pub(crate) fn run(binary: &str, options: &StandbyOptions) -> Result<()> {
    hosts::isolate()?;
    ledger::databases_present().map_err(anyhow::Error::msg)?;
    let binary = Path::new(binary);
    let has = |part| options.parts.contains(&part);
    ensure!(
        !options.standby_in_memory || options.parts == [Part::Cost],
        "--standby-in-memory applies only to the part `cost`; name only that part"
    );
    println!("standby: {}", options.settings);
    if has(Part::Cost) || has(Part::Absence) || has(Part::Cuts) {
        let bench = Bench::database(binary, options, options.megabytes)?;
        if has(Part::Absence) {
            bench.planned_absences()?;
        }
        if has(Part::Cuts) {
            bench.power_cuts()?;
        }
        if has(Part::Cost) {
            bench.cost()?;
        }
    }
    if has(Part::Idle) {
        Bench::files(binary, options, options.large_megabytes, options.files)?.idle()?;
    }
    if has(Part::Large) {
        let bench = Bench::database(binary, options, options.large_megabytes)?;
        bench.start_transactions("-R 100 -T 10");
        let ages = bench.sample_ages();
        bench.print_load(&bench.stop_transactions()?, &ages);
    }
    if has(Part::Hot) {
        Bench::files(binary, options, options.megabytes, 1)?.hot_file()?;
    }
    Ok(())
}

/// Returns the longest time between two writes, in seconds.
fn longest_pause(times: &[f64]) -> f64 {
    let pauses = times.windows(2).map(|pair| pair[1] - pair[0]);
    pauses.fold(0.0, f64::max)
}

fn sorted_times(lines: &str) -> Result<Vec<f64>> {
    let mut times: Vec<f64> = lines.lines().map(str::parse).collect::<Result<_, _>>()?;
    times.sort_by(f64::total_cmp);
    Ok(times)
}

impl<'a> Bench<'a> {
    fn start(
        binary: &Path,
        options: &'a StandbyOptions,
        compose: &'static str,
        image: &str,
    ) -> Result<Self> {
        let cluster = MachineCluster::boot(binary, 3, Disk::Directory);
        let standby = &cluster.machines[STANDBY_HOST];
        if options.standby_in_memory {
            standby.stop(ProcessKind::Daemon)?;
            standby.sh("mount -t tmpfs -o mode=0700 tmpfs /var/lib/muster")?;
            standby.start()?;
        }
        cluster.join(1, "worker");
        cluster.join(STANDBY_HOST, "worker");
        let update = format!("muster node update {}", standby.name);
        ledger::load_images(&cluster, &[image]);
        fs::copy(ledger::file("pages.py"), cluster.project().join("pages.py"))?;
        cluster.sh("muster cluster update --backups optional");
        let bench = Self {
            cluster,
            compose,
            options,
        };
        bench.cluster.sh(&format!("{update} --availability pause"));
        bench.deploy("false")?;
        bench.cluster.sh(&format!("{update} --availability active"));
        Ok(bench)
    }

    fn database(binary: &Path, options: &'a StandbyOptions, megabytes: u64) -> Result<Self> {
        println!("PostgreSQL of {megabytes} MB");
        let bench = Self::start(binary, options, DATABASE, "postgres")?;
        bench.cluster.until("muster exec shop_client pg_isready");
        bench.fill(&format!(
            "pgbench -i -s {}",
            megabytes / MEGABYTES_PER_SCALE
        ))?;
        Ok(bench)
    }

    fn files(
        binary: &Path,
        options: &'a StandbyOptions,
        megabytes: u64,
        files: u64,
    ) -> Result<Self> {
        println!("{megabytes} MB in {files} files");
        let bench = Self::start(binary, options, FILES, "python")?;
        bench.fill(&format!("python3 /pages.py fill {megabytes} {files}"))?;
        Ok(bench)
    }

    fn deploy(&self, standby: &str) -> Result<()> {
        let text = format!("{}x-muster: {{standby: {standby}}}\n", self.compose);
        fs::write(self.cluster.project().join("compose.yml"), text)?;
        self.cluster.sh("muster up --quiet");
        Ok(())
    }

    /// Runs a script without single quotes in the client.
    fn client(&self, script: &str) -> Result<String> {
        let command = format!("muster exec shop_client sh -c '{script}'");
        self.cluster.try_on(0, &command).map_err(anyhow::Error::msg)
    }

    fn set_job(&self, job: &str) {
        self.cluster.until(&format!(
            "muster exec shop_client sh -c 'echo \"{job}\" >/tmp/next; mv /tmp/next /tmp/job'"
        ));
    }

    /// Runs the job that fills the volume, and then turns the standby on.
    fn fill(&self, job: &str) -> Result<()> {
        self.set_job(&format!("{job} && rm /tmp/job"));
        let began = Instant::now();
        while let Err(error) = self.client("test ! -e /tmp/job || ! cat /tmp/errors") {
            ensure!(began.elapsed() < FILL_MAX, "{job}: {error}");
            thread::sleep(Duration::from_secs(2));
        }
        let began = Instant::now();
        self.deploy(&self.options.settings)?;
        self.wait_copy()?;
        println!("  the first copy: {:.1} s", began.elapsed().as_secs_f64());
        Ok(())
    }

    /// Returns the age of the copy in seconds.
    fn age(&self) -> Option<f64> {
        let age = ledger::copy_of(&self.cluster, VOLUME)?.age;
        Some(age.as_secs_f64())
    }

    /// Waits for a copy from after this call.
    fn wait_copy(&self) -> Result<()> {
        let began = Instant::now();
        loop {
            let waited = began.elapsed().as_secs_f64();
            if self.age().is_some_and(|age| age < waited) {
                return Ok(());
            }
            ensure!(
                began.elapsed() < FILL_MAX,
                "there is no new copy: {}",
                self.cluster.sh("muster status || true")
            );
            thread::sleep(Duration::from_secs(1));
        }
    }

    /// Returns the age of the copy every few seconds, for the duration of one measurement.
    fn sample_ages(&self) -> Vec<f64> {
        let began = Instant::now();
        let mut ages = Vec::new();
        while began.elapsed().as_secs() < self.options.seconds {
            ages.extend(self.age());
            thread::sleep(Duration::from_secs(2));
        }
        ages
    }

    /// pgbench exits when it loses its connections, and the client starts it again.
    fn start_transactions(&self, flags: &str) {
        self.set_job(&format!("pgbench -n -c 4 {flags} -l --log-prefix /tmp/log"));
    }

    /// Returns the time of each acknowledged transaction.
    fn stop_transactions(&self) -> Result<Vec<f64>> {
        let script = "rm /tmp/job; while pidof pgbench >/dev/null; do sleep 0.2; done
            cat /tmp/log.* | while read -r _ _ _ _ seconds micros _; do printf \"%d.%06d\\n\" $seconds $micros; done
            rm /tmp/log.*";
        sorted_times(&self.client(script)?)
    }

    fn query(&self, statement: &str) -> Result<String> {
        self.client(&format!("psql -qAtc \"{statement}\""))
    }

    fn print_load(&self, times: &[f64], ages: &[f64]) {
        println!(
            "  {} writes, longest pause {:.2} s\n  age of the copy: {}\n  {}",
            times.len(),
            longest_pause(times),
            distribution(ages, "s"),
            self.cluster.sh("muster status || true")
        );
    }

    fn power_cuts(&self) -> Result<()> {
        let mut losses = Vec::new();
        let mut outages = Vec::new();
        self.start_transactions("-R 100 -T 10");
        self.wait_copy()?;
        for number in 1..=self.options.cuts {
            // With the default settings, a round begins at most 20 s after the one before.
            thread::sleep(Duration::from_millis(rand::random_range(0..25_000)));
            let primary = self.cluster.host_of(VOLUME);
            let cut = UNIX_EPOCH.elapsed()?.as_secs_f64();
            self.cluster.power_off(primary);
            let statement = format!(
                "select extract(epoch from max(mtime)) from pgbench_history where extract(epoch from mtime) < {cut}"
            );
            if wait::retry(250, || self.query("select 1")).is_ok() {
                let outage = UNIX_EPOCH.elapsed()?.as_secs_f64() - cut;
                let loss = cut - self.query(&statement)?.parse::<f64>()?;
                println!("  cut {number}: {loss:.1} s lost, back after {outage:.1} s");
                losses.push(loss);
                outages.push(outage);
            } else {
                let status = self.cluster.sh("muster status || true");
                println!("  cut {number}: no failover\n{status}");
            }
            self.cluster.power_on(primary);
            self.cluster.until_node(primary, "Ready");
            self.wait_copy()?;
            self.remove_former_data();
        }
        self.stop_transactions()?;
        println!(
            "  {} failovers in {} power cuts\n  lost writes: {}\n  until the database responds: {}",
            losses.len(),
            self.options.cuts,
            spread(&losses, "s"),
            spread(&outages, "s")
        );
        Ok(())
    }

    /// Frees the disk. A volume may have no former data, so errors are ignored.
    fn remove_former_data(&self) {
        let script = format!("muster volume rm --former --now {VOLUME} || true");
        self.cluster.sh(&script);
    }

    fn planned_absences(&self) -> Result<()> {
        for is_reboot in [false, true] {
            let mut pauses = Vec::new();
            let mut lost = 0;
            for _ in 0..self.options.rounds {
                self.query("truncate pgbench_history")?;
                self.start_transactions("-R 100 -T 10");
                self.wait_copy()?;
                let primary = self.cluster.host_of(VOLUME);
                let update = format!("muster node update {}", self.cluster.name(primary));
                if is_reboot {
                    self.cluster.shut_down(primary);
                    self.cluster.power_on(primary);
                } else {
                    self.cluster
                        .sh(&format!("{update} --availability drain --wait"));
                    self.cluster.sh(&format!("{update} --availability active"));
                }
                self.wait_copy()?;
                let times = self.stop_transactions()?;
                let stored: usize = self
                    .query("select count(*) from pgbench_history")?
                    .parse()?;
                lost += times.len().saturating_sub(stored);
                pauses.push(longest_pause(&times));
                self.remove_former_data();
            }
            let what = if is_reboot { "a reboot" } else { "a drain" };
            println!(
                "  {what}: {lost} transactions lost, away for {}",
                spread(&pauses, "s")
            );
        }
        Ok(())
    }

    /// Returns the transactions per second at full speed.
    fn throughput(&self) -> Result<f64> {
        // The checkpoint gives each run the same start.
        self.query("checkpoint")?;
        // A first copy, or the removal of one, leaves writes behind that would count for this run.
        self.cluster.sh("sync -f /var/lib");
        self.start_transactions(&format!("-T {}", self.options.seconds + 5));
        let ages = self.with_cpu_shares(|| self.sample_ages());
        let times = self.stop_transactions()?;
        self.print_load(&times, &ages);
        let (first, last) = times.first().zip(times.last()).context("no transaction")?;
        Ok(times.len() as f64 / (last - first))
    }

    fn cost(&self) -> Result<()> {
        let mut costs = Vec::new();
        for _ in 0..self.options.rounds {
            self.deploy(&self.options.settings)?;
            self.wait_copy()?;
            let with = self.throughput()?;
            self.deploy("false")?;
            let without = self.throughput()?;
            println!("  transactions per second: {with:.0} with a standby, {without:.0} without");
            costs.push(100.0 * (1.0 - with / without));
        }
        println!("  lost throughput: {}", spread(&costs, "%"));
        Ok(())
    }

    /// Returns the CPU time of a host's daemon and its volume processes, including those that have exited.
    fn cpu_seconds(&self, host: usize) -> f64 {
        let mut processes = self.cluster.machines[host].find(ProcessKind::Daemon);
        processes.extend(self.cluster.machines[host].find(ProcessKind::Volume));
        let mut ticks = 0.0;
        for process in processes {
            let stat = fs::read_to_string(process.dir.join("stat")).unwrap_or_default();
            let (_, fields) = stat.rsplit_once(") ").unwrap_or_default();
            let times = fields.split(' ').skip(11).take(4);
            ticks += times
                .filter_map(|time| time.parse::<f64>().ok())
                .sum::<f64>();
        }
        ticks / TICKS_PER_SECOND
    }

    /// Prints the CPU time that Muster takes on the primary and on the other worker during `work`.
    fn with_cpu_shares<T>(&self, work: impl FnOnce() -> T) -> T {
        let primary = self.cluster.host_of(VOLUME);
        let standby = if primary == STANDBY_HOST {
            1
        } else {
            STANDBY_HOST
        };
        let hosts = [("primary", primary), ("standby", standby)];
        let before = hosts.map(|(_, host)| self.cpu_seconds(host));
        let began = Instant::now();
        let result = work();
        for ((role, host), before) in hosts.into_iter().zip(before) {
            let share = (self.cpu_seconds(host) - before) / began.elapsed().as_secs_f64();
            println!("  Muster on the {role}: {:.1} % of a core", 100.0 * share);
        }
        result
    }

    fn idle(&self) -> Result<()> {
        self.wait_copy()?;
        // Reading the copy's age would make the daemon measure the volume's size.
        self.with_cpu_shares(|| thread::sleep(Duration::from_secs(self.options.seconds)));
        let age = self.age().context("no copy")?;
        println!("  age of the copy: {age:.1} s");
        Ok(())
    }

    fn hot_file(&self) -> Result<()> {
        let seconds = self.options.seconds + 5;
        self.set_job(&format!(
            "python3 /pages.py write {seconds} >/tmp/times; rm /tmp/job"
        ));
        let ages = self.sample_ages();
        let times = self.client("while [ -e /tmp/job ]; do sleep 1; done; cat /tmp/times")?;
        self.print_load(&sorted_times(&times)?, &ages);
        Ok(())
    }
}
