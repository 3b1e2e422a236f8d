//! The engine of this host: why it was chosen, and warnings if it runs no containers or not all of them
//! when a host becomes a node.

use muster_proto::v1;

use crate::{connect::Daemon, context::Context};

pub(crate) async fn warn(daemon: &Daemon, context: &mut Context<'_>) {
    // The command has already succeeded, so a missing response is no failure. `muster info` shows the
    // same warnings.
    let Ok(host) = daemon.local().info(v1::InfoRequest::default()).await else {
        return;
    };
    let host = host.into_inner();
    let away = host
        .engine_unavailable
        .map(|why| format!("this node runs no tasks yet: {why}"));
    context.out.warn(
        &away
            .into_iter()
            .chain(host.engine_problems)
            .collect::<Vec<_>>(),
    );
}

/// Returns why this host uses its engine. `None` if the host is in no cluster, or if its daemon has
/// only one engine.
pub(crate) fn reason(host: &v1::InfoResponse) -> Option<&'static str> {
    match host.engine_reason() {
        v1::EngineReason::Unspecified => None,
        v1::EngineReason::Requested => Some("by --engine"),
        v1::EngineReason::DockerAnswered => Some("Docker Engine responded when the node joined"),
        v1::EngineReason::NoDocker => Some("no Docker Engine responded when the node joined"),
        v1::EngineReason::NoOther => {
            Some("this host cannot run containers itself, so it waits for Docker Engine")
        }
        v1::EngineReason::EarlierVersion => {
            Some("the node joined with a version that had Docker Engine only")
        }
    }
}
