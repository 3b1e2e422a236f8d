//! Networks over RPC: the comparison with hosts' routes, and containers that nodes ask addresses for.

use muster_core::command::FIRST_RELEASE;
use muster_proto::v1;
use muster_types::{
    cluster::ClusterSpec,
    id::NodeId,
    network::{AddressPool, NetworkSpec, Networking},
};
use tonic::{Code, Request, Status};

use crate::{
    agent::{Agent, description, hello},
    bench::{Bench, NODE, soon},
    membership::{Newcomer, asked_by, read, refusal, renew},
};

/// Returns the message of a node whose host uses this subnet.
fn on_subnet(used: &str) -> v1::agent_message::Hello {
    let networking = Networking {
        unavailable: None,
        subnets: vec![used.parse().expect("a subnet")],
    };
    let mut hello = hello();
    hello.description = Some(v1::NodeDescription {
        networking: Some((&networking).into()),
        ..description("first")
    });
    hello
}

async fn create(
    bench: &mut Bench,
    spec: &NetworkSpec,
) -> Result<v1::CreateNetworkResponse, Status> {
    let spec = Some(spec.into());
    let request = Request::new(v1::CreateNetworkRequest { spec });
    let created = soon("create", bench.control.create_network(request)).await;
    created.map(tonic::Response::into_inner)
}

fn uses_networks(bench: &Bench) -> bool {
    read(bench, muster_core::state::State::uses_networks)
}

#[tokio::test]
async fn the_first_network_avoids_the_hosts_routes() {
    let mut bench = Bench::start_older(FIRST_RELEASE).await;
    // The manager was upgraded.
    let manager = Newcomer::new(2).await;
    assert_eq!(manager.id, NODE);
    renew(&bench, &manager).await.expect("a certificate");
    let _agent = Agent::try_connect(&bench, on_subnet("10.64.0.0/16"))
        .await
        .expect("a session");
    let mut spec = NetworkSpec::new("app");
    spec.subnet = "10.64.3.0/24".parse().ok();
    let refused = create(&mut bench, &spec).await;
    refusal(
        refused,
        Code::FailedPrecondition,
        "overlaps with 10.64.0.0/16",
    );
    // The cluster can still go back to a version without networks.
    assert!(!uses_networks(&bench));

    spec.subnet = None;
    let created = create(&mut bench, &spec).await.expect("created");
    assert_eq!(created.warnings, Vec::<String>::new());
    let subnet = read(&bench, |state| {
        state
            .network_named("app")
            .map(|network| network.subnet.to_string())
    });
    assert_eq!(subnet.as_deref(), Some("10.65.0.0/20"));
    bench.stop().await;
}

/// `docker swarm init` asks for another size, on whichever host.
#[tokio::test]
async fn only_a_new_range_of_the_pool_is_compared_with_the_hosts() {
    let mut bench = Bench::start().await;
    let _agent = Agent::try_connect(&bench, on_subnet("10.0.0.0/8"))
        .await
        .expect("a session");
    let mut update = async |range: &str| {
        let cluster = soon("get", bench.control.get_cluster(v1::GetClusterRequest {})).await;
        let range = range.parse().expect("a subnet");
        let spec = ClusterSpec {
            address_pool: AddressPool { range, prefix: 24 },
            ..ClusterSpec::default()
        };
        let request = v1::UpdateClusterRequest {
            version: cluster.expect("read").into_inner().version,
            spec: Some((&spec).into()),
        };
        soon("update", bench.control.update_cluster(request)).await
    };
    update("10.64.0.0/10").await.expect("the same range");
    let refused = update("10.128.0.0/10").await;
    refusal(refused, Code::FailedPrecondition, "10.0.0.0/8");
    bench.stop().await;
}

async fn attach(
    bench: &Bench,
    node: NodeId,
    network: &str,
    alias: &str,
) -> Result<v1::AttachContainerResponse, Status> {
    let container = v1::ForeignContainer {
        id: "c0ffee".to_owned(),
        name: "shell".to_owned(),
        aliases: vec![alias.to_owned()],
        name_servers: Vec::new(),
    };
    let request = v1::AttachContainerRequest {
        network: network.to_owned(),
        container: Some(container),
    };
    let mut client = bench.membership();
    let attached = soon("attach", client.attach_container(asked_by(node, request))).await;
    attached.map(tonic::Response::into_inner)
}

#[tokio::test]
async fn a_container_gets_one_address_until_it_is_gone() {
    let mut bench = Bench::start().await;
    let mut agent = Agent::connect(&bench).await;
    let mut spec = NetworkSpec::new("app");
    create(&mut bench, &spec).await.expect("created");
    let refused = attach(&bench, NODE, "app", "tools").await;
    refusal(refused, Code::FailedPrecondition, "--attachable");
    spec = NetworkSpec::new("open");
    spec.attachable = true;
    create(&mut bench, &spec).await.expect("created");
    refusal(
        attach(&bench, NODE, "nowhere", "tools").await,
        Code::NotFound,
        "nowhere",
    );
    refusal(
        attach(&bench, NODE, "open", "a b").await,
        Code::InvalidArgument,
        "alias",
    );

    let first = attach(&bench, NODE, "open", "tools")
        .await
        .expect("attached");
    let again = attach(&bench, NODE, "open", "other").await.expect("again");
    assert_eq!(first, again);
    agent.hear().await.expect("the node is told");
    let request = v1::GetNetworkRequest {
        network: "open".to_owned(),
    };
    let shown = soon("get", bench.control.get_network(request)).await;
    let shown = shown.expect("the network").into_inner();
    let containers = shown.network.expect("a network").containers;
    assert_eq!((containers.len(), shown.services.len()), (1, 0));
    assert_eq!(containers[0].address, first.address);

    for _repetition in 0..2 {
        let request = v1::DetachContainerRequest {
            network_id: first.network_id.clone(),
            container: "c0ffee".to_owned(),
        };
        let mut client = bench.membership();
        let detached = soon("detach", client.detach_container(asked_by(NODE, request))).await;
        detached.expect("detached");
    }
    let left = read(&bench, |state| {
        state
            .network_named("open")
            .map(|network| network.containers.len())
    });
    assert_eq!(left, Some(0));
    bench.stop().await;
}
