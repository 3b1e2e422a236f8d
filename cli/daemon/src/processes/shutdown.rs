//! `muster prepare-shutdown`, which muster-shutdown.service runs when the host shuts down. The daemon stops the
//! node's tasks. If it cannot, because it is stopped or locked, this process stops their containers.

use std::{path::Path, time::Duration};

use anyhow::{Context, ensure};
use http::Uri;
use hyper_util::rt::TokioIo;
use muster_agent::{ShutdownResult, executor::Identity};
use muster_proto::v1::{self, local_client::LocalClient};
use tokio::net::UnixStream;
use tonic::transport::Endpoint;

use crate::{
    engine::{self, HostSetup, Role},
    identity::record::Record,
    logging,
    settings::Settings,
    storage::data_dir,
};

/// The call lasts as long as the grace periods, so pings detect a daemon that hangs.
const PING_INTERVAL: Duration = Duration::from_secs(5);
const PING_MAX: Duration = Duration::from_secs(30);

/// Returns the number of tasks that were stopped. `settings` are those of the daemon.
pub fn run(settings: &Settings) -> anyhow::Result<u32> {
    logging::init(settings)?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .context("cannot start the runtime")?;
    let stopped = runtime.block_on(async {
        match through_daemon(&settings.socket).await {
            Ok(stopped) => Ok(stopped),
            Err(error) => {
                tracing::info!("continuing without the daemon: {error:#}");
                without_daemon(settings).await
            }
        }
    })?;
    ensure!(
        stopped.remaining == 0,
        "the containers of {} tasks may still run; check the engine with `muster info`, and see the daemon's log",
        stopped.remaining
    );
    Ok(stopped.tasks)
}

async fn through_daemon(socket: &Path) -> anyhow::Result<ShutdownResult> {
    let path = socket.to_owned();
    let connector = tower::service_fn(move |_: Uri| {
        let path = path.clone();
        async move { UnixStream::connect(path).await.map(TokioIo::new) }
    });
    let channel = Endpoint::from_static("http://muster")
        .http2_keep_alive_interval(PING_INTERVAL)
        .keep_alive_timeout(PING_MAX)
        .connect_with_connector(connector)
        .await
        .map_err(|error| {
            let cause = anyhow::Error::new(error).root_cause().to_string();
            anyhow::anyhow!("cannot connect to {}: {cause}", socket.display())
        })?;
    let response = LocalClient::new(channel)
        .prepare_shutdown(v1::PrepareShutdownRequest {})
        .await
        .map_err(|status| anyhow::anyhow!("{}: {}", status.code(), status.message()))?
        .into_inner();
    Ok(ShutdownResult {
        tasks: response.stopped_tasks,
        remaining: response.remaining_tasks,
    })
}

async fn without_daemon(settings: &Settings) -> anyhow::Result<ShutdownResult> {
    data_dir::check_exists(&settings.data_dir)?;
    let Some(record) = Record::read(&data_dir::member(&settings.data_dir))? else {
        return Ok(ShutdownResult::default());
    };
    let identity = Identity {
        cluster_id: record.cluster_id,
        node_id: record.node_id,
    };
    let kind = engine::recorded(settings.engine, record.engine).kind;
    let setup = HostSetup::of(settings);
    let executor = engine::open(kind, &setup, identity, Role::Guard)?;
    muster_agent::stop_containers(&setup.agent_dir, &*executor)
        .await
        .context("cannot list this node's containers")
}
