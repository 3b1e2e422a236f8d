//! Simulated containers as users of this host see them.

use std::{
    collections::BTreeSet,
    time::{SystemTime, UNIX_EPOCH},
};

use async_trait::async_trait;
use futures_util::stream::{self, BoxStream, StreamExt};
use muster_types::{mount::VolumeOptions, network::ethernet_address};
use tokio::time::Instant;

use super::{Sim, container::Container};
use crate::executor::{
    ContainerId, ContainerState, ExecutorError, Result, environment,
    images::PruneResult,
    inventory::{
        ContainerDetails, ContainerEvent, HealthDetails, Input, InterfaceDetails, Inventory,
        PortDetails, VolumeDetails,
    },
    labels,
};

#[async_trait]
impl Inventory for Sim {
    async fn containers(&self) -> Result<Vec<ContainerDetails>> {
        self.inner.up()?;
        let containers = self.inner.containers();
        let details = containers.iter();
        Ok(details
            .map(|(id, container)| self.details(id, container))
            .collect())
    }

    fn set_health(&self, _container: &ContainerId, _health: HealthDetails) {}

    fn events(&self) -> (Vec<ContainerEvent>, BoxStream<'static, ContainerEvent>) {
        (Vec::new(), stream::pending().boxed())
    }

    async fn volumes(&self, _with_sizes: bool) -> Result<Vec<VolumeDetails>> {
        Ok(Vec::new())
    }

    async fn create_volume(&self, _name: &str, _options: VolumeOptions) -> Result<()> {
        Err(ExecutorError::Rejected(
            "simulated containers have no volumes".to_owned(),
        ))
    }

    async fn remove_volume(&self, _name: &str) -> Result<u64> {
        Err(ExecutorError::Gone)
    }

    async fn remove_images(&self, _ids: BTreeSet<String>, _all: bool) -> Result<PruneResult> {
        Ok(PruneResult {
            images: Vec::new(),
            bytes: 0,
        })
    }

    async fn image(&self, _image: &str) -> Result<(String, Vec<u8>)> {
        Err(ExecutorError::Gone)
    }

    async fn signal(&self, _container: &ContainerId, _number: i32) -> Result<()> {
        Err(ExecutorError::Rejected(
            "a simulated container takes no signals".to_owned(),
        ))
    }

    async fn input(&self, _container: &ContainerId) -> Result<Input> {
        Err(ExecutorError::Rejected(
            "a simulated container has no standard input".to_owned(),
        ))
    }
}

impl Sim {
    fn details(&self, id: &ContainerId, container: &Container) -> ContainerDetails {
        let now = Instant::now();
        let assignment = &container.assignment;
        let spec = &assignment.template.spec.container;
        let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH);
        let since_epoch = since_epoch.unwrap_or_default();
        let millis = |at: Instant| {
            let time = since_epoch.saturating_sub(now.saturating_duration_since(at));
            u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
        };
        let state = container.state(now);
        let exited = matches!(state, ContainerState::Exited(_));
        let interfaces = assignment.networks.iter().map(|network| InterfaceDetails {
            network: network.name.clone(),
            network_id: network.id.to_string(),
            address: network.address,
            prefix: network.subnet.prefix(),
            gateway: Some(network.gateway),
            ethernet: ethernet_address(network.address),
        });
        let ports = assignment.template.host_ports.iter();
        let ports = ports.map(|port| PortDetails {
            host_ip: port.host_ip,
            published: port.published,
            target: port.target,
            protocol: port.protocol,
        });
        ContainerDetails {
            id: id.clone(),
            name: labels::name(assignment),
            labels: labels::of_task(&self.inner.identity, assignment),
            image: spec.image.clone(),
            image_id: String::new(),
            args: [&spec.entrypoint[..], &spec.args].concat(),
            env: environment(assignment),
            workdir: spec.workdir.clone().unwrap_or_default(),
            user: spec.user.clone().unwrap_or_default(),
            hostname: spec.hostname.clone().unwrap_or_default(),
            has_terminal: spec.options.tty,
            takes_input: false,
            created_ms: millis(container.created),
            started_ms: container.started_at().map(millis),
            exited_ms: container.exits_at().filter(|_| exited).map(millis),
            state,
            process: 0,
            memory_bytes: assignment.limits.memory_bytes,
            nano_cpus: assignment.limits.nano_cpus,
            mounts: Vec::new(),
            interfaces: interfaces.collect(),
            ports: ports.collect(),
            health: None,
        }
    }
}
