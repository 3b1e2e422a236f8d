//! Carries out the steps of [`plan`]: installs the package on one host at a time, and waits until its node is back.

use std::{collections::BTreeMap, time::Duration};

use muster_proto::v1;
use muster_types::show;
use tokio::time::{Instant, sleep, timeout_at};

use super::{
    super::{
        install::install,
        packages::{Package, Version},
        shell::Shell,
    },
    hosts,
    plan::{self, Absence, Step},
};
use crate::{connect::Daemon, error::Error, out::Out, view::NodeView};

/// Delay between two checks of a node.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// A host that has not completed the upgrade.
#[derive(Debug)]
pub(super) struct PendingHost {
    pub(super) shell: Shell,
    /// `None` if an earlier run has completed the installation.
    pub(super) package: Option<Package>,
    /// Its daemon runs the new version already.
    pub(super) is_restarted: bool,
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
        let mut restarted = pending.clone();
        restarted.retain(|id| self.pending[*id].is_restarted);
        let deadline = Instant::now() + self.timeout;
        let mut obstacle = "the managers do not respond".to_owned();
        let mut awaited_id = String::new();
        while let Ok(listed) = timeout_at(deadline, self.cluster.nodes()).await {
            match listed
                .as_deref()
                .map(|nodes| plan::next_step(nodes, &pending, &restarted))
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
        if let Some(package) = &host.package {
            out.note(format_args!("{label}: installing {}", package.name));
            install(&host.shell, package).await?;
        }
        out.note(format_args!("{label}: waiting for the node"));
        let deadline = Instant::now() + self.timeout;
        let daemon = host.shell.daemon().await?;
        let mut absence =
            Absence::NoResponse("its daemon or the leader does not respond".to_owned());
        while let Ok(checked) = timeout_at(deadline, self.absence(node, &daemon)).await {
            match checked {
                Ok(None) => {
                    let seconds = started.elapsed().as_secs();
                    out.note(format_args!(
                        "{label}: back with {} after {seconds}s",
                        self.target
                    ));
                    return Ok(());
                }
                Ok(Some(reported)) => absence = reported,
                Err(error) => absence = Absence::NoResponse(error.to_string()),
            }
            if absence == Absence::Locked {
                self.unlock(node, &daemon).await?;
                out.note(format_args!("{label}: unlocked"));
            }
            if Instant::now() >= deadline {
                break;
            }
            sleep(POLL_INTERVAL).await;
        }
        Err(Error::Failed(format!(
            "{} did not return within {} ({absence}); read its log with `journalctl -u muster` on {}",
            node.hostname(),
            show::duration(self.timeout),
            host.shell
        )))
    }

    /// Asks the node's own daemon first, because the cluster has no leader while its only manager is locked.
    async fn absence(&self, node: &NodeView, daemon: &Daemon) -> Result<Option<Absence>, Error> {
        if let Some(absence) = plan::absence_on_host(&hosts::info(daemon).await?, self.target) {
            return Ok(Some(absence));
        }
        let nodes = self.cluster.nodes().await?;
        Ok(plan::absence_after_upgrade(node, &nodes, self.target))
    }

    async fn unlock(&self, node: &NodeView, daemon: &Daemon) -> Result<(), Error> {
        let reason = match self.unlock_key.clone() {
            Some(key) => match daemon.local().unlock(v1::UnlockRequest { key }).await {
                Ok(_) => return Ok(()),
                Err(status) => Error::from(status).to_string(),
            },
            None => "the cluster no longer has a key".to_owned(),
        };
        Err(Error::Failed(format!(
            "the manager on {} is locked ({reason}); run `muster unlock` there",
            node.hostname()
        )))
    }
}
