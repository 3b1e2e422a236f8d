//! Users' commands for nodes.

use expect_test::expect;
use muster_core::{command::Command, state::CommandOutcome};
use muster_proto::v1;
use muster_types::{id::NodeId, node::NodeDescription};
use tonic::Status;

use crate::{
    agent::{Agent, description},
    bench::{Bench, NODE, replicated, soon},
};

async fn node(bench: &mut Bench) -> v1::Node {
    let request = v1::GetNodeRequest {
        node: NODE.to_string(),
    };
    soon("get", bench.control.get_node(request))
        .await
        .expect("there")
        .into_inner()
        .node
        .expect("a node")
}

async fn update(bench: &mut Bench, request: v1::UpdateNodeRequest) -> Result<u64, Status> {
    soon("update", bench.control.update_node(request))
        .await
        .map(|response| response.into_inner().version)
}

fn labels(pairs: &[(&str, &str)]) -> std::collections::BTreeMap<String, String> {
    pairs
        .iter()
        .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()))
        .collect()
}

#[tokio::test]
async fn a_node_update_is_applied() {
    let mut bench = Bench::start().await;
    // The agent reports the hostname so that the node can be called by it.
    let _agent = Agent::connect(&bench).await;
    let described = soon("a description", async {
        loop {
            let now = node(&mut bench).await;
            if now.description.is_some() {
                return now;
            }
        }
    });
    let before = described.await;
    let hostname = before.description.clone().expect("waited for").hostname;
    let wanted = v1::UpdateNodeRequest {
        node: hostname,
        version: before.version,
        availability: v1::Availability::Pause.into(),
        labels: labels(&[("zone", "a"), ("disk", "ssd")]),
        role: v1::Role::Unspecified.into(),
        as_written: None,
        keeps_volumes: None,
        system_memory: None,
        public_ips: None,
    };
    let version = update(&mut bench, wanted.clone()).await.expect("updated");
    let after = node(&mut bench).await;
    assert_eq!(
        (
            after.version,
            after.role,
            after.availability(),
            &after.labels
        ),
        (
            version,
            before.role,
            v1::Availability::Pause,
            &wanted.labels
        )
    );

    let prefix = after.id[..20].to_owned();
    let wanted = v1::UpdateNodeRequest {
        node: prefix,
        version,
        labels: labels(&[("zone", "b")]),
        ..wanted
    };
    update(&mut bench, wanted.clone()).await.expect("updated");
    assert_eq!(
        node(&mut bench).await.labels,
        wanted.labels,
        "what is left out is removed"
    );
    bench.stop().await;
}

