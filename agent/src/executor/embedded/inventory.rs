//! The engine's containers, volumes and images as users of this host see them.

use std::collections::{BTreeMap, BTreeSet};

use async_trait::async_trait;
use futures_util::stream::BoxStream;
use muster_engine::{Definition, Mount, MountSource, Network, PortReservation, Protocol, State};
use muster_types::{endpoint, lock::RwLockExt, mount::VolumeOptions};

use super::{
    EmbeddedExecutor, Inner, commands::Terminal, container_state, define, of_disk, of_engine,
    volumes,
};
use crate::executor::{
    ContainerId, ExecutorError, Result,
    images::PruneResult,
    inventory::{
        ContainerDetails, ContainerEvent, HealthDetails, Input, InterfaceDetails, Inventory,
        MountDetails, MountKind, PortDetails, VolumeDetails,
    },
    labels,
    volumes::ForeignMount,
};

#[async_trait]
impl Inventory for EmbeddedExecutor {
    async fn containers(&self) -> Result<Vec<ContainerDetails>> {
        let listed = self.blocking(|inner| {
            let ids = inner.containers.ids().map_err(of_disk)?;
            let details = ids.iter().map(|id| inner.details(id));
            details.filter_map(Result::transpose).collect()
        });
        listed.await?
    }

    fn set_health(&self, container: &ContainerId, health: HealthDetails) {
        self.0.journal.set_health(&container.0, health);
    }

    fn events(&self) -> (Vec<ContainerEvent>, BoxStream<'static, ContainerEvent>) {
        self.0.journal.events()
    }

    async fn create_volume(&self, name: &str, options: VolumeOptions) -> Result<()> {
        let name = name.to_owned();
        let created = self.blocking(move |inner| {
            let _volumes = inner.volume_users.read_locked();
            inner.volumes.create(&name, &options).map(drop)
        });
        created.await?
    }

    async fn remove_volume(&self, name: &str) -> Result<u64> {
        let name = name.to_owned();
        let removed = self.blocking(move |inner| {
            let users = inner.volume_users.write_locked();
            if let Some(container) = inner.used_volumes()?.get(&name) {
                return Err(ExecutorError::Rejected(format!(
                    "volume is in use by container {container}; remove its service, or the \
                     container if it has exited"
                )));
            }
            let detached = inner.volumes.detach(&name)?;
            drop(users);
            volumes::delete(&detached).map_err(of_disk)
        });
        removed.await?
    }

    async fn remove_images(&self, ids: BTreeSet<String>, all: bool) -> Result<PruneResult> {
        let pruned = self.blocking(move |inner| {
            let used = inner.used_images()?;
            let pruned = inner
                .images
                .prune_if(|id, has_tag| (all || !has_tag) && ids.contains(id) && !used.contains(id))
                .map_err(of_disk)?;
            Ok(PruneResult {
                images: pruned.images,
                bytes: pruned.bytes,
            })
        });
        pruned.await?
    }

    async fn volumes(&self, with_sizes: bool) -> Result<Vec<VolumeDetails>> {
        let listed = self.blocking(move |inner| {
            let used = inner.used_volumes()?;
            let mut volumes = inner.volumes.list().map_err(of_disk)?;
            for volume in &mut volumes {
                volume.is_used = used.contains_key(&volume.name);
                volume.size_bytes = with_sizes.then(|| volumes::size(&volume.dir));
            }
            Ok(volumes)
        });
        listed.await?
    }

    async fn image(&self, image: &str) -> Result<(String, Vec<u8>)> {
        let image = image.to_owned();
        let read = self.blocking(move |inner| {
            let found = inner.images.find(&image).ok_or(ExecutorError::Gone)?;
            let config = inner.images.config(&found.id).map_err(of_disk)?;
            Ok((found.id, config))
        });
        read.await?
    }

    async fn signal(&self, container: &ContainerId, number: i32) -> Result<()> {
        let id = container.0.clone();
        let sent = self.blocking(move |inner| inner.containers.send(&id, number));
        sent.await?.map_err(of_engine)
    }

    async fn input(&self, container: &ContainerId) -> Result<Input> {
        let id = container.0.clone();
        let opened = self.blocking(move |inner| inner.containers.input(&id));
        let input = Terminal::open(opened.await?.map_err(of_engine)?).map_err(of_disk)?;
        Ok(Box::pin(input))
    }
}

