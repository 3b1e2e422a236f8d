//! IPC namespaces that the writers of a stack share.
//!
//! Docker Engine lets a container join only the namespace of a running container that has created it. So each group has
//! a holder: an idle container that outlives the tasks. It is removed with the last container of its group.

use std::collections::{BTreeSet, HashMap};

use bollard::{
    Docker as Client,
    models::{ContainerCreateBody, HostConfig, HostConfigLogConfig},
    query_parameters::{
        CreateContainerOptions, CreateImageOptions, ListContainersOptions, StartContainerOptions,
    },
};
use futures_util::TryStreamExt;
use muster_types::{container::ContainerSpec, writer::DataOwner};

use super::{Docker, failure, inspected, removal};
use crate::executor::{ContainerId, ExecutorError, Result};

/// Start of the IPC mode that names another container.
const SHARED_MODE: &str = "container:";
/// Label of the members and the holder of a group, with the node's id.
const NODE_LABEL: &str = "muster.ipc.node";
/// Label of a member, with the id of its holder.
const HOLDER_LABEL: &str = "muster.ipc.holder";
/// Label of a holder, with its group.
const GROUP_LABEL: &str = "muster.ipc.group";

/// The holders' image has only the idle program. An image of a task could not be removed while its holder runs.
const IMAGE: &str = "muster-ipc:1";
const PROGRAM: &str = "idle";

const SHARED_MEMORY: &str = "/dev/shm";
/// The engine's defaults.
const SHARED_MEMORY_OPTIONS: &str = "rw,nosuid,nodev,noexec,mode=1777,size=65536k";

impl Docker {
    /// Puts a new container into the namespace of its group. The caller holds [`Docker::ipc_holders`] until the
    /// container exists, so the holder is not removed as unused.
    pub(super) async fn join_ipc_group(
        &self,
        client: &Client,
        group: &DataOwner,
        spec: &ContainerSpec,
        body: &mut ContainerCreateBody,
    ) -> Result<()> {
        let Some(program) = self.idle_program.get() else {
            return Ok(());
        };
        let holder = match self.find_holder(client, group).await? {
            Some(holder) => holder,
            None => self.create_holder(client, group, program()).await?,
        };
        let config = body.host_config.get_or_insert_default();
        config.ipc_mode = Some(format!("{SHARED_MODE}{holder}"));
        // The engine would mount the holder's directory.
        if !spec.mounts.iter().any(|mount| mount.is_at(SHARED_MEMORY)) {
            let mounts = config.tmpfs.get_or_insert_default();
            mounts.insert(SHARED_MEMORY.to_owned(), SHARED_MEMORY_OPTIONS.to_owned());
        }
        let labels = body.labels.get_or_insert_default();
        labels.insert(NODE_LABEL.to_owned(), self.node_label());
        labels.insert(HOLDER_LABEL.to_owned(), holder);
        Ok(())
    }

    /// Starts the container's holder, if it has one. Returns false if the holder was removed, as by a clean-up of
    /// stopped containers.
    pub(super) async fn start_ipc_holder(
        &self,
        client: &Client,
        container: &ContainerId,
    ) -> Result<bool> {
        let config = match inspected(client, &container.0).await {
            // The start of the container reports that.
            Err(ExecutorError::Gone) => None,
            found => found?.host_config,
        };
        let mode = config
            .and_then(|config| config.ipc_mode)
            .unwrap_or_default();
        let Some(holder) = mode.strip_prefix(SHARED_MODE) else {
            return Ok(true);
        };
        match client
            .start_container(holder, None::<StartContainerOptions>)
            .await
        {
            Ok(()) => Ok(true),
            Err(error) if failure::is_not_found(&error) => Ok(false),
            Err(error) => Err(failure::of_start(error)),
        }
    }

