//! A week of the shop in `deploy/examples/shop`, on three hosts and under load. Without `MUSTER_SHOP=week`, the
//! test stops after the first release.

use std::{
    collections::BTreeSet,
    env,
    io::{self, Write},
    path::Path,
};

use muster_lab::{require, wait};
use muster_tests::{
    binary, engine,
    shop::{self, HOSTS, Sessions, Shop, Tally},
};

struct ShopScenario {
    shop: Shop,
    version: &'static str,
    /// Orders that the shop has confirmed so far.
    orders: u64,
}

impl ShopScenario {
    /// Runs a step while customers order at `host`, until the shop serves on all routes again.
    fn step(&mut self, host: usize, step: impl FnOnce(&mut Self)) -> Tally {
        let customers = self.shop.customers(host);
        step(self);
        self.shop.wait_open(self.version);
        let tally = customers.finish();
        self.orders += tally.orders;
        let stored = self.shop.wait_open(self.version);
        assert!(
            stored >= self.orders,
            "{stored} of {} confirmed orders are stored",
            self.orders
        );
        tally
    }

    fn deploy(&mut self, version: &'static str) {
        let deployed = self.shop.deploy(version);
        assert!(
            deployed.status.success(),
            "{}",
            String::from_utf8_lossy(&deployed.stderr)
        );
        self.version = version;
    }

    fn muster(&self, words: &[&str]) -> String {
        self.shop.site.cluster[0].ok(words)
    }

    fn running(&self) -> BTreeSet<String> {
        let tasks = self.muster(&[
            "stack",
            "ps",
            "--quiet",
            "--filter",
            "desired-state=running",
            "shop",
        ]);
        tasks.lines().map(str::to_owned).collect()
    }

    /// Restarts each daemon with this binary, while customers and sessions use its host.
    fn restart_each_daemon(&mut self, binary: &Path) -> Tally {
        let before = self.running();
        let mut total = Tally::default();
        let open = |host| Sessions::open(&self.shop, host, "first");
        let mut sessions: Vec<_> = (0..HOSTS).map(open).collect();
        for host in 0..HOSTS {
            total.add(self.step(host, |week| {
                let cluster = &mut week.shop.site.cluster;
                cluster[host].stop();
                cluster[host].install(binary);
                cluster[host].restart();
                cluster.wait_ready(host);
                cluster.wait_managers(host, HOSTS);
            }));
            sessions.iter_mut().for_each(Sessions::check);
        }
        assert_eq!(self.running(), before, "no task is replaced");
        let log = self.shop.site.cluster[0].run(&["service", "logs", "shop_db"]);
        assert!(
            !log.stderr.contains("automatic recovery"),
            "PostgreSQL has crashed: {}",
            log.stderr
        );
        total
    }

    /// Requests fail while the only database or the only cache moves.
    fn drain_each_host(&mut self) {
        for host in 0..HOSTS {
            let node = self.shop.site.cluster[host].node_id();
            let volumes = |week: &Self| {
                ["shop_db", "shop_cache"]
                    .into_iter()
                    .filter(|name| week.shop.site.host_of_volume(0, name) == host)
                    .collect::<Vec<_>>()
            };
            let moved = volumes(self);
            let tally = self.step((host + 1) % HOSTS, |week| {
                week.muster(&["node", "update", "--availability", "drain", "--wait", &node]);
                assert_eq!(volumes(week), Vec::<&str>::new());
            });
            report(
                &format!("drain of a host with the volumes {moved:?}"),
                &tally,
            );
            self.muster(&["node", "update", "--availability", "active", &node]);
            self.shop.site.cluster[0].wait_running("shop_traefik", HOSTS);
            self.shop.wait_open(self.version);
        }
    }

    fn lose_the_database(&mut self) -> Tally {
        let database = self.shop.site.host_of_volume(0, "shop_db");
        let other = (database + 1) % HOSTS;
        self.step(other, |week| {
            week.shop.site.power_off(database);
            wait::until("the host to be down", || {
                let nodes = week.shop.site.cluster[other].run(&["node", "ls"]);
                if nodes.stdout.contains("Down") {
                    Ok(())
                } else {
                    Err(nodes)
                }
            });
            week.shop.site.power_on(database);
        })
    }
}

