//! A daemon's control API, for the set-up of tests. A wait uses one connection, and starts no process.

use muster_cli::connect;
use muster_lab::wait;
use muster_proto::v1;

use crate::{daemon::Daemon, engine::block_on};

async fn connect_to(daemon: &Daemon) -> anyhow::Result<connect::Daemon> {
    let host = daemon.host().parse().expect("the path of a socket");
    Ok(connect::Daemon::connect(&host).await?)
}

/// Polls the cluster's nodes until `check` returns a value.
pub(crate) fn until_nodes<T>(
    daemon: &Daemon,
    what: &str,
    check: impl Fn(&[v1::Node]) -> Option<T>,
) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .expect("a runtime");
    let connection = wait::until("the daemon to respond", || {
        runtime.block_on(connect_to(daemon))
    });
    wait::until(what, || {
        let listed = runtime.block_on(async {
            connection
                .control()
                .list_nodes(v1::ListNodesRequest {})
                .await
        });
        let nodes = listed
            .map_err(|status| vec![status.to_string()])?
            .into_inner()
            .nodes;
        let describe = |node: &v1::Node| {
            format!(
                "{} {:?} seen={:?} leader={} {:?}",
                node.address,
                node.state(),
                node.last_seen,
                node.leader,
                node.manager
            )
        };
        check(&nodes).ok_or_else(|| nodes.iter().map(describe).collect::<Vec<_>>())
    })
}

/// Changes the settings through any manager.
pub fn change_settings(daemon: &Daemon, change: impl FnOnce(&mut v1::ClusterSpec)) {
    block_on(async {
        let mut control = connect_to(daemon)
            .await
            .expect("the daemon responds")
            .control();
        let cluster = control
            .get_cluster(v1::GetClusterRequest {})
            .await
            .expect("a cluster")
            .into_inner();
        let mut spec = cluster.spec.expect("a cluster has settings");
        change(&mut spec);
        let request = v1::UpdateClusterRequest {
            version: cluster.version,
            spec: Some(spec),
        };
        control
            .update_cluster(request)
            .await
            .expect("the settings are taken");
    });
}
