//! The conversion of containers, with a project on this node and one on another.

use std::{collections::BTreeMap, net::Ipv4Addr};

use http::{HeaderMap, Method};
use muster_types::{
    id::{NetworkId, NodeId, TaskId},
    network::Subnet,
    project_containers::{
        ComposeIdentity, ContainerHealth, JoinedNetwork, PortRange, ProjectContainer, ProjectView,
        RemoteContainer,
    },
    time::Timestamp,
};
use serde_json::{Value, json};

use super::{
    create::{RequestedNetwork, take_networks},
    list, shape,
};
use crate::{call::Call, filters::Filters};

pub(crate) const LOCAL: TaskId = TaskId::from_bits(1);
pub(crate) const REMOTE: TaskId = TaskId::from_bits(2);
/// The stopped predecessor of [`LOCAL`].
const STOPPED: TaskId = TaskId::from_bits(3);
const EDGE: NetworkId = NetworkId::from_bits(7);

fn container(project: &str, service: &str, name: &str, host: u8) -> ProjectContainer {
    ProjectContainer {
        identity: ComposeIdentity {
            name: name.to_owned(),
            project: project.to_owned(),
            service: service.to_owned(),
            number: 1,
            is_one_off: false,
            exposed_ports: PortRange::parse("80").into_iter().collect(),
            published_ports: Vec::new(),
        },
        has_name: true,
        engine_name: format!("{project}_{service}.1.{host}"),
        service_name: format!("{project}_{service}"),
        container_id: Some(format!("container-{host}")),
        is_running: true,
        health: Some(ContainerHealth::Healthy),
        has_health_check: true,
        addresses: BTreeMap::from([(EDGE, Ipv4Addr::new(10, 0, 0, host))]),
        restart: None,
        remote: None,
    }
}

pub(crate) fn sample_view() -> ProjectView {
    let gateway = Ipv4Addr::new(10, 0, 0, 1);
    let network = JoinedNetwork {
        name: "edge".to_owned(),
        subnet: Subnet::around(gateway, 24),
        gateway,
        internal: false,
    };
    let mut stopped = container("shop", "web", "my-web", 4);
    stopped.has_name = false;
    stopped.is_running = false;
    let mut remote = container("blog", "app", "blog-app-1", 3);
    remote.remote = Some(RemoteContainer {
        node_id: NodeId::from_bits(2),
        node_name: "host2".to_owned(),
        image: "blog:1".to_owned(),
        hostname: "app".to_owned(),
        labels: BTreeMap::from([("traefik.enable".to_owned(), "true".to_owned())]),
        env: vec!["VIRTUAL_HOST=blog.test".to_owned()],
        created_at: Timestamp::from_millis(1_000),
    });
    ProjectView {
        node_id: Some(NodeId::from_bits(1)),
        networks: BTreeMap::from([(EDGE, network)]),
        containers: BTreeMap::from([
            (LOCAL, container("shop", "web", "my-web", 2)),
            (REMOTE, remote),
            (STOPPED, stopped),
        ]),
        ..ProjectView::default()
    }
}

fn engine_networks() -> Value {
    let mut networks = json!({});
    networks[format!("edge.{EDGE}")] = json!({"NetworkID": "of-engine", "IPAddress": "10.0.0.2"});
    networks
}

fn listed_by_engine(task: TaskId, state: &str) -> Value {
    let name = format!("shop_web.1.{}", task.bits());
    json!({
        "Id": task.to_string(),
        "Names": [format!("/{name}")],
        "Created": 5,
        "State": state,
        "Status": "Up 1 second",
        "Ports": [],
        "Labels": {"muster.task": task.to_string(), "com.docker.swarm.task.name": name},
        "NetworkSettings": {"Networks": engine_networks()},
    })
}

