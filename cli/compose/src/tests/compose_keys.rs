//! Under `muster up`, a key has the meaning that Compose gives it, or is an error.

use std::net::Ipv4Addr;

use muster_types::{health::HealthPolicy, project::VOLUMES_FROM_LABEL, service::ServiceSpec};

use super::{FakeInputs, shown};
use crate::{Dialect, Findings, LoadRequest, Project, Stack, stack::StackNetwork};

fn load(text: &str) -> (Project, Stack, String) {
    let request = LoadRequest {
        dialect: Dialect::Compose,
        ..LoadRequest::default()
    };
    let mut findings = Findings::default();
    let inputs = FakeInputs::of(text).variable("PWD", "/home/me/shop");
    let project = Project::load(&request, &inputs, &mut findings);
    let stack = project.stack("shop", &mut findings);
    (project, stack, shown(&findings))
}

fn accepted(text: &str) -> Stack {
    let (_, stack, said) = load(text);
    assert!(!said.contains("error:"), "{text}: {said}");
    stack
}

fn assert_rejected(text: &str, reason: &str) {
    let (_, _, said) = load(text);
    let mut errors = said.lines().filter(|line| line.contains("error:"));
    assert!(errors.any(|line| line.contains(reason)), "{text}: {said}");
}

fn with_keys(keys: &str) -> String {
    format!("services: {{web: {{image: 'app:1', {keys}}}, db: {{image: 'app:1'}}}}")
}

fn spec(keys: &str) -> ServiceSpec {
    accepted(&with_keys(keys)).services["web"].spec.clone()
}

/// Returns the mounts of a service as `SOURCE:TARGET[:ro]`.
fn mounts(stack: &Stack, key: &str) -> Vec<String> {
    let mut shown = Vec::new();
    for mount in &stack.services[key].spec.task.container.mounts {
        let source = mount.data_source().unwrap_or_default();
        let suffix = if mount.read_only { ":ro" } else { "" };
        shown.push(format!("{source}:{}{suffix}", mount.target));
    }
    shown
}

const FIXED: &str = "
services:
  dns: {image: 'app:1', networks: {default: {ipv4_address: 172.30.0.254}}}
  web: {image: 'app:1', dns: [172.30.0.254]}
  tool: {image: 'app:1', profiles: [tools], networks: {default: {ipv4_address: 172.30.0.9}}}
networks:
  default:
    enable_ipv6: true
    ipam:
      config:
        - subnet: 'fd00:30::/64'
        - {subnet: 172.30.0.0/24, gateway: 172.30.0.1, aux_addresses: {nas: 172.30.0.7}}
";

#[test]
fn a_fixed_address_reaches_its_service_and_is_reserved_in_its_network() {
    let stack = accepted(FIXED);
    assert_eq!(
        stack.services["dns"].spec.fixed_address("shop_default"),
        Some(Ipv4Addr::new(172, 30, 0, 254))
    );
    let StackNetwork::Own(network) = &stack.networks["default"] else {
        panic!("the network is the stack's own");
    };
    assert_eq!(
        network.reserved_addresses(),
        [7, 9, 254].map(|last| Ipv4Addr::new(172, 30, 0, last))
    );
    let (swarm, _) = FakeInputs::of(FIXED).stack();
    assert!(!swarm.services["dns"].spec.has_fixed_address());
}

