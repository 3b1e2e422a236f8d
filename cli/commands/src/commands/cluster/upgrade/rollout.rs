//! Carries out the steps of [`plan`]: installs the package on one host at a time, and waits until its node is back.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use muster_proto::v1;
use muster_types::{node::Role, show};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tonic::Code;

use super::{
    super::{
        install::install,
        packages::{Package, Version},
        shell::Shell,
    },
    baseline::{self, Baseline},
    hosts,
    plan::{self, Absence, Step},
};
use crate::{
    connect::{Daemon, Host},
    error::Error,
    out::Out,
    view::{NodeView, TaskView},
};

/// Delay between two checks of a node.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Delay after a failed login. Servers ban clients that connect in quick succession.
const LOGIN_DELAY: Duration = Duration::from_secs(1);
/// Maximum time for one check of a node, with a new login to a slow host.
const CHECK_TIMEOUT: Duration = Duration::from_secs(60);
/// Time for which a node must work without a break. A new daemon opens its session before it has reported on each task
/// and port.
const SETTLE_TIME: Duration = Duration::from_secs(3);

/// A host that has not completed the upgrade.
#[derive(Debug)]
pub(super) struct PendingHost {
    pub(super) shell: Shell,
    /// `None` if an earlier run has completed the installation.
    pub(super) package: Option<Package>,
    /// An earlier run has begun its upgrade.
    pub(super) has_begun: bool,
    /// The baseline of that run.
    pub(super) baseline: Option<Baseline>,
}

/// Has no `Debug`, because it holds the unlock key.
pub(super) struct Rollout {
    /// Connects again by itself when its manager restarts.
    pub(super) cluster: Daemon,
    pub(super) target: Version,
    /// By node id.
    pub(super) pending: BTreeMap<String, PendingHost>,
    /// It is read before the first restart, after which there may be no leader to ask.
    pub(super) unlock_key: Option<String>,
    /// Maximum time for each wait.
    pub(super) timeout: Duration,
}

impl Rollout {
    /// Returns once all nodes work with the new version.
    pub(super) async fn run(mut self, out: &mut Out) -> Result<(), Error> {
        let total = self.pending.len();
        while let Some(node) = self.next_node(out).await? {
            let host = self
                .pending
                .remove(&node.id)
                .expect("the plan chooses a pending node");
            let label = format!(
                "[{}/{total}] {}",
                total - self.pending.len(),
                node.hostname()
            );
            if let Err(error) = self.upgrade(&node, &host, &label, out).await {
                return Err(Error::Failed(format!(
                    "{error}\nthe upgrade stopped at {}, and no later host was changed; once that is repaired, the \
                     same command continues",
                    node.hostname()
                )));
            }
        }
        Ok(())
    }

    /// Waits until a node may restart, and returns it. Returns `None` once the upgrade is complete.
    async fn next_node(&self, out: &mut Out) -> Result<Option<NodeView>, Error> {
        let pending: Vec<&str> = self.pending.keys().map(String::as_str).collect();
        let mut begun = pending.clone();
        begun.retain(|id| self.pending[*id].has_begun);
        let deadline = Instant::now() + self.timeout;
        let mut obstacle = "the managers do not respond".to_owned();
        let mut awaited_id = String::new();
        while let Ok(listed) = timeout_at(deadline, self.cluster.nodes()).await {
            match listed
                .as_deref()
                .map(|nodes| plan::next_step(nodes, &pending, &begun))
            {
                Ok(Step::Upgrade(node)) => return Ok(Some(node.clone())),
                Ok(Step::Done) => return Ok(None),
                Ok(Step::WaitFor(node, absence)) => {
                    obstacle = format!("{} is not ready: {absence}", node.hostname());
                    if awaited_id != node.id {
                        out.note(format_args!("waiting for {}: {absence}", node.hostname()));
                        awaited_id.clone_from(&node.id);
                    }
                }
                Err(error) => obstacle = error.to_string(),
            }
            if Instant::now() >= deadline {
                break;
            }
            sleep(POLL_INTERVAL).await;
        }
        Err(Error::Failed(format!(
            "the upgrade stopped after a wait of {} ({obstacle}); repair that as `muster status` says, and the same \
             command continues",
            show::duration(self.timeout)
        )))
    }

    async fn upgrade(
        &self,
        node: &NodeView,
        host: &PendingHost,
        label: &str,
        out: &mut Out,
    ) -> Result<(), Error> {
        let started = Instant::now();
        let baseline = match &host.baseline {
            Some(baseline) => baseline.clone(),
            None => {
                let baseline = Baseline::of(node, &self.tasks_of_node(node).await?);
                baseline.store(&host.shell).await?;
                baseline
            }
        };
        // All checks share its connection.
        let address = host.shell.host();
        if let Some(package) = &host.package {
            out.note(format_args!("{label}: installing {}", package.name));
            let has_ended = AtomicBool::new(false);
            let installing = async {
                let result = install(&host.shell, package).await;
                has_ended.store(true, Ordering::Relaxed);
                result
            };
            let unlocking = self.unlock_during_installation(node, &address, &has_ended, label, out);
            let (result, ()) = tokio::join!(installing, unlocking);
            result?;
        }
        out.note(format_args!("{label}: waiting for the node"));
        if let Some(absence) = self
            .await_return(node, &address, &baseline, label, out)
            .await?
        {
            return Err(Error::Failed(format!(
                "{} did not return within {} ({absence}); {}",
                node.hostname(),
                show::duration(self.timeout),
                next_step(&absence, &host.shell)
            )));
        }
        Baseline::remove(&host.shell).await?;
        let seconds = started.elapsed().as_secs();
        out.note(format_args!(
            "{label}: back with {} after {seconds}s",
            self.target
        ));
        Ok(())
    }

