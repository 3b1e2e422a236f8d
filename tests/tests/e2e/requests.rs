//! No request fails on three nodes, whichever node gets it. The tests cover updates in either
//! order, a drain, a rebalance, scaling down, a rollback, and connections that are idle meanwhile.

use std::net::SocketAddr;

use muster_demo::load::{self, Client, Connections, Load, Tally};
use muster_lab::{reserve_port, wait};
use muster_tests::{
    binary,
    cluster::Cluster,
    engine::{self, Images},
};
use tokio::runtime::Runtime;

/// Minimum number of requests to each node.
const REQUESTS_MIN: u64 = 3_400;
const CLIENTS: usize = 3;
/// Minimum number of tasks of a version that respond through each node. It is less than the three
/// that run: a node chooses the task with the fewest connections, and one that only has idle
/// connections gets no new one while another has none.
const RESPONDING_MIN: usize = 2;

/// A service of three replicas that responds on every node.
struct WebService {
    // Fields are dropped in this order.
    cluster: Cluster,
    images: Images,
    targets: Vec<SocketAddr>,
    runtime: Runtime,
}

impl WebService {
    fn start() -> Self {
        let images = Images::make(&["1.0.0", "2.0.0"]);
        let cluster = Cluster::local(binary(), &engine::real(), 3, 0);
        cluster.wait_ready(0);
        let port = reserve_port();
        let publish = format!("{port}:8000");
        let mut create = vec![
            "service",
            "create",
            "--quiet",
            "--name",
            "web",
            "--replicas",
            "3",
            "-p",
            &publish,
        ];
        create.extend([
            "--health-http",
            "8000/healthz",
            "--update-monitor",
            "100ms",
            "--rollback-monitor",
            "100ms",
        ]);
        let first = images.name("1.0.0");
        create.push(&first);
        cluster[0].ok(&create);
        let targets: Vec<SocketAddr> = cluster
            .nodes()
            .iter()
            .map(|node| (node.address().ip(), port).into())
            .collect();
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .unwrap();
        for target in &targets {
            wait::until("every node's port to respond", || {
                runtime.block_on(load::get(*target))
            });
        }
        Self {
            cluster,
            images,
            targets,
            runtime,
        }
    }

    /// Runs `work` under load on every node's port, until each node has got enough requests.
    fn under_load(&self, work: impl FnOnce(&[Load])) -> Vec<Tally> {
        let start = async {
            self.targets
                .iter()
                .map(|target| Load::start(*target, CLIENTS))
                .collect()
        };
        let loads: Vec<Load> = self.runtime.block_on(start);
        work(&loads);
        wait::until("enough requests", || {
            let tallies: Vec<Tally> = loads.iter().map(Load::tally).collect();
            let enough = tallies.iter().all(|tally| tally.requests >= REQUESTS_MIN);
            let failed = tallies.iter().any(|tally| tally.failed > 0);
            if enough || failed {
                Ok(())
            } else {
                Err(tallies
                    .iter()
                    .map(|tally| tally.requests)
                    .collect::<Vec<_>>())
            }
        });
        loads
            .into_iter()
            .map(|load| self.runtime.block_on(load.finish()))
            .collect()
    }

    /// Checks that no request failed at any node, and that both versions responded through each.
    fn check(&self, tallies: &[Tally]) {
        for (target, tally) in self.targets.iter().zip(tallies) {
            assert_eq!(tally.failed, 0, "through {target}: {tally:#?}");
            let first = of(tally, "version 1.0.0 ");
            let second = of(tally, "version 2.0.0 ");
            assert!(
                first >= RESPONDING_MIN && second >= RESPONDING_MIN,
                "through {target}: {tally:#?}"
            );
        }
    }
}

/// Returns the number of tasks that have responded with this version.
fn of(tally: &Tally, version: &str) -> usize {
    let bodies = tally.responses.keys();
    bodies.filter(|body| body.starts_with(version)).count()
}

