//! Moves beside `rsync -a` over ssh, and backups to S3 and restores beside restic, on three managers with the embedded
//! engine. Without `--backups-only`, it needs sshd, pgbench and the shop's images too.
//!
//! Muster syncs the data of a move or a restore before it reports success. rsync and restic do not, so each is shown
//! with and without a `sync` after it. Muster's first backup creates its repository, so restic's is shown with and
//! without `restic init`.

use std::{
    fs,
    path::Path,
    process::{Command, Stdio},
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::{Duration, Instant},
};

use anyhow::ensure;
use muster_lab::{hosts::Hosts, wait};
use muster_tests::{
    backup_store::{self, S3Server, data_of, output, volume_processes},
    busybox::ImageFiles,
    cluster::Cluster,
    daemon::Engine,
    shop,
};
use rand::RngCore;

use crate::spread;

/// Notes in the volume when each task starts and stops.
const TASK: &str =
    "trap 'cat /proc/uptime >>/v/times; exit' TERM; cat /proc/uptime >>/v/times; sleep 9999 & wait";

/// The work and the peer of each comparison: those of [`Bench::backups`], then those of [`Bench::moves`].
const ROWS: [(&str, &str); 7] = [
    ("first backup", "restic"),
    ("first backup", "restic with init"),
    ("second backup", "restic"),
    ("restore, which only Muster syncs", "restic"),
    ("restore", "restic and sync"),
    ("move, which only Muster syncs", "rsync"),
    ("move", "rsync and sync"),
];

#[derive(clap::Args, Debug)]
pub(crate) struct VolumeDataOptions {
    /// Size of the volume in MB
    #[arg(long, default_value_t = 2_000)]
    megabytes: usize,
    #[arg(long, default_value_t = 20_000)]
    files: usize,
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// Measure only backups and restores
    #[arg(long)]
    backups_only: bool,
}

struct Bench {
    server: S3Server,
    cluster: Cluster,
    hosts: Hosts,
}

fn seconds<T>(work: impl FnOnce() -> T) -> f64 {
    // Neither side pays for what the other has left unwritten.
    rustix::fs::sync();
    let began = Instant::now();
    work();
    began.elapsed().as_secs_f64()
}

/// Returns the time of `work`, and the time until its writes are on the disk.
fn seconds_and_synced<T>(work: impl FnOnce() -> T) -> (f64, f64) {
    let unsynced = seconds(work);
    let finished_at = Instant::now();
    rustix::fs::sync();
    (unsynced, unsynced + finished_at.elapsed().as_secs_f64())
}

fn compare(what: &str, peer: &str, pairs: &[(f64, f64)]) {
    let (own, theirs): (Vec<f64>, Vec<f64>) = pairs.iter().copied().unzip();
    let ratios: Vec<f64> = pairs.iter().map(|(own, theirs)| theirs / own).collect();
    println!(
        "{what}\n  muster: {}\n  {peer}: {}\n  times as fast: {}{ratios:.2?}",
        spread(&own, "s"),
        spread(&theirs, "s"),
        spread(&ratios, "")
    );
}

pub(crate) fn run(binary: &str, size: &VolumeDataOptions) -> anyhow::Result<()> {
    backup_store::present().map_err(anyhow::Error::msg)?;
    if !size.backups_only {
        shop::present().map_err(anyhow::Error::msg)?;
    }
    let hosts = Hosts::make(3);
    let bench = Bench {
        cluster: Cluster::on(binary, &hosts, &Engine::Embedded, 3),
        server: S3Server::start(&hosts, 2),
        hosts,
    };
    bench.server.add_to(&bench.cluster[0]);
    let archive = bench.hosts.dir().join("image.tar");
    fs::write(
        &archive,
        ImageFiles::default()
            .into_image("box:1", &serde_json::json!({}))
            .archive("box:1")?,
    )?;
    bench.muster(&format!("image load {}", archive.display()));
    let ssh = (!size.backups_only).then(|| bench.start_sshd());
    let events = |action: &str| {
        bench
            .muster(&format!(
                "events --since 24h --until 0s --filter event={action}"
            ))
            .lines()
            .count()
    };
    let elections = events("lead");
    let mut rows = ROWS.map(|_| Vec::<(f64, f64)>::new());
    let mut away = Vec::new();
    for round in 0..size.rounds {
        let name = format!("v{round}");
        bench.create(&name, size.megabytes, size.files)?;
        let mut pairs = bench.backups(&name)?;
        if let Some(ssh) = &ssh {
            pairs.extend(bench.moves(&name, ssh)?);
            away.push(time_away(&data_of(&bench.cluster[0], &name)));
        }
        for (row, pair) in rows.iter_mut().zip(pairs) {
            row.push(pair);
        }
        bench.muster(&format!("service rm {name}"));
        bench.muster(&format!("volume rm --now {name}"));
    }
    for ((what, peer), row) in ROWS.iter().zip(&rows) {
        if !row.is_empty() {
            compare(what, peer, row);
        }
    }
    if !size.backups_only {
        println!("the task is away: {}", spread(&away, "s"));
        for files in [size.files, size.files * 10] {
            bench.memory(size.megabytes, files)?;
        }
        bench.database()?;
    }
    println!(
        "during all of it: {} nodes down, {} elections",
        events("down"),
        events("lead") - elections
    );
    Ok(())
}