impl Inner {
    /// Returns `None` if the container is not this node's, or is gone.
    fn details(&self, id: &str) -> Result<Option<ContainerDetails>> {
        let Some(found) = self.found(id)? else {
            return Ok(None);
        };
        let Some(definition) = self.containers.definition(id).map_err(of_disk)? else {
            return Ok(None);
        };
        let times = self.containers.times(id);
        let state = self.state(id)?;
        let (process, ports) = match &state {
            State::Running(started) => (started.process, started.ports.clone()),
            State::Created | State::Starting | State::Exited(_) => (0, Vec::new()),
        };
        let label = |name: &str| definition.labels.get(name).cloned().unwrap_or_default();

        let mounts = definition.mounts.iter();
        let mounts = mounts.map(|mount| self.mount(mount));
        Ok(Some(ContainerDetails {
            id: found.container,
            name: labels::name_in(&definition.labels),
            image: define::image_name(&definition),
            image_id: label(define::IMAGE),
            health: self.journal.health(id),
            state: container_state(state, define::address(&definition)),
            process,
            created_ms: times.created,
            started_ms: times.started,
            exited_ms: times.exited,
            mounts: mounts.collect(),
            interfaces: interfaces(&definition),
            ports: ports.iter().map(port).collect(),
            memory_bytes: definition.limits.memory_bytes,
            nano_cpus: definition.limits.nano_cpus,
            labels: definition.labels,
            args: definition.args,
            env: definition.env,
            workdir: definition.workdir,
            user: definition.user,
            hostname: definition.hostname,
            has_terminal: definition.terminal,
            takes_input: definition.stdin_open,
        }))
    }

    fn mount(&self, mount: &Mount) -> MountDetails {
        let (kind, name, source) = match &mount.source {
            MountSource::Bind { path, .. } => (MountKind::Bind, None, path.clone()),
            MountSource::Volume { dir, .. } => {
                let name = self.volumes.name_of(dir);
                (MountKind::Volume, name, dir.clone())
            }
            MountSource::Device { device, volume, .. } => {
                let name = volume
                    .as_ref()
                    .and_then(|volume| self.volumes.name_of(volume));
                (MountKind::Volume, name, device.into())
            }
            MountSource::Tmpfs { .. } => (MountKind::Tmpfs, None, Default::default()),
        };
        MountDetails {
            kind,
            name: name.unwrap_or_default(),
            source,
            target: mount.target.clone(),
            read_only: mount.read_only,
        }
    }

    /// Returns what the running containers of other nodes may write to.
    pub(super) fn foreign_mounts(&self) -> Result<Vec<ForeignMount>> {
        let mut found = Vec::new();
        for id in self.containers.ids().map_err(of_disk)? {
            let Some(definition) = self.containers.definition(&id).map_err(of_disk)? else {
                continue;
            };
            if labels::owner(&self.options.identity, |name| definition.labels.get(name)).is_some() {
                continue;
            }
            match self.state(&id) {
                Ok(State::Starting | State::Running(_)) => {}
                Ok(State::Created | State::Exited(_)) | Err(ExecutorError::Gone) => continue,
                Err(error) => return Err(error),
            }
            let written = definition.mounts.iter().filter(|mount| !mount.read_only);
            found.extend(written.map(|mount| {
                let MountDetails { name, source, .. } = self.mount(mount);
                ForeignMount {
                    container_id: ContainerId(id.to_string()),
                    container: labels::name_in(&definition.labels),
                    volume: Some(name).filter(|name| !name.is_empty()),
                    has_plugin: false,
                    source,
                }
            }));
        }
        Ok(found)
    }

    /// Returns the names of the volumes that containers use, each with one of these containers.
    fn used_volumes(&self) -> Result<BTreeMap<String, String>> {
        let mut used = BTreeMap::new();
        for id in self.containers.ids().map_err(of_disk)? {
            let definition = self.containers.definition(&id).map_err(of_disk)?;
            let mounts = definition.iter().flat_map(|definition| &definition.mounts);
            let names = mounts
                .map(|mount| self.mount(mount).name)
                .filter(|name| !name.is_empty());
            used.extend(names.map(|name| (name, id.clone())));
        }
        Ok(used)
    }
}

fn interfaces(definition: &Definition) -> Vec<InterfaceDetails> {
    let Network::Own(interfaces) = &definition.network else {
        return Vec::new();
    };
    // The networks of the cluster come first.
    let names = definition.labels.get(define::NETWORKS);
    let mut names = names.iter().flat_map(|names| names.split_whitespace());
    let details = interfaces.iter().map(|interface| {
        let named = names.next().and_then(|named| named.split_once('='));
        let (network, network_id) = named.unwrap_or((&interface.bridge, ""));
        InterfaceDetails {
            network: network.to_owned(),
            network_id: network_id.to_owned(),
            address: interface.address,
            prefix: interface.prefix,
            gateway: interface.gateway,
            ethernet: interface.ethernet,
        }
    });
    details.collect()
}

fn port(port: &PortReservation) -> PortDetails {
    PortDetails {
        host_ip: port.host_ip,
        published: port.published,
        target: port.target,
        protocol: match port.protocol {
            Protocol::Tcp => endpoint::Protocol::Tcp,
            Protocol::Udp => endpoint::Protocol::Udp,
        },
    }
}