#[test]
fn a_fixed_address_that_cannot_work_is_an_error() {
    for (old, new, reason) in [
        (".0.254}", ".1.254}", "is not an address for a host in"),
        (".0.254}", ".0.255}", "is not an address for a host in"),
        (".0.254}", ".0.1}", "is the gateway"),
        (".0.254}", ".0}", "not an IPv4 address"),
        (
            "dns: [172.30.0.254]",
            "networks: {default: {ipv4_address: 172.30.0.254}}",
            "dns has the address 172.30.0.254 too",
        ),
        (".254}}", ".254}}, deploy: {endpoint_mode: dnsrr}", "dnsrr"),
        (
            "- {subnet",
            "# {subnet",
            "needs a network with an IPv4 subnet",
        ),
    ] {
        assert_rejected(&FIXED.replace(old, new), reason);
    }
    let keys = "networks: {default: {ipv6_address: 'fd00::53'}}";
    accepted(&with_keys(keys));
    assert_rejected(
        &with_keys(&format!("{keys}, dns: ['fd00::53']")),
        "web would reach nothing",
    );
}

#[test]
fn empty_and_zero_values_mean_what_they_mean_to_docker() {
    assert_eq!(spec("dns_search: ''").task.container.dns.search, ["."]);
    for (written, user) in [(":", "0"), ("1000:", "1000"), (":50", "0:50")] {
        let container = spec(&format!("user: '{written}'")).task.container;
        assert_eq!(container.user.as_deref(), Some(user));
    }
    let health = spec("healthcheck: {test: 'true', interval: 0s, timeout: 0s}")
        .task
        .container
        .health;
    assert!(matches!(health, HealthPolicy::Check(_)));
    assert_eq!(
        health,
        spec("healthcheck: {test: 'true'}").task.container.health
    );
}

#[test]
fn targets_start_at_the_root_and_runtime_directories_are_created() {
    let stack = accepted(&with_keys(
        "volumes: ['./conf:conf', '/run/shop:/a', '/run/udev:/b:ro', '/run/app.sock:/c', '/dev/dri:/d']",
    ));
    let mounts = &stack.services["web"].spec.task.container.mounts;
    assert_eq!(mounts[0].target, "/conf");
    assert_eq!(stack.project_mounts[0].target, "/conf");
    let needed: Vec<_> = mounts
        .iter()
        .filter_map(|mount| mount.needed_path())
        .collect();
    assert_eq!(needed, ["/run/udev", "/run/app.sock", "/dev/dri"]);
    assert_rejected(&with_keys("volumes: ['./a:~/a']"), "nothing can be mounted");
}

#[test]
fn services_share_an_alias_but_not_the_name_of_a_link() {
    let stack = accepted(
        "services:
  a: {image: 'app:1', networks: {default: {aliases: [api]}}}
  b: {image: 'app:1', networks: {default: {aliases: [API]}}}
  c: {image: 'app:1'}",
    );
    let shares = ["a", "b", "c"].map(|key| stack.services[key].spec.shares_aliases());
    assert_eq!(shares, [true, true, false]);
    assert_rejected(
        "services:
  a: {image: 'app:1'}
  b: {image: 'app:1'}
  c: {image: 'app:1', links: ['a:db']}
  d: {image: 'app:1', links: ['b:db']}",
        "belongs to a",
    );
}

#[test]
fn volumes_from_follows_chains_and_keeps_the_own_mounts() {
    let stack = accepted(
        "services:
  data: {image: 'app:1', volumes: ['one:/one', './site:/site', /unnamed], tmpfs: /tmp}
  app: {image: 'app:1', volumes_from: [data], volumes: ['two:/one']}
  web: {image: 'app:1', volumes_from: ['app:ro']}
volumes: {one: {}, two: {}}",
    );
    assert_eq!(
        mounts(&stack, "app"),
        ["shop_two:/one", "/home/me/shop/site:/site"]
    );
    assert_eq!(
        mounts(&stack, "web"),
        ["shop_two:/one:ro", "/home/me/shop/site:/site:ro"]
    );
    let web = &stack.services["web"];
    assert_eq!(
        web.spec.labels[VOLUMES_FROM_LABEL],
        "shop_data:ro,shop_app:ro"
    );
    assert_eq!(web.depends_on[0].service, "app");
    let users: Vec<_> = stack
        .project_mounts
        .iter()
        .map(|mount| (mount.service.as_str(), mount.read_only))
        .collect();
    assert_eq!(users, [("data", false), ("app", false), ("web", true)]);
    for (keys, reason) in [
        ("volumes_from: ['container:old']", "volumes of a container"),
        ("volumes_from: ['db:yes']", "cannot be read"),
        ("volumes_from: [nobody]", "there is no service nobody"),
        ("volumes_from: [web]", "wait for each other"),
        (
            "volumes_from: [db], depends_on: {db: {condition: service_completed_successfully}}",
            "db is a job",
        ),
    ] {
        assert_rejected(&with_keys(keys), reason);
    }
}

