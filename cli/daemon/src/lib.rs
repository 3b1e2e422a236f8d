//! `muster daemon` runs on every host. It opens the data directory, serves the local socket, and, once
//! the host is in a cluster, runs an agent and (depending on its role) a manager.
//!
//! This module is wiring: it defines which parts exist, in which order they start and stop, and
//! where their files are. The behavior of each part is in its own module.

mod api;
mod clock;
pub mod doctor;
mod engine;
mod host;
mod identity;
mod logging;
mod member;
pub mod processes;
pub mod settings;
mod storage;
mod transitions;
mod transport;

use muster_proto::v1::{
    cluster_images_server::ClusterImagesServer, image_data_server::ImageDataServer,
    jobs_server::JobsServer, routes_server::RoutesServer, stacks_server::StacksServer,
    volume_data_server::VolumeDataServer, volumes_server::VolumesServer,
};
use std::sync::Arc;

use anyhow::Context;
use futures_util::TryStreamExt;
use muster_manager::api::authorization::AuthorizationLayer;
use muster_proto::v1::{
    access_server::AccessServer, audit_server::AuditServer, containers_server::ContainersServer,
    doctor_server::DoctorServer, events_server::EventsServer, host_engine_server::HostEngineServer,
    images_server::ImagesServer, local_server::LocalServer, overview_server::OverviewServer,
};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use tonic::transport::Server;

use api::{docker_api, host_engine, images, local, local_user};
use host::{Host, renewal};
pub use settings::Settings;
use transport::{api_sockets, proxy, socket};

/// Runs until SIGTERM, SIGINT or the failure of an essential part. Containers keep running in each
/// case.
pub fn run(settings: Settings) -> anyhow::Result<()> {
    logging::init(&settings)?;
    raise_open_files();
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
        .context("cannot start the runtime")?;
    let outcome = runtime.block_on(serve(settings));
    // Blocking work that is still in progress (a flush, a name lookup) must not delay the exit.
    runtime.shutdown_timeout(std::time::Duration::from_secs(2));
    outcome
}

/// Raises the soft limit on open files to the hard limit. Each connection through the ingress takes
/// two descriptors, and the usual soft limit of 1,024 is meant for processes that use `select`.
fn raise_open_files() {
    let raised = getrlimit(Resource::RLIMIT_NOFILE)
        .and_then(|(_, hard)| setrlimit(Resource::RLIMIT_NOFILE, hard, hard).map(|()| hard));
    match raised {
        Ok(limit) => tracing::debug!(limit, "open files"),
        Err(error) => tracing::warn!("cannot raise the limit on open files: {error}"),
    }
}

async fn serve(settings: Settings) -> anyhow::Result<()> {
    let shutdown = CancellationToken::new();
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;

    let group = socket::group(settings.socket_group.as_deref())?;
    let listener = socket::open(&settings, &settings.socket, group)?;
    let api_sockets = api_sockets::bind(&settings, group)?;
    let listeners = api_sockets.iter().map(|(listener, _)| listener);
    let sockets = socket::share(listeners.chain([&listener]))?;
    let host = tokio::select! {
        opened = Host::open(settings, sockets) => Arc::new(opened?),
        // An engine or a disk that does not respond must not prevent the daemon from stopping. The
        // next start finds what was begun.
        _ = terminate.recv() => return Ok(()),
        _ = interrupt.recv() => return Ok(()),
    };
    let changes = TaskTracker::new();
    let commands = local::Service::new(Arc::clone(&host), changes.clone(), shutdown.clone());
    let incoming = listener.incoming()?.map_ok(local_user::LocalConnection);
    let local = tokio::spawn(
        Server::builder()
            .layer(AuthorizationLayer::at_socket())
            .layer(tower::util::MapRequestLayer::new(local_user::name_caller))
            .add_service(LocalServer::new(commands))
            .add_service(DoctorServer::new(doctor::Service(Arc::clone(&host))))
            .add_service(ImagesServer::new(images::Service::new(Arc::clone(&host))))
            .add_service(HostEngineServer::new(host_engine::Service::new(
                Arc::clone(&host),
            )))
            .add_service(host.proxy())
            .add_service(proxy::ServiceProxy::<JobsServer<()>>::new(host.proxy()))
            .add_service(proxy::ServiceProxy::<ClusterImagesServer<()>>::new(
                host.proxy(),
            ))
            .add_service(proxy::ServiceProxy::<ImageDataServer<()>>::new(
                host.proxy(),
            ))
            .add_service(proxy::ServiceProxy::<AccessServer<()>>::new(host.proxy()))
            .add_service(proxy::ServiceProxy::<AuditServer<()>>::new(host.proxy()))
            .add_service(proxy::ServiceProxy::<OverviewServer<()>>::new(host.proxy()))
            .add_service(proxy::ServiceProxy::<StacksServer<()>>::new(host.proxy()))
            .add_service(proxy::ServiceProxy::<RoutesServer<()>>::new(host.proxy()))
            .add_service(proxy::ServiceProxy::<VolumesServer<()>>::new(host.proxy()))
            .add_service(proxy::ServiceProxy::<VolumeDataServer<()>>::new(
                host.proxy(),
            ))
            .add_service(proxy::ServiceProxy::<ContainersServer<()>>::new(
                host.proxy(),
            ))
            .add_service(proxy::ServiceProxy::<EventsServer<()>>::new(host.proxy()))
            .serve_with_incoming_shutdown(incoming, shutdown.clone().cancelled_owned()),
    );
    let docker_api = docker_api::start(&host, api_sockets, &shutdown)?;
    let renewing = CancellationToken::new();
    let renewed = tokio::spawn(renewal::run(Arc::clone(&host), renewing.clone()));
    let locking = tokio::spawn(host::locking::follow(Arc::clone(&host), renewing.clone()));
    let moving = tokio::spawn(host::address::follow(Arc::clone(&host), renewing.clone()));
    let cloning = tokio::spawn(host::clone::follow(Arc::clone(&host), renewing.clone()));
    tracing::info!(socket = %listener.path().display(), "ready");
    // Only this task waits for an engine that does not respond.
    let described = Arc::clone(&host);
    let engine = tokio::spawn(async move {
        if let Ok((_, _, engine)) = described.describe().await {
            engine::report(&engine);
        }
    });

    let outcome = tokio::select! {
        _ = terminate.recv() => Ok(()),
        _ = interrupt.recv() => Ok(()),
        failure = host.failed() => Err(failure),
    };
    tracing::info!("stopping; containers keep running");
    engine.abort();
    // The renewal may wait for a response that never comes, while it holds the membership lock that a
    // clean stop needs.
    renewing.cancel();
    let stopped = host.stop().await;
    // Cancel before the membership lock is released so that no waiting command can take it.
    shutdown.cancel();
    drop(stopped);
    changes.close();
    changes.wait().await;
    renewed
        .await
        .context("the task that renews the node's certificate stopped unexpectedly")?;
    locking
        .await
        .context("the task that locks this manager's keys stopped unexpectedly")?;
    moving
        .await
        .context("the task that follows the host's address stopped unexpectedly")?;
    cloning
        .await
        .context("the task that watches for a cloned identity stopped unexpectedly")?;
    // A client that watches a service would delay the graceful stop forever.
    let closed = async { tokio::join!(local, docker_api.wait()) };
    if tokio::time::timeout(socket::CLOSE_GRACE, closed)
        .await
        .is_err()
    {
        tracing::debug!("closed the local socket on clients that were still connected");
    }
    outcome
}