/// Returns the names in the list with one filter.
fn names(filter: &str, value: &str) -> Vec<String> {
    let mut filters = json!({});
    filters[filter] = json!([value]);
    let filters = filters.to_string();
    let query: String = form_urlencoded::byte_serialize(filters.as_bytes()).collect();
    let uri = format!("/?filters={query}").parse().expect("a URI");
    let call = Call::new(Method::GET, &uri, HeaderMap::new()).expect("a call");
    let filters = Filters::of(&call, &[filter]).expect("a filter");
    let mut containers = vec![
        listed_by_engine(LOCAL, "running"),
        listed_by_engine(STOPPED, "exited"),
    ];
    list::convert(&sample_view(), &filters, &mut containers);
    containers
        .iter()
        .map(|shown| shown["Names"][0].as_str().expect("a name").to_owned())
        .collect()
}

#[test]
fn filters_see_the_names_labels_ports_and_networks_of_compose() {
    let both = ["/my-web", "/blog-app-1"];
    assert_eq!(names("name", "^/(my|blog)-"), both);
    assert_eq!(names("name", "shop_web"), ["/my-web", "/shop_web.1.3"]);
    assert_eq!(names("label", "com.docker.compose.oneoff=False"), both);
    assert_eq!(
        names("label", "com.docker.compose.service=web"),
        ["/my-web"]
    );
    assert_eq!(names("expose", "80"), both);
    assert_eq!(names("health", "healthy"), both);
    assert_eq!(names("network", "edge").len(), 3);
    assert!(names("publish", "80").is_empty());
    assert!(!names("status", "exited").contains(&"/blog-app-1".to_owned()));
}

#[test]
fn a_proxy_finds_the_same_fields_on_this_node_and_on_another() {
    let view = sample_view();
    let mut local = json!({
        "Name": "/shop_web.1.1",
        "State": {"Running": true},
        "Config": {"Labels": {"muster.task": LOCAL.to_string()}},
        "HostConfig": {"NetworkMode": format!("edge.{EDGE}")},
        "NetworkSettings": {"Ports": {}, "Networks": engine_networks()},
    });
    shape::convert_inspected(&view, &mut local);
    let container = &view.containers[&REMOTE];
    let details = container.remote.as_ref().expect("another node");
    let remote = shape::inspected_remote(&view, REMOTE, container, details);
    for (shown, name, address) in [
        (&local, "/my-web", "10.0.0.2"),
        (&remote, "/blog-app-1", "10.0.0.3"),
    ] {
        let settings = &shown["NetworkSettings"];
        assert_eq!(shown["Name"], name);
        assert_eq!(shown["HostConfig"]["NetworkMode"], "edge");
        assert_eq!(shown["State"]["Health"]["Status"], "healthy");
        assert_eq!(settings["Ports"], json!({"80/tcp": null}));
        assert_eq!(settings["Networks"]["edge"]["IPAddress"], address);
        assert_eq!(settings["Networks"]["edge"]["NetworkID"], EDGE.to_string());
    }
    assert_eq!(remote["Config"]["Env"], json!(["VIRTUAL_HOST=blog.test"]));
}

#[test]
fn a_new_container_joins_a_network_of_the_cluster_by_its_name() {
    let view = sample_view();
    let mut config = json!({
        "HostConfig": {"NetworkMode": "edge", "Dns": ["192.0.2.1"]},
        "NetworkingConfig": {"EndpointsConfig": {"edge": {"Aliases": ["tool"]}, "own": {}}},
    });
    let expected = RequestedNetwork {
        id: EDGE,
        aliases: vec!["tool".to_owned()],
    };
    assert_eq!(take_networks(&view, &mut config), Ok(vec![expected]));
    let expected = json!({
        "HostConfig": {"NetworkMode": format!("edge.{EDGE}"), "Dns": ["10.0.0.1", "192.0.2.1"]},
        "NetworkingConfig": {"EndpointsConfig": {"own": {}}},
    });
    assert_eq!(config, expected);

    let written = json!({"HostConfig": {"NetworkMode": "bridge"}});
    let mut config = written.clone();
    assert_eq!(take_networks(&view, &mut config), Ok(Vec::new()));
    assert_eq!(config, written);
}
