//! Teardown of the demo's cluster. Nothing of it stays, also after an error.

use std::{
    collections::HashMap,
    io::ErrorKind,
    time::{Duration, Instant},
};

use anyhow::{Context, bail};
use bollard::{
    Docker,
    errors::Error,
    query_parameters::{PruneNetworksOptions, RemoveContainerOptions, RemoveImageOptions},
};

use super::{Cluster, ContainerFilter, containers};
use crate::engine::Engine;

/// Maximum time for the cluster to remove the services' containers. Each may use its stop grace
/// period.
const EMPTY_MAX: Duration = Duration::from_secs(20);
/// Maximum time for the engine to remove the containers that the cluster left.
const SWEEP_MAX: Duration = Duration::from_secs(60);
/// Interval between two checks for remaining containers. A container that the engine was just creating
/// may appear after its daemon has exited.
const LATE_CONTAINER: Duration = Duration::from_millis(500);
const POLL: Duration = Duration::from_millis(50);

impl Cluster {
    /// Prints the commands that remove a kept cluster.
    pub(super) fn print_summary(&self) {
        let muster = self.nodes[0].daemon.program.display();
        if let Engine::Embedded = self.engine {
            for node in &self.nodes {
                say!("  {muster} --host {} leave --force", node.daemon.host());
            }
        }
        let pids: Vec<String> = self
            .nodes
            .iter()
            .filter_map(|node| node.daemon.pid())
            .map(|pid| pid.to_string())
            .collect();
        say!("  kill -9 {}", pids.join(" "));
        if let Engine::Docker(_) = self.engine {
            let id = self.id.as_deref().unwrap_or_default();
            say!(
                "  docker ps --all --quiet --filter label=muster.cluster={id} --filter 'name={}' \
                 | xargs --no-run-if-empty docker rm --force",
                super::TASK_NAME
            );
            say!("  docker network prune --force --filter label=muster.cluster={id}");
            // The engine may still be removing a container for a killed daemon.
            say!("  docker rmi --force {}", self.images.join(" "));
        }
        say!("  rm -r {}", self.dir().display());
    }

    /// Removes everything that the demo created, in reverse order. Continues after a failure and
    /// reports the first one.
    pub(crate) async fn remove(mut self) -> anyhow::Result<()> {
        let mut outcome = match &self.engine {
            Engine::Docker(docker) => {
                // A cluster that is incomplete or has no leader cannot remove its containers. The
                // sweep below removes them from the engine.
                let emptied = self.empty(docker);
                drop(tokio::time::timeout(EMPTY_MAX, emptied).await);
                Ok(())
            }
            Engine::Embedded => self.leave().await,
        };
        for node in &mut self.nodes {
            // Their state is no longer needed.
            outcome = outcome.and(node.kill().await);
        }
        while self.builds.join_next().await.is_some() {}
        if let Engine::Docker(docker) = self.engine.clone() {
            outcome = outcome.and(self.sweep(&docker).await);
            outcome = outcome.and(self.remove_images(&docker).await);
        }
        outcome.and(self.remove_directory().await)
    }

    /// The network process of a killed daemon may still write a file there. It exits once its directory is gone.
    async fn remove_directory(self) -> anyhow::Result<()> {
        let dir = self.dir.keep();
        let began = Instant::now();
        loop {
            match std::fs::remove_dir_all(&dir) {
                Err(error)
                    if error.kind() == ErrorKind::DirectoryNotEmpty
                        && began.elapsed() < SWEEP_MAX =>
                {
                    tokio::time::sleep(POLL).await;
                }
                removed => {
                    return removed.with_context(|| format!("cannot remove {}", dir.display()));
                }
            }
        }
    }

    /// Lets each node remove its own containers. Only its daemon can do that.
    async fn leave(&mut self) -> anyhow::Result<()> {
        if self.id.is_none() {
            return Ok(());
        }
        let mut outcome = Ok(());
        for node in &mut self.nodes {
            if !node.daemon.data_dir().join("member").exists() {
                continue;
            }
            let left = async {
                if node.daemon.pid().is_none() {
                    node.start().await?;
                }
                node.muster(&["leave", "--force"]).await.map(drop)
            };
            outcome = outcome.and(left.await);
        }
        outcome
    }

    async fn remove_images(&mut self, docker: &Docker) -> anyhow::Result<()> {
        let mut outcome = Ok(());
        for reference in std::mem::take(&mut self.images) {
            let options = RemoveImageOptions {
                force: true,
                ..RemoveImageOptions::default()
            };
            match docker.remove_image(&reference, Some(options), None).await {
                // The demo was interrupted before the image existed.
                Ok(_)
                | Err(Error::DockerResponseServerError {
                    status_code: 404, ..
                }) => {}
                Err(error) => {
                    outcome = outcome.and(
                        Err(error).with_context(|| format!("cannot remove the image {reference}")),
                    );
                }
            }
        }
        outcome
    }

    /// Removes the services with `muster service rm` so that no daemon restarts the removed
    /// containers.
    async fn empty(&self, docker: &Docker) -> anyhow::Result<()> {
        let Some(id) = &self.id else {
            return Ok(());
        };
        let node = self.running_node()?;
        for service in node.muster(&["service", "ls", "--quiet"]).await?.lines() {
            node.muster(&["service", "rm", service]).await?;
        }
        // A node that is down confirms no removal.
        let all_run = self.nodes.iter().all(|node| node.daemon.pid().is_some());
        while all_run
            && !containers(docker, id, ContainerFilter::All)
                .await?
                .is_empty()
        {
            tokio::time::sleep(POLL).await;
        }
        Ok(())
    }

    /// Removes the cluster's containers by id until two checks in a row find none.
    async fn sweep(&self, docker: &Docker) -> anyhow::Result<()> {
        let Some(id) = &self.id else {
            return Ok(());
        };
        let began = Instant::now();
        let mut was_empty = false;
        loop {
            let left = containers(docker, id, ContainerFilter::All).await?;
            if left.is_empty() && was_empty {
                let label = vec![format!("muster.cluster={id}")];
                let filters = HashMap::from([("label".to_owned(), label)]);
                let options = PruneNetworksOptions {
                    filters: Some(filters),
                };
                docker.prune_networks(Some(options)).await?;
                return Ok(());
            }
            if began.elapsed() > SWEEP_MAX {
                bail!(
                    "the engine still has containers of the demo: {}",
                    left.into_iter().collect::<Vec<_>>().join(" ")
                );
            }
            was_empty = left.is_empty();
            for id in left {
                let options = RemoveContainerOptions {
                    force: true,
                    v: true,
                    ..RemoveContainerOptions::default()
                };
                // The next check finds containers that could not be removed.
                drop(docker.remove_container(&id, Some(options)).await);
            }
            tokio::time::sleep(LATE_CONTAINER).await;
        }
    }
}
