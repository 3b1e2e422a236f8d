//! One node's plumbing on a test host. A thread in the host's network namespace runs it.

use std::{collections::BTreeSet, net::Ipv4Addr, sync::mpsc, time::Duration};

use futures_util::{FutureExt, future::LocalBoxFuture};
use muster_lab::{hosts::Hosts, namespace::NetworkNamespace};
use muster_network::{
    Drains, Flows, View,
    conntrack::{self, IncomingFlows},
    plumbing::{ApplyOutcome, Plumbing},
};
use tokio::{
    sync::mpsc::{UnboundedSender, unbounded_channel},
    time::{Instant, interval, timeout},
};

use super::cluster::node_id;

const TIMEOUT: Duration = Duration::from_secs(60);

type Job = Box<dyn for<'a> FnOnce(&'a mut Plumbing) -> LocalBoxFuture<'a, ()> + Send>;

pub(crate) struct Node {
    jobs: UnboundedSender<Job>,
}

/// Runs an asynchronous function in the network namespace, and waits for its result.
pub(crate) fn block_inside<T: Send + 'static, F: Future<Output = T>>(
    namespace: &str,
    run: impl FnOnce() -> F + Send + 'static,
) -> T {
    NetworkNamespace::named(namespace)
        .spawn(|| runtime().block_on(run()))
        .join()
        .expect("it does not panic")
}

fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .expect("a runtime")
}

impl Node {
    pub(crate) fn start(hosts: &Hosts, host: usize, node: usize) -> Self {
        let (jobs, mut queue) = unbounded_channel::<Job>();
        NetworkNamespace::named(hosts.namespace(host)).spawn(move || {
            runtime().block_on(async move {
                let mut plumbing = Plumbing::open(node_id(node)).await.expect("it opens");
                while let Some(job) = queue.recv().await {
                    job(&mut plumbing).await;
                }
            });
        });
        Self { jobs }
    }

    fn call<T: Send + 'static>(
        &self,
        run: impl for<'a> FnOnce(&'a mut Plumbing) -> LocalBoxFuture<'a, T> + Send + 'static,
    ) -> T {
        let (out, result) = mpsc::channel();
        let job: Job = Box::new(move |plumbing| {
            async move {
                let _gone = out.send(run(plumbing).await);
            }
            .boxed_local()
        });
        assert!(self.jobs.send(job).is_ok(), "the node's thread runs");
        result.recv().expect("the node responds")
    }

    pub(crate) fn apply(&self, view: View) -> ApplyOutcome {
        self.call(|plumbing| async move { plumbing.apply(&view).await }.boxed_local())
    }

    /// Applies a view that must succeed and repair nothing.
    pub(crate) fn follow(&self, view: View) {
        assert_eq!(self.apply(view), ApplyOutcome::default());
    }

    pub(crate) fn remove_all(&self) -> Result<(), String> {
        self.call(|plumbing| remove_all(plumbing).boxed_local())
    }

    pub(crate) fn connections_to(&self, address: Ipv4Addr) -> usize {
        self.call(move |_| flows_to(address).boxed_local())
            .connections_to(address)
    }

    pub(crate) fn wait_for_no_connection_to(&self, address: Ipv4Addr) {
        let wait = async move {
            let mut ticker = interval(Duration::from_millis(20));
            while flows_to(address).await.connections_to(address) > 0 {
                ticker.tick().await;
            }
        };
        self.call(|_| async { timeout(TIMEOUT, wait).await }.boxed_local())
            .expect("the connections close");
    }

    /// Makes the next check of the leaving tasks without waiting for its time. Returns the number of connections
    /// that hold them up.
    pub(crate) fn check(&self, drains: &mut Drains, view: View) -> usize {
        let mut taken = std::mem::take(drains);
        let check = async move {
            let now = taken.next_check().unwrap_or_else(Instant::now);
            taken.check(&view, now).await;
            taken
        };
        *drains = self.call(|_| check.boxed_local());
        drains.connections().values().sum()
    }

    pub(crate) fn forget_closed(&self, address: Ipv4Addr) -> usize {
        let forget = async move { flows_to(address).await.forget_closed(address).await };
        self.call(|_| forget.boxed_local())
            .expect("the kernel responds")
    }

    pub(crate) fn forget_unreplied(&self, address: Ipv4Addr) -> usize {
        let forget = async move { conntrack::forget_unreplied(&BTreeSet::from([address])).await };
        self.call(|_| forget.boxed_local())
            .expect("the kernel responds")
    }

    /// Does what the network process does with flows at once after these views.
    pub(crate) fn follow_flows(&self, views: Vec<View>) -> Flows {
        let work = async move {
            let mut flows = Flows::default();
            for view in &views {
                flows.follow(view).await;
            }
            flows
        };
        self.call(|_| work.boxed_local())
    }

    /// Also does what the process does later.
    pub(crate) fn move_flows(&self, views: Vec<View>) {
        let mut flows = self.follow_flows(views);
        self.call(|_| async move { flows.move_in_time().await }.boxed_local());
    }

    pub(crate) fn forget_udp(&self, address: Ipv4Addr) -> usize {
        let forget = async move { conntrack::forget_udp(&BTreeSet::from([address])).await };
        self.call(|_| forget.boxed_local())
            .expect("the kernel responds")
    }
}

async fn flows_to(address: Ipv4Addr) -> IncomingFlows {
    let flows = IncomingFlows::list(&BTreeSet::from([address])).await;
    flows.expect("the kernel responds")
}

async fn remove_all(plumbing: &mut Plumbing) -> Result<(), String> {
    let removed = plumbing.remove_all().await;
    removed.map_err(|error| error.to_string())
}