/// Waits until tasks of the second version have responded through each node. On a busy machine the
/// next change could otherwise come before their first response.
fn wait_second_version(loads: &[Load]) {
    wait::until("the second version to respond through each node", || {
        let responding: Vec<usize> = loads
            .iter()
            .map(|load| of(&load.tally(), "version 2.0.0 "))
            .collect();
        if responding.iter().all(|tasks| *tasks >= RESPONDING_MIN) {
            Ok(())
        } else {
            Err(responding)
        }
    });
}

#[muster_lab::test(full(embedded), release(docker))]
fn ten_thousand_requests_to_three_nodes_and_none_failed() {
    let web = WebService::start();
    let cluster = &web.cluster;
    let drained = cluster[1].node_id();
    let tallies = web.under_load(|loads| {
        cluster[0].ok(&[
            "service",
            "update",
            "--quiet",
            "--image",
            &web.images.name("2.0.0"),
            "web",
        ]);
        wait_second_version(loads);
        cluster[2].ok(&[
            "node",
            "update",
            "--availability",
            "drain",
            "--wait",
            &drained,
        ]);
        let left = cluster[0].ok(&[
            "node",
            "ps",
            "--filter",
            "desired-state=running",
            "-q",
            &drained,
        ]);
        assert_eq!(left, "", "tasks are left on the drained node");
        cluster[2].ok(&["node", "update", "--availability", "active", &drained]);
        // The rebalance runs while the node has none of the three tasks. After a rollback or
        // scaling it would have nothing to do.
        let moved = cluster[1].run(&["rebalance"]);
        assert!(
            moved.status.success() && moved.stderr.contains("1 of 1 task moved"),
            "{moved:#?}"
        );
        // The rollback comes before the scaling. Otherwise it would undo the scaling and not the
        // version.
        cluster[0].ok(&["service", "rollback", "--quiet", "web"]);
        cluster[1].ok(&["service", "scale", "web=5"]);
        cluster[2].ok(&["service", "scale", "web=2"]);
    });
    web.check(&tallies);
}

/// One client at each node that is idle for longer than it takes to drain all old tasks, and then
/// continues over the same connection.
struct IdleClients<'a> {
    web: &'a WebService,
    clients: Vec<Client>,
}

impl<'a> IdleClients<'a> {
    fn connect(web: &'a WebService) -> Self {
        let clients = web
            .targets
            .iter()
            .map(|target| Client::new(*target, Connections::Kept))
            .collect();
        let mut resting = Self { web, clients };
        resting.wake(3, "version 1.0.0 ");
        resting
    }

    /// Waits until only wanted tasks run, and then sends a request over each connection.
    fn wake(&mut self, replicas: usize, version: &str) {
        let cluster = self.web.cluster[0].cluster_id();
        wait::until("former tasks to be gone", || {
            let running = engine::containers(&cluster)
                .into_iter()
                .filter(|container| container.state == "running");
            let running = running.count();
            if running == replicas {
                Ok(())
            } else {
                Err(running)
            }
        });
        for client in &mut self.clients {
            let response = self
                .web
                .runtime
                .block_on(client.get())
                .expect("a response over the idle connection");
            assert!(response.starts_with(version), "{response}");
        }
    }
}

#[muster_lab::test(full(embedded), release(docker))]
fn no_request_fails_during_stop_first_updates_and_scaling_or_on_idle_connections() {
    let web = WebService::start();
    let cluster = &web.cluster;
    let mut resting = IdleClients::connect(&web);
    let second = web.images.name("2.0.0");
    let tallies = web.under_load(|loads| {
        let stop_first = ["--update-order", "stop-first", "--update-parallelism", "1"];
        cluster[0].ok(&[
            &["service", "update", "--quiet", "--image", &second],
            &stop_first[..],
            &["web"],
        ]
        .concat());
        resting.wake(3, "version 2.0.0 ");
        wait_second_version(loads);
        cluster[1].ok(&["service", "rollback", "--quiet", "web"]);
        resting.wake(3, "version 1.0.0 ");
        cluster[1].ok(&["service", "scale", "web=1"]);
        resting.wake(1, "version 1.0.0 ");
        cluster[2].ok(&["service", "scale", "web=4"]);
        resting.wake(4, "version 1.0.0 ");
    });
    web.check(&tallies);
}
