//! Creates and starts the container of a task.

use std::{net::IpAddr, path::PathBuf};

use bollard::query_parameters::{CreateContainerOptions, StartContainerOptions};
use muster_types::{assignment::Assignment, lock::MutexExt, resources::Limits};

use super::{
    Docker, apparmor, create, failure, image, inspect, inspected, networks, read_back,
    run::EngineRun, volumes,
};
use crate::executor::{
    ContainerId, Executor, ExecutorError, PreparedContainer, RegistryAccess, Result, labels,
    resolv_conf,
};

impl Docker {
    pub(super) async fn create_container(
        &self,
        assignment: &Assignment,
        progress: &(dyn Fn(String) + Send + Sync),
    ) -> Result<PreparedContainer> {
        let client = self.client().await?;
        let spec = &assignment.template.spec.container;
        // The next try fetches it with its credentials.
        let access = RegistryAccess::Unknown("the image was removed after it had been fetched");
        let local = image::ensure(&client, spec, &[access], progress).await?;
        let config = local.inspected.config.unwrap_or_default();
        let image_health = config.healthcheck.and_then(inspect::health);
        let anonymous_volumes =
            crate::executor::anonymous_volumes(assignment, &config.volumes.unwrap_or_default());
        let name = labels::name(assignment);
        let options = CreateContainerOptions {
            name: Some(name.clone()),
            ..CreateContainerOptions::default()
        };
        let limits = Limits {
            nano_cpus: self.cpu_limit(assignment.limits.nano_cpus).await,
            ..assignment.limits
        };
        let run = EngineRun::present(&client).await?;
        read_back::security_modules(&client, &spec.options.privileges).await?;
        volumes::check(&client, spec).await?;
        networks::ensure(self, &client, &assignment.networks).await?;
        let resolv_conf = resolv_conf::write(&self.options.dir, assignment);
        let mut resolv_conf = resolv_conf.map_err(|error| {
            ExecutorError::Failed(format!("cannot write the container's resolv.conf: {error}"))
        })?;
        // The engine would let a sidecar write to the file, which other containers have too.
        if let Some(owner) = &spec.options.network_of {
            let path = inspected(&client, owner).await?.resolv_conf_path;
            resolv_conf = path.filter(|path| !path.is_empty()).map(PathBuf::from);
        }
        let setting = create::HostEnvironment {
            identity: &self.options.identity,
            run: &run,
            api: client.client_version(),
            resolv_conf,
            files: &self.options.files,
            image_labels: config.labels.unwrap_or_default(),
        };
        let mut body = create::body(&setting, assignment, &limits, &local.name);
        self.limit_log(&client, &run, &mut body).await?;
        let mut joining = None;
        if let Some(group) = assignment.ipc_group() {
            joining = Some(self.ipc_holders.lock().await);
            self.join_ipc_group(&client, group, spec, &mut body).await?;
        }
        let host_config = body.host_config.get_or_insert_default();
        apparmor::choose(host_config, &spec.options.privileges).await;
        let requested = host_config.clone();
        host_config.cgroup_parent = self.cgroup_parent.locked().clone();
        progress("creating the container".to_owned());
        let creating = self.creating.clone().read_owned().await;
        // The creation continues if the caller is cancelled, because the engine completes it in any
        // case. `list` waits for the lock so that it does not miss the container.
        let creator = client.clone();
        let created = tokio::spawn(async move {
            let created = creator.create_container(Some(options), body).await;
            drop(creating);
            created
        });
        let created = created.await.map_err(|_| {
            ExecutorError::Failed("creating the container was interrupted".to_owned())
        })?;
        drop(joining);
        let container = match created {
            Ok(created) => ContainerId(created.id),
            Err(error) if failure::is_conflict(&error) => self.adopt(assignment, &name).await?,
            Err(error) => return Err(failure::of_create(error)),
        };
        self.own_containers.insert(&container.0);
        let found = inspected(&client, &container.0).await?;
        if let Err(dropped) =
            read_back::restrictions(&requested, &found.host_config.clone().unwrap_or_default())
        {
            // A container that exists could be started after a restart of the agent.
            self.remove(&container).await?;
            return Err(dropped);
        }
        networks::connect_others(&client, assignment, &container.0, found).await?;
        Ok(PreparedContainer {
            container,
            image_health,
            anonymous_volumes,
        })
    }

    pub(super) async fn start_container(&self, container: &ContainerId) -> Result<Option<IpAddr>> {
        let client = self.client().await?;
        // Its exit would look as if the engine had stopped it, or it cannot start at all. The task creates another one.
        if self.is_of_earlier_run(container).await?
            || !self.start_ipc_holder(&client, container).await?
        {
            self.remove(container).await?;
            return Err(ExecutorError::Gone);
        }
        let options = None::<StartContainerOptions>;
        if let Err(error) = client.start_container(&container.0, options).await {
            // The engine also returns "not found" if a volume or a plugin is missing.
            if failure::is_not_found(&error) && self.inspected(&container.0).await.is_ok() {
                return Err(ExecutorError::Failed(failure::said(error)));
            }
            return Err(failure::of_start(error));
        }
        match self.inspected(&container.0).await {
            Ok(found) => {
                if let Err(unreachable) = read_back::addresses(&found).await {
                    self.remove(container).await?;
                    return Err(unreachable);
                }
                let networks = found.network_settings.and_then(|all| all.networks);
                Ok(inspect::address(networks))
            }
            // The container has run, so these errors must not count as a failed start.
            Err(ExecutorError::Gone) => Ok(None),
            Err(error) => Err(ExecutorError::Unavailable(error.into_reason())),
        }
    }
}