fn report(step: &str, tally: &Tally) {
    // The test harness does not capture this.
    let line = format!("shop, {:?} engine, {step}: {tally}\n", engine::real());
    io::stderr().write_all(line.as_bytes()).expect("stderr");
}

fn lossless(step: &str, tally: &Tally) {
    report(step, tally);
    assert_eq!(tally.failures, Vec::<String>::new(), "{step}");
}

#[muster_lab::test(full(docker), release(embedded), lease = 15, minutes = 15, alone)]
fn the_shop_loses_no_order_and_its_releases_drop_no_request() {
    require!(shop::present());
    let mut week = ShopScenario {
        shop: Shop::prepare(binary()),
        version: "",
        orders: 0,
    };
    week.deploy("1.0.0");
    week.shop.wait_open("1.0.0");
    // The worker has no health check, and compiles its source before it prints its limits.
    let limits = wait::until("the worker to print its limits", || {
        let log = week.muster(&["service", "logs", "shop_worker"]);
        if log.contains("processors=") {
            Ok(log)
        } else {
            Err(log)
        }
    });
    assert!(limits.contains("processors=1 "), "{limits}");
    lossless("release", &week.step(0, |week| week.deploy("2.0.0")));
    if env::var("MUSTER_SHOP").as_deref() != Ok("week") {
        return;
    }
    week.drain_each_host();

    let tally = week.step(1, |week| {
        let said = String::from_utf8(week.shop.deploy("3.0.0").stderr).expect("text");
        assert!(
            said.contains("revision 3 is rolled back")
                && said.contains("job shop_migrate has completed"),
            "{said}"
        );
        let images = week.muster(&["stack", "services", "--format", "{{.Image}}", "shop"]);
        assert!(!images.contains("3.0.0"), "{images}");
    });
    lossless("bad release", &tally);
    lossless(
        "return to the good release",
        &week.step(1, |week| week.deploy("2.0.0")),
    );
    let mut roll_back = |to: &[&str], version| {
        week.step(0, |week| {
            week.muster(&[&["stack", "rollback", "--quiet", "shop"], to].concat());
            week.version = version;
        })
    };
    lossless("rollback of the stack", &roll_back(&["1"], "1.0.0"));
    lossless("rollback of that rollback", &roll_back(&[], "2.0.0"));
    lossless(
        "update of nginx",
        &week.step(0, |week| {
            drop(week.muster(&["service", "update", "--quiet", "--force", "shop_web"]))
        }),
    );
    let tally = week.step(0, |week| {
        week.shop.write_certificate();
        week.deploy("2.0.0");
    });
    // Traefik has no health check, and responds with 404 until it has read its routes.
    report("new certificate", &tally);
    assert!(
        tally.failures.iter().all(|failure| failure.contains("404")),
        "{tally:?}"
    );
    let tally = week.restart_each_daemon(Path::new(binary()));
    lossless("restart of each daemon", &tally);
    let next = week.shop.site.hosts.dir().join("muster-next");
    muster_tests::daemon::copy_binary(binary(), &next);
    lossless("upgrade of each daemon", &week.restart_each_daemon(&next));
    // Traefik finds the new tasks only if its socket has outlived the daemons.
    lossless(
        "release after that",
        &week.step(0, |week| week.deploy("1.0.0")),
    );

    // The only database restarts in these steps, so requests fail for a while.
    let tally = week.step(0, |week| {
        week.muster(&[
            "exec",
            "shop_db",
            "psql",
            "-U",
            "shop",
            "-c",
            "alter user shop password 'second'",
        ]);
        week.shop.write_password("second");
        week.deploy("1.0.0");
    });
    report("new password of the database", &tally);
    report(
        "loss and return of the database's host",
        &week.lose_the_database(),
    );
}