#[tokio::test]
async fn rejections_say_what_happened_and_what_to_do() {
    let mut bench = Bench::start().await;
    let before = node(&mut bench).await;
    let good = v1::UpdateNodeRequest {
        node: before.id.clone(),
        version: before.version,
        availability: v1::Availability::Active.into(),
        labels: labels(&[]),
        role: v1::Role::Unspecified.into(),
        as_written: None,
        keeps_volumes: None,
        system_memory: None,
        public_ips: None,
    };
    let rejected = [
        v1::UpdateNodeRequest {
            node: "nope".to_owned(),
            ..good.clone()
        },
        v1::UpdateNodeRequest {
            node: String::new(),
            ..good.clone()
        },
        v1::UpdateNodeRequest {
            version: before.version + 9,
            ..good.clone()
        },
        v1::UpdateNodeRequest {
            availability: 0,
            ..good.clone()
        },
        v1::UpdateNodeRequest {
            availability: 77,
            ..good.clone()
        },
        v1::UpdateNodeRequest {
            labels: labels(&[("a b", "")]),
            ..good.clone()
        },
        v1::UpdateNodeRequest {
            labels: labels(&[("long", &"x".repeat(8193))]),
            ..good.clone()
        },
    ];
    let mut said = Vec::new();
    for request in rejected {
        let status = update(&mut bench, request).await.expect_err("rejected");
        let text = status.message().replace(
            &format!("version {}, now {}", before.version + 9, before.version),
            "VERSIONS",
        );
        said.push(format!("{:?}: {text}", status.code()));
    }
    expect![[r#"
        NotFound: no node "nope"; `muster node ls` lists them
        InvalidArgument: no node was named; `muster node ls` lists them
        Aborted: the node has changed since it was read (VERSIONS); read it again and repeat the change
        InvalidArgument: availability is not set
        InvalidArgument: availability is 77, which this version does not know
        InvalidArgument: a node label cannot be called "a b"; use 1 to 255 characters without spaces
        InvalidArgument: the value of the node label "long" is too long; keep it to 8KiB"#]]
    .assert_eq(&said.join("\n"));
    assert_eq!(
        node(&mut bench).await,
        before,
        "a rejection changes nothing"
    );
    bench.stop().await;
}

/// The response lists the tasks that no other node can run. Only the change that begins the drain has
/// this list.
#[tokio::test]
async fn a_drain_says_which_tasks_stay_and_why() {
    let mut bench = Bench::start().await;
    let mut agent = Agent::connect(&bench).await;
    agent.heartbeat(1, Some(description("host1"))).await;
    agent
        .receive_until("a response", |agent| agent.heartbeats_acked == 1)
        .await;
    bench
        .handle
        .leases()
        .renew(NODE, std::time::Duration::from_secs(3_600));
    bench
        .create(&replicated("web", "app:1", 2))
        .await
        .expect("created");
    agent
        .obey_until("two tasks", |agent| agent.assigned.len() == 2)
        .await;
    let drain = async |bench: &mut Bench, zone: &str| {
        let before = node(bench).await;
        let request = v1::UpdateNodeRequest {
            node: before.id,
            version: before.version,
            availability: v1::Availability::Drain.into(),
            labels: labels(&[("zone", zone)]),
            role: v1::Role::Unspecified.into(),
            as_written: None,
            keeps_volumes: None,
            system_memory: None,
            public_ips: None,
        };
        soon("update", bench.control.update_node(request))
            .await
            .expect("drained")
            .into_inner()
            .warnings
    };
    expect![[r#"
        [
            "2 tasks stay on host1, because no other node can run them: web.1, web.2 (no node fits: the only one is drained); add a node or make room, and the drain continues",
        ]
    "#]]
    .assert_debug_eq(&drain(&mut bench, "a").await);
    assert_eq!(drain(&mut bench, "b").await, Vec::<String>::new());
    bench.stop().await;
}

/// Hosts that were cloned share a hostname. A command that a rejection suggests to the user must
/// work for one of them.
#[tokio::test]
async fn a_node_that_shares_its_hostname_is_called_by_its_id_and_found_by_its_address() {
    const OTHER: NodeId = NodeId::from_bits(9);
    let mut bench = Bench::start().await;
    let own = node(&mut bench).await;
    for (id, address) in [(NODE, own.address.as_str()), (OTHER, "127.0.0.9:7377")] {
        if id == OTHER {
            bench.join(id, address).await;
        }
        let said: Result<NodeDescription, _> = description("vm").try_into();
        let description = Box::new(said.expect("it is whole"));
        propose(
            &bench,
            Command::DescribeNode {
                id,
                description,
                address: address.to_owned(),
            },
        )
        .await;
    }
    bench
        .handle
        .leases()
        .renew(OTHER, std::time::Duration::from_secs(3_600));
    let remove = v1::RemoveNodeRequest {
        node: "127.0.0.9".to_owned(),
        force: false,
    };
    let rejected = soon("remove", bench.control.remove_node(remove))
        .await
        .expect_err("it is up")
        .message()
        .to_owned();
    assert!(
        rejected.contains(&format!("--availability drain {OTHER}`")) && !rejected.contains("vm"),
        "{rejected}"
    );
    let ambiguous = v1::GetNodeRequest {
        node: "vm".to_owned(),
    };
    let rejected = soon("get", bench.control.get_node(ambiguous))
        .await
        .expect_err("two")
        .message()
        .to_owned();
    assert!(
        rejected.contains("can mean 2 nodes")
            && rejected.contains(&format!("{OTHER} (127.0.0.9:7377)")),
        "{rejected}"
    );
    bench.stop().await;
}

async fn propose(bench: &Bench, command: Command) {
    let outcome = soon("the command", bench.handle.replica().propose(command))
        .await
        .expect("committed");
    assert!(
        matches!(outcome, CommandOutcome::Done { .. }),
        "{outcome:?}"
    );
}
