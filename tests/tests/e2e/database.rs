//! PostgreSQL without a constraint, through everything that moves tasks. A client notes each acknowledged row.

use std::{
    collections::BTreeSet,
    fs,
    io::{self, Write},
    path::PathBuf,
    process::Command,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    thread::{self, JoinHandle},
};

use muster_lab::{require, wait};
use muster_tests::{binary, daemon::Daemon, engine, shop, site::HostCluster};

const HOSTS: usize = 3;

const COMPOSE: &str = r#"
services:
  db:
    image: shop/postgres:1.0.0
    environment: {POSTGRES_USER: shop, POSTGRES_DB: shop, POSTGRES_PASSWORD: shop}
    volumes: ["db:/var/lib/postgresql/data"]
    stop_grace_period: 2m
    healthcheck: {test: pg_isready -h 127.0.0.1 -U shop, interval: 2s, start_period: 90s}
volumes: {db: {}}
"#;

pub(crate) fn psql(statement: &str) -> [&str; 8] {
    [
        "exec",
        "shop_db",
        "psql",
        "-h127.0.0.1",
        "-Ushop",
        "-qAt",
        "-c",
        statement,
    ]
}

/// Inserts rows through each manager in turn until it is dropped.
pub(crate) struct Client {
    pub(crate) acknowledged: Arc<Mutex<BTreeSet<u64>>>,
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Client {
    fn start(site: &HostCluster, managers: usize) -> Self {
        let acknowledged = Arc::<Mutex<BTreeSet<u64>>>::default();
        let stop = Arc::<AtomicBool>::default();
        let sockets: Vec<String> = site
            .cluster
            .nodes()
            .iter()
            .take(managers)
            .map(|node| node.host())
            .collect();
        let noted = Arc::clone(&acknowledged);
        let stopped = Arc::clone(&stop);
        let thread = thread::spawn(move || {
            let mut attempts = (1..).zip(sockets.iter().cycle());
            while !stopped.load(Ordering::Relaxed) {
                wait::until("a row to be acknowledged", || {
                    let (row, socket) = attempts.next().expect("the iterator is infinite");
                    // The delay leaves the CPU to the cluster.
                    let insert = format!("insert into orders select {row} from pg_sleep(0.2)");
                    let output = Command::new(binary())
                        .env("MUSTER_HOST", socket)
                        .args(psql(&insert))
                        .output();
                    let output = output.expect("muster runs");
                    if output.status.success() {
                        noted.lock().expect("no panic").insert(row);
                    }
                    if output.status.success() || stopped.load(Ordering::Relaxed) {
                        Ok(())
                    } else {
                        Err(output)
                    }
                });
            }
        });
        Self {
            acknowledged,
            stop,
            thread: Some(thread),
        }
    }

    pub(crate) fn acknowledged(&self) -> BTreeSet<u64> {
        self.acknowledged.lock().expect("no panic").clone()
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

pub(crate) struct Database {
    pub(crate) client: Client,
    pub(crate) site: HostCluster,
    file: PathBuf,
    managers: usize,
    /// The host of the volume, and its name in messages.
    home: usize,
    name: String,
}

impl Database {
    pub(crate) fn deploy(managers: usize) -> Self {
        let site = HostCluster::make(binary(), HOSTS, managers);
        for node in &site.cluster.nodes()[..site.engines.len().max(1)] {
            node.ok(&[
                "image",
                "load",
                &shop::archive("postgres").to_string_lossy(),
            ]);
        }
        let file = site.hosts.dir().join("compose.yml");
        fs::write(&file, COMPOSE).expect("a file");
        site.cluster[0].ok(&[
            "stack",
            "deploy",
            "--quiet",
            "-c",
            &file.to_string_lossy(),
            "shop",
        ]);
        site.cluster[0].ok(&psql("create table orders (id int primary key)"));
        let home = site.host_of_volume(0, "shop_db");
        let name = site.cluster[0]
            .ok(&["volume", "inspect", "--format", "{{.Node}}", "shop_db"])
            .trim()
            .to_owned();
        Self {
            client: Client::start(&site, managers),
            managers,
            site,
            file,
            home,
            name,
        }
    }

    fn other(&self) -> &Daemon {
        &self.site.cluster[(self.home + 1) % self.managers]
    }

    pub(crate) fn muster(&self, line: &str) -> String {
        let line = line
            .replace("HOME", &self.name)
            .replace("FILE", &self.file.to_string_lossy());
        let printed = self.other().run(&line.split(' ').collect::<Vec<_>>());
        assert!(printed.status.success(), "{line}: {printed:?}");
        printed.stdout + &printed.stderr
    }

    /// Waits until the command names the volume, its node and this state of the node.
    fn until_explained(&self, line: &str, state: &str) {
        let reason = format!("volume shop_db is on node {}, which {state}", self.name);
        wait::until(&format!("`{line}` to show {reason:?}"), || {
            let printed = self.other().run(&line.split(' ').collect::<Vec<_>>());
            let shown = format!("{}{}", printed.stdout, printed.stderr)
                .split_whitespace()
                .collect::<Vec<_>>()
                .join(" ");
            if shown.contains(&reason) {
                Ok(())
            } else {
                Err(shown)
            }
        });
    }

    /// Waits until the database takes rows again, and checks that it has all earlier ones.
    pub(crate) fn check(&self, step: &str) {
        let before = self.client.acknowledged().len();
        let acknowledged = wait::until(&format!("a new row after: {step}"), || {
            let now = self.client.acknowledged();
            if now.len() > before + 1 {
                Ok(now)
            } else {
                Err(self
                    .other()
                    .run(&["service", "ps", "--no-trunc", "shop_db"]))
            }
        });
        let stored = wait::until("the rows", || {
            let printed = self.other().run(&psql("select id from orders"));
            if printed.status.success() {
                Ok(printed.stdout)
            } else {
                Err(printed)
            }
        });
        let stored: BTreeSet<u64> = stored
            .lines()
            .map(|row| row.parse().expect("a number"))
            .collect();
        let lost: Vec<_> = acknowledged.difference(&stored).collect();
        assert!(lost.is_empty(), "{step}: the rows {lost:?} are lost");
        // The test harness does not capture this.
        let line = format!(
            "database, {:?} engine, {step}: all {} acknowledged rows\n",
            engine::real(),
            acknowledged.len()
        );
        io::stderr().write_all(line.as_bytes()).expect("stderr");
    }
}

#[muster_lab::test(full(embedded), release(docker), minutes = 15, failover, paired)]
fn postgresql_keeps_every_acknowledged_row() {
    require!(shop::present());
    let mut database = Database::deploy(HOSTS);
    let home = database.home;
    database.check("start");

    let constraint = format!("node.id=={}", database.site.cluster[home].node_id());
    database
        .site
        .create("fill", &["--replicas", "4", "--constraint", &constraint]);
    database.muster("service update --quiet --env-add A=1 shop_db");
    database.check("update on the fullest node");
    database.muster("rebalance");
    database.muster("service rm fill");

    database.muster("node update --availability drain --keep-volumes --wait HOME");
    database.until_explained("service ps --no-trunc shop_db", "is drained");
    database.until_explained("events --since 1h --until 0s", "is drained");
    database.muster("node update --availability active HOME");
    database.check("drain that keeps the volume");

    database.site.cluster[home].stop();
    database.until_explained("service ps --no-trunc shop_db", "is down");
    // The old task still runs when its node returns, and the new one must not start beside it.
    database.muster("service update --detach --env-add A=2 shop_db");
    database.site.cluster[home].restart();
    wait::until("the update", || {
        let printed = database.other().run(&["exec", "shop_db", "printenv", "A"]);
        if printed.stdout.trim() == "2" {
            Ok(())
        } else {
            Err(printed)
        }
    });
    database.check("update while the daemon is away for longer than the lease");

    database.site.cluster.wait_managers(home, HOSTS);
    let leader = database.site.cluster.leader();
    database.site.cluster[leader].kill();
    database.site.cluster[leader].restart();
    database.check("change of the leader");

    database.muster("stack rm shop");
    let plan = database.muster("stack deploy -c FILE shop");
    assert!(
        plan.contains(&format!(
            "volume shop_db is pinned to node {}",
            database.name
        )),
        "{plan}"
    );
    database.check("removal and deployment of the stack");

    (0..HOSTS)
        .rev()
        .for_each(|host| database.site.power_off(host));
    (0..HOSTS)
        .filter(|host| *host != home)
        .for_each(|host| database.site.power_on(host));
    database.until_explained("service ps --no-trunc shop_db", "is down");
    database.site.power_on(home);
    database.check("power cut of all hosts, of which this one returns last");
}
