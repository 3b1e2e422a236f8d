//! The HostEngine service: containers, volumes and images of an engine that has no API of its own.

use std::{
    sync::Arc,
    time::{Duration, SystemTime},
};

use futures_util::{
    StreamExt,
    future::ready,
    stream::{self, BoxStream},
};
use muster_agent::executor::{
    ContainerId, ContainerState, Executor, ExecutorError, Exit, LogItem, LogOptions,
    inventory::{self, Inventory, MountKind},
};
use muster_proto::v1::{self, host_engine_server::HostEngine};
use muster_types::{endpoint::Protocol, mount::VolumeOptions};
use tokio::io::AsyncWriteExt;
use tonic::{Request, Response, Status, Streaming};

use crate::host::Host;

#[derive(Debug)]
pub(crate) struct Service {
    host: Arc<Host>,
}

type RpcResult<T> = Result<Response<T>, Status>;

impl Service {
    pub(crate) fn new(host: Arc<Host>) -> Self {
        Self { host }
    }

    async fn executor(&self) -> Result<Arc<dyn Executor>, Status> {
        let view = self.host.engine().await;
        let executor = view.and_then(|view| view.executor);
        executor.map_err(|error| Status::failed_precondition(format!("{error:#}")))
    }
}

fn inventory(executor: &dyn Executor) -> Result<&dyn Inventory, Status> {
    executor.inventory().ok_or_else(|| {
        Status::failed_precondition("Docker Engine shows its containers itself, at its own socket")
    })
}

fn rejected(error: &ExecutorError) -> Status {
    match error {
        ExecutorError::Unavailable(_) => Status::unavailable(error.to_string()),
        ExecutorError::Gone => Status::not_found(error.to_string()),
        ExecutorError::Rejected(_) | ExecutorError::Failed(_) => {
            Status::failed_precondition(error.to_string())
        }
    }
}

#[tonic::async_trait]
impl HostEngine for Service {
    type ExecStream = muster_agent::ExecStream;
    type EventsStream = BoxStream<'static, Result<v1::HostEvent, Status>>;
    type LogsStream = BoxStream<'static, Result<v1::LogLine, Status>>;

    async fn list(
        &self,
        request: Request<v1::ListHostContainersRequest>,
    ) -> RpcResult<v1::ListHostContainersResponse> {
        let executor = self.executor().await?;
        let containers = inventory(&*executor)?.containers().await;
        let containers = containers.map_err(|error| rejected(&error))?;
        let mut containers: Vec<_> = containers.into_iter().map(container).collect();
        if request.get_ref().with_sizes {
            for container in &mut containers {
                let size = executor
                    .written_bytes(&ContainerId(container.id.clone()))
                    .await;
                container.size_bytes = Some(size.map_err(|error| rejected(&error))?);
            }
        }
        Ok(Response::new(v1::ListHostContainersResponse { containers }))
    }

    async fn exec(
        &self,
        request: Request<Streaming<v1::ExecInput>>,
    ) -> RpcResult<Self::ExecStream> {
        let executor = self.executor().await?;
        inventory(&*executor)?;
        let never = std::future::pending();
        let responses = muster_agent::run_command(&executor, request.into_inner(), never);
        Ok(Response::new(responses.await?))
    }

    async fn stats(&self, request: Request<v1::HostContainerRequest>) -> RpcResult<v1::TaskUsage> {
        let container = ContainerId(request.into_inner().id);
        let executor = self.executor().await?;
        inventory(&*executor)?;
        let usage = muster_agent::usage(&*executor, &container).await?;
        Ok(Response::new(usage))
    }

    async fn logs(&self, request: Request<v1::HostLogsRequest>) -> RpcResult<Self::LogsStream> {
        let v1::HostLogsRequest {
            id,
            follow,
            tail,
            since,
        } = request.into_inner();
        let executor = self.executor().await?;
        inventory(&*executor)?;
        let options = LogOptions {
            follow,
            tail,
            since,
        };
        let mut lines = executor.logs(&ContainerId(id), options);
        // The log is open from here on, so the caller misses nothing.
        let first = lines.next().await;
        if let Some(Err(error)) = &first {
            return Err(rejected(error));
        }
        let lines = stream::iter(first).chain(lines).filter_map(|item| {
            ready(match item {
                Ok(LogItem::Line(line)) => Some(Ok(v1::LogLine {
                    stderr: line.stderr,
                    text: line.text,
                    timestamp: line.timestamp,
                    ..v1::LogLine::default()
                })),
                Ok(LogItem::CaughtUp) => None,
                Err(error) => Some(Err(rejected(&error))),
            })
        });
        Ok(Response::new(lines.boxed()))
    }