fn time_away(data: &Path) -> f64 {
    wait::until("the second task to start", || {
        let times = fs::read_to_string(data.join("times")).unwrap_or_default();
        let times: Vec<f64> = times
            .lines()
            .filter_map(|line| line.split(' ').next()?.parse().ok())
            .collect();
        if let [_, stopped, started] = times[..] {
            Ok(started - stopped)
        } else {
            Err(times)
        }
    })
}

pub(crate) fn mebibytes(pid: impl std::fmt::Display, field: &str) -> u64 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    status
        .lines()
        .find_map(|line| {
            line.strip_prefix(field)?
                .split_whitespace()
                .next()?
                .parse::<u64>()
                .ok()
        })
        .unwrap_or_default()
        >> 10
}

impl Bench {
    fn muster(&self, line: &str) -> String {
        self.cluster[0].ok(&line.split(' ').collect::<Vec<_>>())
    }

    /// Returns pairs of Muster's and restic's seconds. Each restores its own backup into an empty directory.
    fn backups(&self, name: &str) -> anyhow::Result<Vec<(f64, f64)>> {
        let data = data_of(&self.cluster[0], name);
        let restic = |line: &str| self.server.restic(name, line);
        let init = seconds(|| restic("init"));
        let [first, second] = [(); 2].map(|()| {
            let theirs = seconds(|| restic(&format!("backup {}", data.display())));
            (
                seconds(|| self.muster(&format!("volume backup {name}"))),
                theirs,
            )
        });
        let copy = self.hosts.dir().join("copy");
        let line = format!("restore latest --target {}", copy.display());
        let (theirs, synced) = seconds_and_synced(|| restic(&line));
        let restored = format!("{name}-restored");
        let node = self.cluster[0].node_id();
        let line = format!("volume restore {name} --as {restored} --node {node}");
        let own = seconds(|| self.muster(&line));
        for result in [
            copy.join(data.strip_prefix("/")?),
            data_of(&self.cluster[0], &restored),
        ] {
            output(Command::new("diff").arg("-rq").arg(&data).arg(result));
        }
        fs::remove_dir_all(copy)?;
        self.muster(&format!("volume rm --now {restored}"));
        Ok(vec![
            first,
            (first.0, first.1 + init),
            second,
            (own, theirs),
            (own, synced),
        ])
    }

    /// Returns pairs of Muster's and rsync's seconds.
    fn moves(&self, name: &str, ssh: &str) -> anyhow::Result<[(f64, f64); 2]> {
        let copy = self.hosts.dir().join("copy");
        let mut rsync = self.hosts.command(0, "rsync");
        rsync
            .args(["-a", "-e", ssh])
            .arg(data_of(&self.cluster[0], name))
            .arg(format!("{}:{}", self.hosts.address(1), copy.display()));
        let (theirs, synced) = seconds_and_synced(|| output(&mut rsync));
        let line = format!("volume move {name} --to {}", self.cluster[1].node_id());
        let own = seconds(|| self.muster(&line));
        fs::remove_dir_all(copy)?;
        Ok([(own, theirs), (own, synced)])
    }

    /// Returns the client's command. The server exits with its host.
    fn start_sshd(&self) -> String {
        let key = self.hosts.dir().join("key").display().to_string();
        let script = format!(
            "mkdir -p /run/sshd && ssh-keygen -q -t ed25519 -N '' -f {key} && /usr/sbin/sshd -f \
             /dev/null -h {key} -o AuthorizedKeysFile={key}.pub -o StrictModes=no -o \
             PasswordAuthentication=no -o PidFile=none"
        );
        output(self.hosts.command(1, "sh").args(["-c", &script]));
        format!(
            "ssh -F none -i {key} -o BatchMode=yes -o StrictHostKeyChecking=accept-new -o \
             UserKnownHostsFile={key}.hosts"
        )
    }

