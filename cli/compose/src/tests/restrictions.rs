//! A key that takes something away from a service is honoured, or is an error.

use muster_types::{service::ServiceSpec, show};

use super::FakeInputs;

fn file(keys: &str) -> FakeInputs {
    FakeInputs::of(&format!("services: {{db: {{image: 'app:1', {keys}}}}}"))
}

fn spec(keys: &str) -> ServiceSpec {
    let file = file(keys);
    assert_eq!(file.says(), "", "{keys}");
    file.stack().0.services["db"].spec.clone()
}

#[test]
fn restrictions_reach_the_spec() {
    let ports = spec("ports: ['127.0.0.1:5432:80', '[::1]:5432:80', '0.0.0.0:81:80', '[::]:81:80', '0.0.0.0:82:80']")
        .endpoint
        .ports;
    assert_eq!(
        show::ports(&ports),
        "*:81->80/tcp, 0.0.0.0:82->80/tcp, 127.0.0.1:5432->80/tcp, [::1]:5432->80/tcp"
    );
    let closed = spec("network_mode: none").task;
    assert!(closed.container.has_no_network() && closed.networks.is_empty());
    for (keys, nano_cpus) in [
        ("cpu_quota: 50000", 500_000_000),
        ("cpu_quota: 400ms, cpu_period: 200ms", 2_000_000_000),
        ("cpu_quota: 50000, cpus: 0.25", 250_000_000),
        ("cpu_quota: -1", 0),
    ] {
        assert_eq!(
            spec(keys).task.resources.limits.nano_cpus,
            nano_cpus,
            "{keys}"
        );
    }
    assert!(file("pull_policy: never").stack().0.services["db"].never_pulls);
}

#[test]
fn a_restriction_without_effect_is_an_error() {
    for keys in [
        "network_mode: 'service:vpn'",
        "network_mode: 'container:vpn'",
        "network_mode: backend",
        "network_mode: none, networks: [default]",
        "network_mode: none, x-muster: {routes: ['a.test:80']}",
        "ports: ['127.0.0.1:80:80', '10.0.0.5:80:81']",
        "cpuset: '0,1'",
        "blkio_config: {device_write_bps: [{path: /dev/sda, rate: 1m}]}",
        "storage_opt: {size: 1G}",
        "cgroup_parent: limited.slice",
        "cgroup: private",
        "userns_mode: auto",
        "ipc: none",
        "security_opt: ['seccomp=strict.json']",
        "security_opt: ['no-new-privileges:yes please']",
        "volumes: ['/srv:/srv:RO']",
        "volumes: ['/srv:/srv:read-only']",
        "volumes: [{type: bind, source: /srv, target: /srv, bind: {recursive: disabled}}]",
    ] {
        assert!(file(keys).stack().1.has_errors(), "{keys}");
    }
    for (option, restricts) in [
        ("enable_icc: 'false'", true),
        ("enable_ip_masquerade: 'false'", true),
        ("host_binding_ipv4: 127.0.0.1", true),
        ("enable_icc: 'true'", false),
        ("name: br0", false),
    ] {
        let file = FakeInputs::of(&format!(
            "services: {{db: {{image: 'app:1'}}}}
networks: {{default: {{driver_opts: {{com.docker.network.bridge.{option}}}}}}}"
        ));
        assert_eq!(file.stack().1.has_errors(), restricts, "{option}");
    }
}

#[test]
fn a_value_that_restricts_nothing_stays_a_warning() {
    for keys in [
        "userns_mode: host",
        "cgroup: host",
        "memswap_limit: 1g",
        "cpu_shares: 512",
        "ipc: 'service:other'",
        "network_mode: none, ports: ['80:80']",
    ] {
        let said = file(keys).says();
        assert!(
            said.contains("warning") && !said.contains("error"),
            "{said}"
        );
    }
}

#[test]
fn an_empty_name_is_absent_and_an_empty_limit_is_an_error() {
    for keys in [
        "platform: '${A:-}', restart: '${A:-}', network_mode: '', stop_signal: '', cpuset: ''",
        "pull_policy: '', runtime: '', dns: '${A:-}', deploy: {mode: '', endpoint_mode: ''}",
    ] {
        assert_eq!(spec(keys), spec("scale: 1"), "{keys}");
    }
    for keys in [
        "read_only: '${A:-}'",
        "mem_limit: '${A:-}'",
        "volumes: [{type: volume, source: '${A:-}', target: /data}]",
    ] {
        assert!(file(keys).stack().1.has_errors(), "{keys}");
    }
    for (platform, constraint) in [
        ("amd64", "node.platform.arch==amd64"),
        ("linux", "node.platform.os==linux"),
    ] {
        let placement = spec(&format!("platform: {platform}")).task.placement;
        assert_eq!(placement.constraints[0].to_string(), constraint);
    }
}

#[test]
fn a_key_with_dots_is_a_name_in_the_network() {
    let text = "services: {wazuh.manager: {image: 'app:1'}, web: {image: 'app:1', depends_on: [wazuh.manager]}}";
    let (stack, findings) = FakeInputs::of(text).stack();
    assert_eq!(super::shown(&findings), "");
    let spec = &stack.services["wazuh.manager"].spec;
    assert_eq!(spec.name, "shop_wazuh-manager");
    assert_eq!(spec.task.networks[0].aliases, ["wazuh.manager"]);
    let twice = FakeInputs::of(&text.replace("web", "wazuh-manager")).says();
    assert!(twice.contains("would get the same name"), "{twice}");
}