    async fn wait(
        &self,
        request: Request<v1::HostContainerRequest>,
    ) -> RpcResult<v1::HostContainerExit> {
        let container = ContainerId(request.into_inner().id);
        let executor = self.executor().await?;
        inventory(&*executor)?;
        let exited = executor.wait(&container).await;
        Ok(Response::new(exit(
            exited.map_err(|error| rejected(&error))?,
        )))
    }

    async fn signal(
        &self,
        request: Request<v1::HostSignalRequest>,
    ) -> RpcResult<v1::HostSignalResponse> {
        let v1::HostSignalRequest { id, number } = request.into_inner();
        let executor = self.executor().await?;
        let sent = inventory(&*executor)?
            .signal(&ContainerId(id), number)
            .await;
        sent.map_err(|error| rejected(&error))?;
        Ok(Response::new(v1::HostSignalResponse {}))
    }

    async fn write(
        &self,
        request: Request<Streaming<v1::HostInput>>,
    ) -> RpcResult<v1::HostInputResponse> {
        let mut messages = request.into_inner();
        let Some(first) = messages.message().await? else {
            return Err(Status::invalid_argument(
                "the first message must name the container",
            ));
        };
        let executor = self.executor().await?;
        let input = inventory(&*executor)?.input(&ContainerId(first.id)).await;
        let mut input = input.map_err(|error| rejected(&error))?;
        let mut bytes = first.bytes;
        loop {
            let written = input.write_all(&bytes).await;
            written.map_err(|error| {
                Status::failed_precondition(format!("the container takes no input: {error}"))
            })?;
            match messages.message().await? {
                Some(next) => bytes = next.bytes,
                None => return Ok(Response::new(v1::HostInputResponse {})),
            }
        }
    }

    async fn remove(
        &self,
        request: Request<v1::HostContainerRequest>,
    ) -> RpcResult<v1::HostRemoveResponse> {
        let container = ContainerId(request.into_inner().id);
        let executor = self.executor().await?;
        inventory(&*executor)?;
        let removed = async {
            // This also makes sure that the container is one of this node.
            executor.inspect(&container).await?;
            executor.stop(&container, Duration::ZERO).await?;
            executor.remove(&container).await
        };
        removed.await.map_err(|error| rejected(&error))?;
        Ok(Response::new(v1::HostRemoveResponse::default()))
    }

    async fn events(
        &self,
        request: Request<v1::HostEventsRequest>,
    ) -> RpcResult<Self::EventsStream> {
        let v1::HostEventsRequest { since, until } = request.into_inner();
        let (mut past, later) = inventory(&*self.executor().await?)?.events();
        let [since, until] =
            [since, until].map(|time| time.map_or(Duration::MAX, Duration::from_nanos));
        past.retain(|event| (since..=until).contains(&event.at));
        let left = until.saturating_sub(SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default());
        let events = stream::iter(past).chain(later.take_until(tokio::time::sleep(left)));
        let events = events.map(|event| {
            Ok(v1::HostEvent {
                action: event.action,
                id: event.container.0,
                at: u64::try_from(event.at.as_nanos()).unwrap_or(u64::MAX),
                attributes: event.attributes,
            })
        });
        Ok(Response::new(events.boxed()))
    }

    async fn create_volume(
        &self,
        request: Request<v1::CreateVolumeRequest>,
    ) -> RpcResult<v1::CreateVolumeResponse> {
        let v1::CreateVolumeRequest {
            name,
            driver,
            options,
            labels,
        } = request.into_inner();
        let options = VolumeOptions {
            driver,
            driver_options: options,
            labels,
            no_copy: false,
            part: None,
        };
        let created = inventory(&*self.executor().await?)?
            .create_volume(&name, options)
            .await;
        created.map_err(|error| match error {
            ExecutorError::Rejected(why) => Status::invalid_argument(why),
            error => rejected(&error),
        })?;
        Ok(Response::new(v1::CreateVolumeResponse {}))
    }

    async fn remove_volume(
        &self,
        request: Request<v1::RemoveVolumeRequest>,
    ) -> RpcResult<v1::HostRemoveResponse> {
        let removed = inventory(&*self.executor().await?)?
            .remove_volume(&request.into_inner().name)
            .await;
        Ok(Response::new(v1::HostRemoveResponse {
            bytes: removed.map_err(|error| rejected(&error))?,
        }))
    }

    async fn remove_images(
        &self,
        request: Request<v1::RemoveImagesRequest>,
    ) -> RpcResult<v1::PruneImagesResponse> {
        let v1::RemoveImagesRequest { ids, all } = request.into_inner();
        let pruned = inventory(&*self.executor().await?)?
            .remove_images(ids.into_iter().collect(), all)
            .await;
        let pruned = pruned.map_err(|error| rejected(&error))?;
        Ok(Response::new(v1::PruneImagesResponse {
            images: pruned.images,
            bytes: pruned.bytes,
        }))
    }

