//! Networks over RPC: the comparison with hosts' routes, and containers that nodes request addresses for.

use muster_proto::v1;
use muster_types::{
    cluster::ClusterSpec,
    endpoint::PublishMode,
    id::NodeId,
    network::{AddressPool, NetworkAttachment, NetworkSpec, Networking},
    service::ServiceSpec,
};
use tonic::{Code, Request, Status};

use crate::{
    agent::{Agent, description, hello},
    bench::{Bench, LEASE, NODE, publish, replicated, soon},
    membership::{read, rejection, requested_by},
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

#[tokio::test]
async fn the_first_network_avoids_the_hosts_routes() {
    let mut bench = Bench::start().await;
    let _agent = Agent::try_connect(&bench, on_subnet("10.64.0.0/16"))
        .await
        .expect("a session");
    let mut changes = bench.handle.replica().changes();
    let is_described = |state: &muster_core::state::State| {
        state
            .node(NODE)
            .is_some_and(|node| node.description.is_some())
    };
    while !read(&bench, is_described) {
        soon("the description", changes.changed())
            .await
            .expect("a running manager");
    }
    let mut spec = NetworkSpec::new("app");
    spec.subnet = "10.64.3.0/24".parse().ok();
    let rejected = create(&mut bench, &spec).await;
    rejection(
        rejected,
        Code::FailedPrecondition,
        "overlaps with 10.64.0.0/16",
    );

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

async fn set_pool(bench: &mut Bench, range: &str) -> Result<(), Status> {
    let cluster = soon("get", bench.control.get_cluster(v1::GetClusterRequest {})).await;
    let range = range.parse().expect("a subnet");
    let spec = ClusterSpec {
        address_pool: AddressPool { range, prefix: 24 },
        lease: LEASE,
        ..ClusterSpec::default()
    };
    let request = v1::UpdateClusterRequest {
        version: cluster.expect("read").into_inner().version,
        spec: Some((&spec).into()),
    };
    let updated = soon("update", bench.control.update_cluster(request)).await;
    updated.map(drop)
}

/// `docker swarm init` requests another size, on whichever host.
#[tokio::test]
async fn only_a_new_range_of_the_pool_is_compared_with_the_hosts() {
    let mut bench = Bench::start().await;
    let _agent = Agent::try_connect(&bench, on_subnet("10.0.0.0/8"))
        .await
        .expect("a session");
    let same = set_pool(&mut bench, "10.64.0.0/10").await;
    same.expect("the same range");
    let rejected = set_pool(&mut bench, "10.128.0.0/10").await;
    rejection(rejected, Code::FailedPrecondition, "10.0.0.0/8");
    bench.stop().await;
}

#[tokio::test]
async fn a_pool_leaves_out_the_nodes_and_says_when_it_is_used_up() {
    let mut bench = Bench::start().await;
    bench.join(NodeId::from_bits(9), "10.9.0.7:7377").await;
    let rejected = set_pool(&mut bench, "10.9.0.0/16").await;
    rejection(rejected, Code::FailedPrecondition, "contains 10.9.0.7");

    set_pool(&mut bench, "10.8.0.0/24").await.expect("a pool");
    let first = create(&mut bench, &NetworkSpec::new("first")).await;
    first.expect("one subnet is free");
    let rejected = create(&mut bench, &NetworkSpec::new("second")).await;
    let message = rejected.expect_err("none is free").message().to_owned();
    assert!(message.starts_with("no free subnet is left"), "{message}");
    assert_eq!(read(&bench, |state| state.networks().count()), 1);
    bench.stop().await;
}

fn in_network(name: &str, network: &str, aliases: &[&str]) -> ServiceSpec {
    let mut spec = replicated(name, "app:1", 0);
    spec.task.networks.push(NetworkAttachment {
        network: network.to_owned(),
        aliases: aliases.iter().map(ToString::to_string).collect(),
    });
    spec
}

#[tokio::test]
async fn a_service_is_warned_of_a_name_that_it_takes_and_a_port_that_nobody_reaches() {
    let mut bench = Bench::start().await;
    let mut network = NetworkSpec::new("back");
    network.internal = true;
    create(&mut bench, &network).await.expect("created");
    let mut warnings = async |spec| bench.create(&spec).await.expect("created").warnings;

    let mut db = publish(in_network("shop_db", "back", &[]), 8_000);
    let stack = ("com.docker.stack.namespace".into(), "shop".into());
    db.labels.extend([stack]);
    assert_eq!(warnings(db).await, Vec::<String>::new());

    let mut other = publish(in_network("other", "back", &["DB"]), 8_001);
    other.endpoint.ports[0].mode = PublishMode::Host;
    expect_test::expect![[r#"
        the name DB in network back now stands for service other instead of service shop_db, except in the latter's stack; choose another name if its other clients use it
        port 8000 of service other cannot be reached in host mode, because all its networks are internal; publish it without mode=host, or add a network that is not internal"#]]
    .assert_eq(&warnings(other).await.join("\n"));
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
    let attached = soon(
        "attach",
        client.attach_container(requested_by(node, request)),
    )
    .await;
    attached.map(tonic::Response::into_inner)
}

#[tokio::test]
async fn a_container_gets_one_address_until_it_is_gone() {
    let mut bench = Bench::start().await;
    let mut agent = Agent::connect(&bench).await;
    let mut spec = NetworkSpec::new("app");
    create(&mut bench, &spec).await.expect("created");
    let rejected = attach(&bench, NODE, "app", "tools").await;
    rejection(rejected, Code::FailedPrecondition, "--attachable");
    spec = NetworkSpec::new("open");
    spec.attachable = true;
    create(&mut bench, &spec).await.expect("created");
    rejection(
        attach(&bench, NODE, "nowhere", "tools").await,
        Code::NotFound,
        "nowhere",
    );
    rejection(
        attach(&bench, NODE, "open", "a b").await,
        Code::InvalidArgument,
        "alias",
    );

    let first = attach(&bench, NODE, "open", "tools")
        .await
        .expect("attached");
    let again = attach(&bench, NODE, "open", "other").await.expect("again");
    assert_eq!(first, again);
    agent.receive().await.expect("the node is notified");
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
        let detached = soon(
            "detach",
            client.detach_container(requested_by(NODE, request)),
        )
        .await;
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

/// Version 0.3 left a cluster in its old format until somebody used a newer feature.
#[tokio::test]
async fn a_cluster_of_an_old_format_is_raised_before_its_first_session() {
    let bench = Bench::start_older(3).await;
    let _agent = Agent::connect(&bench).await;
    assert_eq!(read(&bench, muster_core::migrate::first_command), None);
    assert!(
        !read(&bench, muster_core::state::State::uses_current_format),
        "version 0.3 can still read the log"
    );
    bench.stop().await;
}

#[tokio::test]
async fn an_agent_before_the_previous_release_gets_no_session() {
    let bench = Bench::start().await;
    let mut hello = on_subnet("10.64.0.0/16");
    hello.description.as_mut().expect("a description").settings =
        muster_proto::SETTINGS_GENERATION - 1;
    let session = Agent::try_connect(&bench, hello).await.map(drop);
    rejection(
        session,
        Code::FailedPrecondition,
        "upgrade it to version 0.3",
    );
    bench.stop().await;
}