    /// Creates a service on the first host, whose volume has random files of one size.
    fn create(&self, name: &str, megabytes: usize, files: usize) -> anyhow::Result<()> {
        self.muster(&format!(
            "volume create --node {} {name}",
            self.cluster[0].node_id()
        ));
        self.cluster[0].ok(&[
            "service",
            "create",
            "--name",
            name,
            "--mount",
            &format!("source={name},target=/v"),
            "box:1",
            "sh",
            "-c",
            TASK,
        ]);
        let data = data_of(&self.cluster[0], name);
        let mut content = vec![0; megabytes * 1_000_000 / files];
        for number in 0..files {
            let directory = data.join((number / 200).to_string());
            fs::create_dir_all(&directory)?;
            rand::rng().fill_bytes(&mut content);
            fs::write(directory.join(number.to_string()), &content)?;
        }
        Ok(())
    }

    fn memory(&self, megabytes: usize, files: usize) -> anyhow::Result<()> {
        let name = format!("m{files}");
        let daemon = &self.cluster[0];
        let is_done = AtomicBool::new(false);
        self.create(&name, megabytes, files)?;
        let resident = || mebibytes(daemon.pid().unwrap_or_default(), "VmRSS:");
        let before = resident();
        let mut peak = 0;
        let mut of_daemon = 0;
        let backup = thread::scope(|scope| {
            scope.spawn(|| {
                while !is_done.load(Ordering::Relaxed) {
                    peak = volume_processes(daemon)
                        .into_iter()
                        .map(|pid| mebibytes(pid, "VmHWM:"))
                        .fold(peak, u64::max);
                    of_daemon = resident().max(of_daemon);
                    thread::sleep(Duration::from_millis(200));
                }
            });
            let backup = daemon.run(&["volume", "backup", &name]);
            is_done.store(true, Ordering::Relaxed);
            backup
        });
        ensure!(backup.status.success(), "{}", backup.stderr);
        println!(
            "{files} files: process {peak} MiB, daemon {before} to {of_daemon} MiB; {}",
            backup.stdout.trim()
        );
        Ok(())
    }

    fn database(&self) -> anyhow::Result<()> {
        self.muster(&format!(
            "image load {}",
            shop::archive("postgres").display()
        ));
        let line = "service create --name db -p 5432:5432 -e POSTGRES_USER=shop -e \
                    POSTGRES_DB=shop -e POSTGRES_PASSWORD=shop --health-tcp 5432 --mount \
                    source=db,target=/var/lib/postgresql/data shop/postgres:1.0.0";
        self.muster(line);
        let logs = tempfile::tempdir()?;
        let pgbench = |flags: &str| -> Command {
            let mut command = self.hosts.command(2, "pgbench");
            command
                .args(["-U", "shop", "-h", &self.hosts.address(2).to_string()])
                .args(flags.split(' '));
            command
                .env("PGPASSWORD", "shop")
                .env("PGDATABASE", "shop")
                .current_dir(logs.path())
                .stdout(Stdio::null())
                .stderr(Stdio::null());
            command
        };
        wait::until("pgbench to fill the database", || {
            match pgbench("-i -s 20").stderr(Stdio::piped()).output() {
                Ok(filled) if filled.status.success() => Ok(()),
                failed => Err(failed),
            }
        });
        let is_done = AtomicBool::new(false);
        let moved = thread::scope(|scope| {
            scope.spawn(|| {
                // pgbench exits when it loses its connections.
                while !is_done.load(Ordering::Relaxed) {
                    drop(pgbench("-n -c 4 -T 10 -l").status());
                }
            });
            thread::sleep(Duration::from_secs(2));
            let moved = self.cluster[0].run(&["volume", "move", "db"]);
            thread::sleep(Duration::from_secs(2));
            is_done.store(true, Ordering::Relaxed);
            moved
        });
        ensure!(moved.status.success(), "{}", moved.stderr);
        let mut times = Vec::new();
        for log in fs::read_dir(logs.path())? {
            for line in fs::read_to_string(log?.path())?.lines() {
                let fields: Vec<f64> = line.split(' ').map(str::parse).collect::<Result<_, _>>()?;
                times.push(fields[4] + fields[5] / 1e6);
            }
        }
        times.sort_by(f64::total_cmp);
        let pause = times
            .windows(2)
            .map(|pair| pair[1] - pair[0])
            .fold(0.0, f64::max);
        let stored: usize = self.cluster[0]
            .ok(&[
                "exec",
                "db",
                "psql",
                "-Ushop",
                "-Atc",
                "select count(*) from pgbench_history",
            ])
            .parse()?;
        println!(
            "PostgreSQL under pgbench: {} transactions acknowledged, {stored} stored, longest \
             pause {pause:.2} s",
            times.len()
        );
        ensure!(stored >= times.len(), "transactions are lost");
        Ok(())
    }
}