    /// A locked node renews no lease, and a slow host may need longer than the lease for the rest of its installation.
    /// The checks after the installation report a failure.
    async fn unlock_during_installation(
        &self,
        node: &NodeView,
        address: &Host,
        has_ended: &AtomicBool,
        label: &str,
        out: &mut Out,
    ) {
        if self.unlock_key.is_none() || node.role == Role::Worker {
            return;
        }
        while !has_ended.load(Ordering::Relaxed) {
            let Ok(daemon) = Daemon::connect(address).await else {
                sleep(LOGIN_DELAY).await;
                continue;
            };
            if let Ok(Some(member)) = daemon.membership(false).await
                && member.locked
                && self.unlock(node, address, label, out).await.is_err()
            {
                return;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the reason if the node has not returned in time.
    async fn await_return(
        &self,
        node: &NodeView,
        address: &Host,
        baseline: &Baseline,
        label: &str,
        out: &mut Out,
    ) -> Result<Option<Absence>, Error> {
        let deadline = Instant::now() + self.timeout;
        let mut working_since: Option<Instant> = None;
        loop {
            let checked = timeout(CHECK_TIMEOUT, self.absence(node, address, baseline)).await;
            let absence = match checked {
                Ok(Ok(absence)) => absence,
                Ok(Err(error)) => Some(Absence::NoResponse(error.to_string())),
                Err(_elapsed) => Some(Absence::NoResponse(
                    "its daemon or the leader does not respond".to_owned(),
                )),
            };
            if let Some(absence) = absence {
                working_since = None;
                if absence == Absence::Locked {
                    self.unlock(node, address, label, out).await?;
                }
                if Instant::now() >= deadline {
                    return Ok(Some(absence));
                }
            } else if working_since.get_or_insert_with(Instant::now).elapsed() >= SETTLE_TIME {
                return Ok(None);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Asks the node's own daemon first, because the cluster has no leader while its only manager is locked.
    async fn absence(
        &self,
        before: &NodeView,
        address: &Host,
        baseline: &Baseline,
    ) -> Result<Option<Absence>, Error> {
        let daemon = match Daemon::connect(address).await {
            Ok(daemon) => daemon,
            Err(error) => {
                sleep(LOGIN_DELAY).await;
                return Err(error);
            }
        };
        if let Some(absence) = plan::absence_on_host(&hosts::info(&daemon).await?, self.target) {
            return Ok(Some(absence));
        }
        let nodes = self.cluster.nodes().await?;
        let Some(node) = nodes.iter().find(|node| node.id == before.id) else {
            return Ok(Some(Absence::Removed));
        };
        if let Some(absence) = plan::absence_after_upgrade(node, self.target) {
            return Ok(Some(absence));
        }
        let mut tasks = self.tasks_of_node(node).await?;
        for service_id in baseline.missing_services(&tasks) {
            tasks.retain(|task| task.service_id != service_id);
            let request = v1::ListTasksRequest {
                service_id,
                node_id: String::new(),
            };
            match self.cluster.tasks(request).await {
                Ok(listed) => tasks.extend(listed),
                // The service was removed.
                Err(error) if error.code() == Some(Code::NotFound) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(baseline.loss(node, &tasks))
    }

    async fn tasks_of_node(&self, node: &NodeView) -> Result<Vec<TaskView>, Error> {
        let request = v1::ListTasksRequest {
            service_id: String::new(),
            node_id: node.id.clone(),
        };
        self.cluster.tasks(request).await
    }

    /// A lost connection is no error, because the next check finds the manager locked again.
    async fn unlock(
        &self,
        node: &NodeView,
        address: &Host,
        label: &str,
        out: &mut Out,
    ) -> Result<(), Error> {
        let reason = match self.unlock_key.clone() {
            Some(key) => {
                let mut local = Daemon::connect(address).await?.local();
                match local
                    .unlock(v1::UnlockRequest { key })
                    .await
                    .map_err(Error::from)
                {
                    Ok(_) => {
                        out.note(format_args!("{label}: unlocked"));
                        return Ok(());
                    }
                    Err(error) if error.is_passing() => return Ok(()),
                    Err(error) => error.to_string(),
                }
            }
            None => "the cluster no longer has a key".to_owned(),
        };
        Err(Error::Failed(format!(
            "the manager on {} is locked ({reason}); run `muster unlock` there",
            node.hostname()
        )))
    }
}

fn next_step(absence: &Absence, shell: &Shell) -> String {
    let waiver = format!(
        "to go on without it, run `rm {}` on {shell}",
        baseline::PATH
    );
    match absence {
        Absence::TaskMissing { service, .. } => {
            format!("see `muster service ps {service}`; {waiver}")
        }
        Absence::PortClosed(_) => waiver,
        Absence::Removed
        | Absence::Down
        | Absence::NoSession
        | Absence::Unreachable
        | Absence::ChangingRole
        | Absence::Locked
        | Absence::Leaderless
        | Absence::Rejected(_)
        | Absence::NotRestarted(_)
        | Absence::NoEngine(_)
        | Absence::NoNetworks(_)
        | Absence::NoResponse(_) => {
            format!("read its log with `journalctl -u muster` on {shell}")
        }
    }
}