    /// Removes the holders that no container names.
    pub(super) async fn remove_unused_ipc_holders(&self, client: &Client) -> Result<()> {
        let _removing = self.ipc_holders.lock().await;
        let mut holders = BTreeSet::new();
        let mut used = BTreeSet::new();
        for (id, mut labels) in self.list_ipc_containers(client).await? {
            match labels.remove(HOLDER_LABEL) {
                Some(holder) => used.insert(holder),
                None => holders.insert(id),
            };
        }
        for holder in holders.difference(&used) {
            removal::remove(client, &ContainerId(holder.clone())).await?;
        }
        Ok(())
    }

    fn node_label(&self) -> String {
        self.options.identity.node_id.to_string()
    }

    /// Returns the id and the labels of each member and holder.
    async fn list_ipc_containers(
        &self,
        client: &Client,
    ) -> Result<Vec<(String, HashMap<String, String>)>> {
        let label = format!("{NODE_LABEL}={}", self.node_label());
        let options = ListContainersOptions {
            all: true,
            filters: Some(HashMap::from([("label".to_owned(), vec![label])])),
            ..ListContainersOptions::default()
        };
        let listed = client.list_containers(Some(options)).await;
        let listed = listed.map_err(failure::of_engine)?.into_iter();
        Ok(listed
            .filter_map(|summary| summary.id.zip(summary.labels))
            .collect())
    }

    async fn find_holder(&self, client: &Client, group: &DataOwner) -> Result<Option<String>> {
        let mut listed = self.list_ipc_containers(client).await?.into_iter();
        let holder = listed.find(|(_, labels)| labels.get(GROUP_LABEL) == Some(&group.0));
        Ok(holder.map(|(id, _)| id))
    }

    async fn create_holder(
        &self,
        client: &Client,
        group: &DataOwner,
        program: &[u8],
    ) -> Result<String> {
        if let Err(error) = client.inspect_image(IMAGE).await {
            if !failure::is_not_found(&error) {
                return Err(failure::of_engine(error));
            }
            import_image(client, program).await?;
        }
        let body = ContainerCreateBody {
            image: Some(IMAGE.to_owned()),
            entrypoint: Some(vec![format!("/{PROGRAM}")]),
            cmd: Some(vec!["idle".to_owned()]),
            user: Some("65534:65534".to_owned()),
            stop_signal: Some("SIGKILL".to_owned()),
            labels: Some(HashMap::from([
                (NODE_LABEL.to_owned(), self.node_label()),
                (GROUP_LABEL.to_owned(), group.0.clone()),
            ])),
            host_config: Some(HostConfig {
                ipc_mode: Some("shareable".to_owned()),
                network_mode: Some("none".to_owned()),
                readonly_rootfs: Some(true),
                cap_drop: Some(vec!["ALL".to_owned()]),
                log_config: Some(HostConfigLogConfig {
                    typ: Some("none".to_owned()),
                    config: None,
                }),
                ..HostConfig::default()
            }),
            ..ContainerCreateBody::default()
        };
        let options = CreateContainerOptions {
            name: Some(format!(
                "muster-ipc.{}.{}",
                muster_types::project::word(&group.0, 40),
                self.node_label()
            )),
            ..CreateContainerOptions::default()
        };
        let created = client.create_container(Some(options), body).await;
        Ok(created.map_err(failure::of_create)?.id)
    }
}

async fn import_image(client: &Client, program: &[u8]) -> Result<()> {
    let mut header = tar::Header::new_gnu();
    header.set_mode(0o755);
    header.set_size(program.len() as u64);
    let mut archive = tar::Builder::new(Vec::new());
    let archive = archive
        .append_data(&mut header, PROGRAM, program)
        .and_then(|()| archive.into_inner())
        .map_err(|error| {
            ExecutorError::Failed(format!("cannot make the image {IMAGE}: {error}"))
        })?;
    let options = CreateImageOptions {
        from_src: Some("-".to_owned()),
        repo: Some(IMAGE.to_owned()),
        ..CreateImageOptions::default()
    };
    let responses = client.create_image(
        Some(options),
        Some(bollard::body_full(archive.into())),
        None,
    );
    let imported = responses.try_collect::<Vec<_>>().await;
    imported.map(drop).map_err(failure::of_engine)
}