    async fn list_volumes(
        &self,
        request: Request<v1::ListVolumesRequest>,
    ) -> RpcResult<v1::ListVolumesResponse> {
        let executor = self.executor().await?;
        let volumes = inventory(&*executor)?
            .volumes(request.into_inner().sizes)
            .await;
        let volumes = volumes.map_err(|error| rejected(&error))?;
        let volumes = volumes.into_iter().map(|volume| v1::HostVolume {
            name: volume.name,
            folder: volume.dir.display().to_string(),
            created_at: volume.created_ms,
            labels: volume.labels,
            options: volume.options,
            used: volume.is_used,
            size_bytes: volume.size_bytes,
        });
        Ok(Response::new(v1::ListVolumesResponse {
            volumes: volumes.collect(),
        }))
    }

    async fn inspect_image(
        &self,
        request: Request<v1::InspectImageRequest>,
    ) -> RpcResult<v1::InspectImageResponse> {
        let v1::InspectImageRequest { image } = request.into_inner();
        let executor = self.executor().await?;
        let inventory = inventory(&*executor)?;
        let missing = || Status::not_found(format!("No such image: {image}"));
        let images = executor.images().ok_or_else(missing)?;
        let name = crate::api::images::resolve(images, &image).await?;
        let found = inventory.image(&name).await;
        let (id, config) = found.map_err(|error| match error {
            ExecutorError::Gone => missing(),
            error => rejected(&error),
        })?;
        let present = images.images().await.map_err(|error| rejected(&error))?;
        let image = present.into_iter().find(|present| present.id == id);
        Ok(Response::new(v1::InspectImageResponse {
            image: Some(crate::api::images::shown(image.ok_or_else(missing)?)),
            config,
        }))
    }
}

fn exit(exit: Exit) -> v1::HostContainerExit {
    v1::HostContainerExit {
        code: exit.code,
        oom_killed: exit.oom_killed,
        error: exit.error.unwrap_or_default(),
    }
}

fn container(container: inventory::ContainerDetails) -> v1::HostContainer {
    let (process, exit) = match container.state {
        ContainerState::Created => (None, None),
        ContainerState::Running { .. } => (Some(container.process), None),
        ContainerState::Exited(exited) => (None, Some(exit(exited))),
    };
    v1::HostContainer {
        size_bytes: None,
        id: container.id.0,
        name: container.name,
        labels: container.labels,
        image: container.image,
        image_id: container.image_id,
        args: container.args,
        env: container.env,
        workdir: container.workdir,
        user: container.user,
        hostname: container.hostname,
        terminal: container.has_terminal,
        input: container.takes_input,
        created_at: container.created_ms,
        started_at: container.started_ms,
        ended_at: container.exited_ms,
        process,
        exit,
        memory_bytes: container.memory_bytes,
        nano_cpus: container.nano_cpus,
        mounts: container.mounts.into_iter().map(mount).collect(),
        interfaces: container.interfaces.iter().map(interface).collect(),
        ports: container.ports.iter().map(port).collect(),
        health: container.health.map(|health| v1::HostHealth {
            check: Some((&health.check).into()),
            status: health.status.name().to_owned(),
            failures: health.failures,
            output: health.output,
            probed_at: health.probed_ms,
        }),
    }
}

fn mount(mount: inventory::MountDetails) -> v1::HostMount {
    let kind = match mount.kind {
        MountKind::Bind => "bind",
        MountKind::Volume => "volume",
        MountKind::Tmpfs => "tmpfs",
    };
    v1::HostMount {
        kind: kind.to_owned(),
        name: mount.name,
        source: mount.source.display().to_string(),
        target: mount.target,
        read_only: mount.read_only,
    }
}

fn interface(interface: &inventory::InterfaceDetails) -> v1::HostInterface {
    let gateway = interface.gateway.map(|gateway| gateway.to_string());
    let ethernet = interface.ethernet.map(|byte| format!("{byte:02x}"));
    v1::HostInterface {
        network: interface.network.clone(),
        network_id: interface.network_id.clone(),
        address: interface.address.to_string(),
        prefix: interface.prefix.into(),
        gateway: gateway.unwrap_or_default(),
        ethernet: ethernet.join(":"),
    }
}

fn port(port: &inventory::PortDetails) -> v1::HostPort {
    let protocol = match port.protocol {
        Protocol::Tcp => "tcp",
        Protocol::Udp => "udp",
    };
    v1::HostPort {
        host_ip: port.host_ip.map(|ip| ip.to_string()).unwrap_or_default(),
        published: port.published.into(),
        target: port.target.into(),
        protocol: protocol.to_owned(),
    }
}