#[test]
fn a_volume_that_binds_a_directory_of_the_project_is_a_project_mount() {
    let (project, mut stack, _) = load(
        "services: {web: {image: 'app:1', volumes: ['a:/a', 'b:/b:ro', 'c:/c', 'd:/d']}}
volumes:
  a: {driver_opts: {type: none, o: bind, device: ./data}}
  b: {driver: local, driver_opts: {type: none, o: bind, device: '${PWD}/conf'}}
  c: {driver_opts: {type: none, o: bind, device: /home/me/shop/host}}
  d: {driver_opts: {type: none, o: bind, device: ./deployed}}",
    );
    assert!(project.mount_bound_volumes(&mut stack, |name| name == "shop_d"));
    assert_eq!(
        mounts(&stack, "web"),
        [
            "/home/me/shop/data:/a",
            "/home/me/shop/conf:/b:ro",
            "shop_c:/c",
            "shop_d:/d"
        ]
    );
    let project_mounts = stack.project_mounts.iter();
    let sources: Vec<_> = project_mounts.map(|mount| mount.source.as_str()).collect();
    assert_eq!(sources, ["./data", "./conf"]);
}

#[test]
fn a_turn_server_has_room_for_its_ports() {
    let ports = spec("ports: ['3478:3478', '50000-51000:50000-51000/udp']")
        .endpoint
        .ports;
    assert_eq!(ports.len(), 1002);
    assert_rejected(
        &with_keys("ports: ['49152-65535:49152-65535/udp']"),
        "at most 1024 ports",
    );
}

#[test]
fn a_port_in_host_mode_is_closed_to_ipv6() {
    let ports = spec("ports: [{target: 25, published: 25, mode: host}]")
        .endpoint
        .ports;
    assert_eq!(ports[0].host_ip, Some(Ipv4Addr::UNSPECIFIED.into()));
    assert_rejected(
        &with_keys("ports: [{target: 25, published: 25, mode: host, host_ip: '2001:db8::5'}]"),
        "remove mode: host",
    );
}

#[test]
fn a_key_whose_loss_changes_the_service_has_its_meaning_or_is_an_error() {
    let task = spec("hostname: mail, domainname: example.org").task;
    assert_eq!(task.container.hostname.as_deref(), Some("mail.example.org"));
    assert!(task.networks[0].aliases.contains(&"mail".to_owned()));
    for keys in [
        "mac_address: '02:42:ac:11:00:02'",
        "uts: host",
        "pid: 'service:db'",
        "ipc: 'service:db'",
        "cpu_rt_runtime: 400ms",
        "external_links: ['old_db:db']",
        "networks: {default: {interface_name: lan0}}",
    ] {
        let text = with_keys(keys);
        assert_rejected(&text, "cannot give this its meaning");
        assert!(!FakeInputs::of(&text).stack().1.has_errors(), "{keys}");
    }
    spec("cpu_shares: 512, external_links: [old_db], device_cgroup_rules: ['c 189:* rmw']");
}

#[test]
fn the_default_selinux_type_is_no_privilege() {
    let privileges = |keys| spec(keys).task.container.options.privileges;
    assert!(privileges("security_opt: ['label=type:container_t']").is_empty());
    assert!(!privileges("security_opt: ['label=type:spc_t']").is_empty());
}
