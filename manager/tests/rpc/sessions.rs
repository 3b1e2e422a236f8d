//! Messages between agents and the dispatcher.

use expect_test::expect;
use muster_ca::PeerIdentity;
use muster_proto::v1::{
    self,
    agent_message::{Hello, Message as Said, Reports},
    manager_message::Message as Received,
};
use muster_types::{
    id::{ClusterId, NodeId},
    mount::{Mount, MountSource},
    node::Role,
    time::Timestamp,
};
use tonic::Code;

use crate::{
    agent::{Agent, description, hello, report},
    bench::{Bench, CLUSTER, NODE, is_running, replicated, soon},
};

#[tokio::test]
async fn a_welcome_carries_the_clusters_settings() {
    let bench = Bench::start().await;
    let agent = Agent::connect(&bench).await;
    assert_eq!(
        (agent.welcome.heartbeat_ms, agent.welcome.lease_ms),
        (1_000, 60_000)
    );
    assert_eq!(agent.orders.managers, ["127.0.0.1:7377"]);
    assert_eq!(agent.orders.role(), v1::Role::Manager);
    bench.stop().await;
}

#[tokio::test]
async fn a_rejected_session_names_the_reason() {
    let bench = Bench::start().await;
    let hellos = [
        Hello {
            protocol: 99,
            ..hello()
        },
        Hello {
            cluster_id: ClusterId::from_bits(77).to_string(),
            ..hello()
        },
        Hello {
            node_id: NodeId::from_bits(78).to_string(),
            ..hello()
        },
        Hello {
            node_id: "x".repeat(100_000),
            ..hello()
        },
        Hello {
            incarnation: 7,
            ..hello()
        },
    ];
    let mut rejections = Vec::new();
    for hello in hellos {
        let Err(rejected) = Agent::try_connect(&bench, hello).await else {
            panic!("rejected")
        };
        rejections.push(format!("{:?}: {}", rejected.code(), rejected.message()));
    }
    bench.stop().await;
    let stranger = PeerIdentity {
        cluster_id: CLUSTER,
        node_id: NodeId::from_bits(79),
        role: Role::Worker,
        raft_id: None,
        root: None,
        key: None,
        expires_at: Timestamp::MAX,
    };
    let bench = Bench::start_as(stranger).await;
    let hello = Hello {
        node_id: stranger.node_id.to_string(),
        ..hello()
    };
    let Err(rejected) = Agent::try_connect(&bench, hello).await else {
        panic!("rejected")
    };
    rejections.push(format!("{:?}: {}", rejected.code(), rejected.message()));
    expect![[r#"
        FailedPrecondition: the agent speaks session protocol 99, this manager 1; run the same version of muster on both
        PermissionDenied: the node belongs to another cluster; run `muster leave` there before it joins this one
        PermissionDenied: the agent says that it is node "0000000000000000000000026", and its certificate is that of node 0000000000000000000000002; give each node its own data directory
        PermissionDenied: the agent says that it is node "xxxxxxxxxxxxxxxxxxxxxxxxx", and its certificate is that of node 0000000000000000000000002; give each node its own data directory
        FailedPrecondition: this manager was left behind when the cluster was recovered (its incarnation is 1, the node has seen 7); run `muster leave --force` on the manager and join it again
        PermissionDenied: node 0000000000000000000000027 is not a member of this cluster, or was removed from it; run `muster leave --force` there and join it again"#]].assert_eq(&rejections.join("\n"));
    bench.stop().await;
}

#[tokio::test]
async fn a_node_receives_expanded_placeholders() {
    let mut bench = Bench::start().await;
    let mut agent = Agent::connect(&bench).await;
    let mut spec = replicated("web", "app:1", 1);
    spec.labels.insert("tier".to_owned(), "front".to_owned());
    let container = &mut spec.task.container;
    container.env = vec![
        "AT={{.Node.Hostname}}/{{.Node.Platform.Architecture}}".to_owned(),
        r#"TIER={{index .Service.Labels "tier"}}"#.to_owned(),
    ];
    container.hostname = Some("{{.Service.Name}}-{{.Task.Slot}}".to_owned());
    let source = MountSource::volume("data-{{.Task.Slot}}");
    container.mounts = vec![Mount {
        source,
        target: "/data".to_owned(),
        read_only: false,
    }];
    bench.create(&spec).await.expect("created");
    agent
        .receive_until("a task", |agent| agent.assigned.len() == 1)
        .await;

    let sent = agent
        .assigned
        .values()
        .next()
        .and_then(|task| task.spec.clone()?.container)
        .expect("assigned");
    assert_eq!(sent.env, ["AT=first/x86_64", "TIER=front"]);
    assert_eq!(sent.hostname.as_deref(), Some("web-1"));
    let filled = Mount {
        source: MountSource::volume("data-1"),
        ..spec.task.container.mounts[0].clone()
    };
    assert_eq!(sent.mounts, [(&filled).into()]);
    let kept = bench
        .tasks("web")
        .await
        .remove(0)
        .spec
        .and_then(|spec| spec.container)
        .expect("a task has one");
    assert_eq!(
        kept.env, spec.task.container.env,
        "the cluster keeps what was requested"
    );

    let mut misspelt = replicated("db", "app:1", 1);
    misspelt.task.container.env = vec!["SLOT={{.Task.Number}}".to_owned()];
    let rejected = bench
        .create(&misspelt)
        .await
        .expect_err("there is none such");
    assert_eq!(
        rejected.code(),
        Code::InvalidArgument,
        "{}",
        rejected.message()
    );
    bench.stop().await;
}

#[tokio::test]
async fn a_newer_session_takes_the_place_of_the_older() {
    let mut bench = Bench::start().await;
    let mut older = Agent::connect(&bench).await;
    bench
        .create(&replicated("web", "app:1", 1))
        .await
        .expect("created");
    older
        .receive_until("a task", |agent| agent.assigned.len() == 1)
        .await;
    let newer = Agent::connect(&bench).await;
    assert_eq!(newer.assigned, older.assigned, "the whole set again");
    let closed = soon("the end", async {
        loop {
            if let Err(closed) = older.receive().await {
                return closed;
            }
        }
    });
    assert_eq!(closed.await.code(), Code::Aborted);
    newer.heartbeat(1, None).await;
    let mut newer = newer;
    newer
        .receive_until("a response", |agent| agent.heartbeats_acked == 1)
        .await;
    bench.stop().await;
}

/// If a lease were shortened without the agent's knowledge, it would expire before the agent expects,
/// and the guarantee of at most one task would be lost with it.
#[tokio::test]
async fn a_session_closes_with_the_lease_that_it_began_with() {
    let mut bench = Bench::start().await;
    let mut agent = Agent::connect(&bench).await;
    let cluster = soon("get", bench.control.get_cluster(v1::GetClusterRequest {}))
        .await
        .expect("read")
        .into_inner();
    let mut spec = cluster.spec.expect("it has settings");
    spec.heartbeat_ms = 500;
    spec.lease_ms = 1_500;
    let request = v1::UpdateClusterRequest {
        version: cluster.version,
        spec: Some(spec),
    };
    soon("update", bench.control.update_cluster(request))
        .await
        .expect("updated");
    let closed = soon("the end", async {
        loop {
            if let Err(closed) = agent.receive().await {
                return closed;
            }
        }
    });
    assert_eq!(closed.await.code(), Code::Aborted);
    let next = Agent::connect(&bench).await;
    assert_eq!(
        (next.welcome.heartbeat_ms, next.welcome.lease_ms),
        (150, 1_500)
    );
    bench.stop().await;
}

#[tokio::test]
async fn a_report_under_a_superseded_fence_is_settled_and_changes_nothing() {
    let mut bench = Bench::start().await;
    let mut agent = Agent::connect(&bench).await;
    bench
        .create(&replicated("web", "app:1", 1))
        .await
        .expect("created");
    agent
        .receive_until("a task", |agent| agent.assigned.len() == 1)
        .await;
    let task = agent.assigned.values().next().expect("assigned").clone();

    let stale = v1::Assignment {
        fence: task.fence - 1,
        ..task.clone()
    };
    agent
        .report(vec![report(&stale, v1::TaskState::Running)])
        .await;
    assert!(!bench.tasks("web").await.iter().any(is_running));
    agent
        .report(vec![report(&task, v1::TaskState::Running)])
        .await;
    assert!(bench.tasks("web").await.iter().all(is_running));
    bench.stop().await;
}

#[tokio::test]
async fn a_new_session_names_the_running_tasks_and_its_repeated_reports_count_only_if_they_differ()
{
    let mut bench = Bench::start().await;
    let mut agent = Agent::connect(&bench).await;
    bench
        .create(&replicated("web", "app:1", 1))
        .await
        .expect("created");
    agent
        .receive_until("a task", |agent| agent.assigned.len() == 1)
        .await;
    let task = agent.assigned.values().next().expect("assigned").clone();
    let running = report(&task, v1::TaskState::Running);
    agent.report(vec![running.clone()]).await;

    let mut agent = Agent::connect(&bench).await;
    assert_eq!(agent.running, [task.task_id.as_str()]);
    let mut hindered = running.clone();
    hindered.status.as_mut().expect("a status").error = Some("hindered".to_owned());
    // The second report equals the state, and still has to undo the first.
    agent.report(vec![hindered, running]).await;
    let id = task.task_id.parse().expect("an id");
    let error = bench
        .handle
        .replica()
        .read(|state| state.task(id).map(|task| task.status.error.clone()));
    assert_eq!(error, Some(None));
    bench.stop().await;
}

#[tokio::test]
async fn every_message_of_reports_is_acknowledged_in_order() {
    const MESSAGES: u64 = 200;
    let bench = Bench::start().await;
    let mut agent = Agent::connect(&bench).await;
    let mut acked = Vec::new();
    for sequence in 1..=MESSAGES {
        agent
            .say(Said::Reports(Reports {
                sequence,
                reports: Vec::new(),
            }))
            .await;
        while sequence - (acked.len() as u64) >= 8
            || (sequence == MESSAGES && (acked.len() as u64) < MESSAGES)
        {
            if let Received::ReportsAck(ack) = agent.receive().await.expect("the session goes on") {
                acked.push(ack.sequence);
            }
        }
    }
    assert!(acked.iter().copied().eq(1..=MESSAGES), "{acked:?}");
    bench.stop().await;
}

#[tokio::test]
async fn a_node_is_ready_as_long_as_it_says_so_and_is_as_it_describes_itself() {
    let mut bench = Bench::start().await;
    let mut agent = Agent::connect(&bench).await;
    agent.heartbeat(7, Some(description("second"))).await;
    agent
        .receive_until("a response", |agent| agent.heartbeats_acked == 7)
        .await;
    let renamed = |node: &v1::Node| {
        node.description
            .as_ref()
            .is_some_and(|now| now.hostname == "second")
    };
    let node = soon("the new description", async {
        loop {
            let nodes = bench
                .control
                .list_nodes(v1::ListNodesRequest {})
                .await
                .expect("listed")
                .into_inner()
                .nodes;
            if let Some(node) = nodes.into_iter().find(renamed) {
                return node;
            }
            tokio::task::yield_now().await;
        }
    });
    let node = node.await;
    assert_eq!(
        (node.id.as_str(), node.state(), node.leader),
        (NODE.to_string().as_str(), v1::NodeState::Ready, true)
    );
    assert_eq!(
        node.address, "127.0.0.1:7377",
        "a description leaves the address alone"
    );

    let by_name = v1::GetNodeRequest {
        node: "second".to_owned(),
    };
    let found = soon("get", bench.control.get_node(by_name))
        .await
        .expect("found by its hostname")
        .into_inner();
    let before = found.node.expect("a node").version;
    agent.heartbeat(8, Some(description("second"))).await;
    agent
        .receive_until("a response", |agent| agent.heartbeats_acked == 8)
        .await;
    // A report goes through the log after anything that the heartbeat wrote there.
    agent.report(Vec::new()).await;
    let by_id = v1::GetNodeRequest {
        node: NODE.to_string(),
    };
    let found = soon("get", bench.control.get_node(by_id))
        .await
        .expect("found by its id")
        .into_inner();
    assert_eq!(
        found.node.expect("a node").version,
        before,
        "nothing new was said, nothing was written"
    );
    bench.stop().await;
}

#[tokio::test]
async fn a_manager_that_stops_closes_its_streams() {
    let mut bench = Bench::start().await;
    let mut agent = Agent::connect(&bench).await;
    bench
        .create(&replicated("web", "app:1", 1))
        .await
        .expect("created");
    let request = v1::WatchServiceRequest {
        service: "web".to_owned(),
        change: None,
    };
    let mut watch = soon("watch", bench.control.watch_service(request))
        .await
        .expect("watched")
        .into_inner();
    let closed = async {
        let session = async {
            loop {
                if let Err(closed) = agent.receive().await {
                    return closed;
                }
            }
        };
        let watch = async {
            loop {
                if let Err(closed) = watch.message().await {
                    return closed;
                }
            }
        };
        tokio::join!(session, watch)
    };
    let ((session, watch), ()) = tokio::join!(closed, bench.stop());
    assert_eq!(
        (session.code(), watch.code()),
        (Code::Unavailable, Code::Unavailable)
    );
}
