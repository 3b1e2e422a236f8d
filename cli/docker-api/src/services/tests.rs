//! Services that clients write, read and write back.

use std::time::Duration;

use muster_core::{
    apply::apply,
    command::{Command, CommandEntry},
    state::{CommandOutcome, LogPosition},
};
use muster_types::{
    container::ContainerSpec,
    endpoint::{PortConfig, Protocol, PublishMode},
    health::{HealthCheck, HealthPolicy, HealthTiming, Probe},
    id::{NetworkId, ServiceId},
    isolation::OnIsolation,
    mount::{Mount, MountSource},
    network::{NetworkAttachment, NetworkSpec},
    rollout::{UpdateConfig, UpdateOrder},
    time::Timestamp,
    version::Term,
};
use proptest::prelude::*;
use serde_json::{Value, json};

use super::*;
use crate::version::ApiVersion;

const NETWORK: NetworkId = NetworkId::from_bits(7);

/// Returns the state of a cluster with the network `app` and this service.
pub(crate) fn state(spec: ServiceSpec) -> State {
    let mut state = State::default();
    let commands = [
        Command::CreateCluster {
            id: muster_types::id::ClusterId::from_bits(1),
            spec: muster_types::cluster::ClusterSpec::default(),
            node_id: muster_types::id::NodeId::from_bits(1),
            node: muster_types::node::NodeSpec {
                role: muster_types::node::Role::Manager,
                ..muster_types::node::NodeSpec::default()
            },
            address: "10.0.0.1:7377".to_owned(),
            trust: muster_fixtures::initial_trust(),
        },
        Command::CreateNetwork {
            id: NETWORK,
            spec: Box::new(NetworkSpec::new("app")),
        },
        Command::CreateService {
            id: ServiceId::from_bits(2),
            spec: Box::new(spec),
        },
    ];
    for (command, index) in commands.into_iter().zip(1..) {
        let at = LogPosition {
            term: Term(1),
            index,
        };
        let entry = CommandEntry::new(Timestamp::from_millis(index * 1_000), None, command);
        let (outcome, _) = apply(&mut state, at, &entry);
        assert!(
            matches!(outcome, CommandOutcome::Done { .. }),
            "{outcome:?}"
        );
    }
    state
}

/// Returns the spec of a state's service as clients read it.
fn read_by_client(state: &State) -> Value {
    let service = state.services().next().expect("a service");
    Specs::new(state, ApiVersion::NEWEST)
        .spec(&service.spec, LeftOut::Missing)
        .expect("a spec")
}

/// Returns the spec after a client has written this one.
fn written_back(state: &State, written: Value) -> Result<ServiceSpec, ApiError> {
    let base = &state.services().next().expect("a service").spec;
    let base = CurrentSpec {
        spec: base,
        shown: serde_json::from_value(read_by_client(state)).expect("a spec"),
    };
    let written = serde_json::from_value(written).expect("a spec");
    let read = read_spec(written, Some(&base), state)?;
    remembered(read, state).map(|(spec, _)| spec)
}

/// Returns the spec of a new service that a client wrote.
fn created(written: Value) -> Result<(ServiceSpec, Vec<String>), ApiError> {
    let written =
        serde_json::from_value(written).map_err(|error| ApiError::malformed(error.to_string()))?;
    let state = state(ServiceSpec::new("other", "other:1"));
    remembered(read_spec(written, None, &state)?, &state)
}

/// Returns a service with everything for which Docker has no place, or another form.
fn with_own_settings() -> ServiceSpec {
    let mut spec = ServiceSpec::new("web", "web:1");
    spec.update = UpdateConfig {
        canary: 2,
        progress_deadline: Duration::from_secs(90),
        order: UpdateOrder::Auto,
        max_failure_ratio: 0.1,
        ..UpdateConfig::default()
    };
    spec.endpoint.ports = vec![PortConfig {
        protocol: Protocol::Udp,
        target: 53,
        published: 5353,
        mode: PublishMode::Host,
        host_ip: Some([10, 0, 0, 1].into()),
    }];
    let container = &mut spec.task.container;
    container.health = HealthPolicy::Check(HealthCheck::new(Probe::Http {
        port: 8000,
        path: "/healthz".to_owned(),
    }));
    container.hosts = vec!["db:10.0.0.5".to_owned(), "v6:fd00::1".to_owned()];
    container.stop_grace_period = ContainerSpec::STOP_GRACE_PERIOD * 3;
    container.mounts = vec![Mount {
        source: MountSource::Tmpfs {
            size_bytes: 0,
            mode: Some(0),
            options: Vec::new(),
        },
        target: "/tmp".to_owned(),
        read_only: false,
    }];
    spec.task.on_isolation = OnIsolation::Stop;
    spec.task.networks = vec![NetworkAttachment {
        network: "app".to_owned(),
        aliases: vec!["www".to_owned()],
    }];
    spec
}

#[test]
fn a_client_that_cannot_see_the_addresses_of_ports_changes_none() {
    let ports = |all: &str| -> Vec<PortConfig> {
        let each = all.split(' ').map(muster_types::parse::port);
        let mut ports: Vec<_> = each.flat_map(|one| one.expect("a port")).collect();
        ports.sort();
        ports
    };
    for (before, written, after) in [
        ("127.0.0.1:1:80", vec![(2, 80)], "127.0.0.1:2:80"),
        ("127.0.0.1:1:80", vec![(1, 81)], "127.0.0.1:1:81"),
        (
            "127.0.0.1:1:80",
            vec![(2, 80), (1, 80)],
            "127.0.0.1:1:80 2:80",
        ),
        (
            "127.0.0.1:1:80 10.0.0.1:1:80",
            vec![(1, 80), (2, 80)],
            "127.0.0.1:1:80 10.0.0.1:1:80 2:80",
        ),
    ] {
        let mut spec = with_own_settings();
        spec.endpoint.ports = ports(before);
        let state = state(spec);
        let mut changed = read_by_client(&state);
        let port = |&(published, target): &(u16, u16)| json!({"PublishedPort": published, "TargetPort": target});
        changed["EndpointSpec"]["Ports"] = written.iter().map(port).collect();
        let mut kept = written_back(&state, changed).expect(before).endpoint.ports;
        kept.sort();
        assert_eq!(kept, ports(after));
    }
}

#[test]
fn own_settings_survive_when_a_client_writes_a_service_back() {
    let spec = with_own_settings();
    let state = state(spec.clone());
    assert_eq!(
        written_back(&state, read_by_client(&state)),
        Ok(spec.clone())
    );

    let mut changed = read_by_client(&state);
    changed["TaskTemplate"]["ContainerSpec"]["Env"] = json!(["A=1"]);
    changed["UpdateConfig"]["Parallelism"] = json!(5);
    let mut expected = spec;
    expected.task.container.env = vec!["A=1".to_owned()];
    expected.update.parallelism = 5;
    assert_eq!(written_back(&state, changed), Ok(expected));
}

#[test]
fn checks_of_muster_have_a_form_that_clients_can_write() {
    let probes = [
        Probe::Http {
            port: 80,
            path: "/".to_owned(),
        },
        Probe::Tcp { port: 5432 },
        Probe::Command {
            argv: vec!["true".to_owned()],
            shell: false,
        },
    ];
    for probe in probes {
        let mut spec = ServiceSpec::new("web", "web:1");
        spec.task.container.health = HealthPolicy::Check(HealthCheck::new(probe));
        let shown = read_by_client(&state(spec.clone()));
        let (read, _) = created(shown).expect("a spec");
        assert_eq!(read.task.container.health, spec.task.container.health);
    }
}

/// The specs are those of the docker command for `service create`, and of Python clients.
#[test]
fn clients_read_what_they_wrote() {
    let specs = [
        json!({
            "Name": "web", "Labels": {}, "Mode": {"Replicated": {"Replicas": 3}},
            "TaskTemplate": {
                "ContainerSpec": {
                    "Image": "web:1",
                    "Init": false,
                    "StopGracePeriod": 10_000_000_000_i64,
                    "DNSConfig": {}
                },
                "Resources": {"Limits": {}, "Reservations": {}},
                "Placement": {"Platforms": [{"Architecture": "amd64", "OS": "linux"}]},
                "ForceUpdate": 0, "Runtime": "container"
            },
            "EndpointSpec": {"Mode": "vip"}
        }),
        json!({
            "Name": "db", "Labels": {"a": "b"}, "Mode": {"Global": {}},
            "UpdateConfig": {
                "Parallelism": 2,
                "Delay": 5_000_000_000_i64,
                "FailureAction": "pause",
                "MaxFailureRatio": 0.3,
                "Order": "stop-first"
            },
            "TaskTemplate": {
                "ContainerSpec": {
                    "Image": "db:1",
                    "Hosts": ["10.0.0.5 one two"],
                    "Isolation": "default",
                    "Privileges": {"NoNewPrivileges": false},
                    "Healthcheck": {"Test": ["CMD-SHELL", "true"], "Interval": 1_000_000_000},
                    "Mounts": [{"Type": "volume", "Source": "data", "Target": "/data", "Consistency": "cached"}],
                    "Ulimits": [{"Name": "nofile", "Soft": 10, "Hard": 20}]
                },
                "Placement": {
                    "Constraints": ["node.role == manager"],
                    "Preferences": [{"Spread": {"SpreadDescriptor": "node.labels.zone"}}]
                },
                "Networks": [{"Target": NETWORK.to_string()}],
                "ForceUpdate": 0, "Runtime": "container"
            }
        }),
    ];
    for mut written in specs {
        let (spec, warnings) = created(written.clone()).expect("a spec");
        assert_eq!(warnings, Vec::<String>::new());
        written["TaskTemplate"]["ContainerSpec"]["Isolation"] = json!("default");
        assert_eq!(read_by_client(&state(spec)), written);
    }
}

#[test]
fn fields_that_swarm_always_shows_are_always_there() {
    let one_job = json!({"ReplicatedJob": {"MaxConcurrent": 1, "TotalCompletions": 1}});
    for (written, shown) in [
        (json!({}), json!({"Replicated": {"Replicas": 1}})),
        (json!({"ReplicatedJob": {}}), one_job),
        (
            json!({"ReplicatedJob": {"MaxConcurrent": 2}}),
            json!({"ReplicatedJob": {"MaxConcurrent": 2, "TotalCompletions": 2}}),
        ),
        (
            json!({"ReplicatedJob": {"TotalCompletions": 5}}),
            json!({"ReplicatedJob": {"MaxConcurrent": 1, "TotalCompletions": 5}}),
        ),
    ] {
        let template = json!({"ContainerSpec": {"Image": "web:1"}, "RestartPolicy": {}});
        let (spec, _) = created(json!({"Name": "web", "Mode": written, "TaskTemplate": template}))
            .expect("a spec");
        let read = read_by_client(&state(spec));
        assert_eq!(read["Mode"], shown);
        assert_eq!(read["TaskTemplate"]["RestartPolicy"]["MaxAttempts"], 0);
    }
}

#[test]
fn no_new_privileges_is_a_choice_unless_the_client_always_sends_it() {
    let of_go = |is_on: bool| json!({"CredentialSpec": null, "SELinuxContext": null, "NoNewPrivileges": is_on});
    for (privileges, choice) in [
        (json!(null), None),
        (json!({"NoNewPrivileges": true}), Some(true)),
        (json!({"NoNewPrivileges": false}), Some(false)),
        (of_go(true), Some(true)),
        (of_go(false), None),
    ] {
        let container = json!({"Image": "web:1", "Privileges": privileges});
        let (spec, warnings) =
            created(json!({"Name": "web", "TaskTemplate": {"ContainerSpec": container}}))
                .expect("a spec");
        assert_eq!(
            (spec.task.container.no_new_privileges, warnings),
            (choice, Vec::new())
        );
    }
}

#[test]
fn what_a_client_leaves_out_is_filled_in_on_request() {
    let (spec, _) =
        created(json!({"Name": "web", "TaskTemplate": {"ContainerSpec": {"Image": "web:1"}}}))
            .expect("a spec");
    let state = state(spec);
    assert_eq!(read_by_client(&state).get("RollbackConfig"), None);
    let service = state.services().next().expect("a service");
    let filled_in = Specs::new(&state, ApiVersion::NEWEST)
        .spec(&service.spec, LeftOut::FilledIn)
        .expect("a spec");
    assert_eq!(filled_in["RollbackConfig"]["Parallelism"], 1);
}

#[test]
fn wrong_settings_are_rejected_and_those_without_effect_reported() {
    let try_container = |container: Value| {
        let created = created(json!({"Name": "web", "TaskTemplate": {"ContainerSpec": container}}));
        created
            .map(|(_, warnings)| warnings.len())
            .map_err(|rejected| rejected.status.as_u16())
    };
    assert_eq!(try_container(json!({"Image": "web:1"})), Ok(0));
    assert_eq!(
        try_container(json!({"Image": "web:1", "Privileges": {"Seccomp": {"Mode": "unconfined"}}})),
        Ok(1)
    );
    for restriction in [
        json!({"Seccomp": {"Mode": "custom", "Profile": "e30="}}),
        json!({"SELinuxContext": {"Type": "svirt_apache_t"}}),
    ] {
        let container = json!({"Image": "web:1", "Privileges": restriction});
        assert_eq!(try_container(container), Err(501));
    }
    assert_eq!(
        try_container(json!({"Image": "web:1", "Healthcheck": {"Test": ["PING"]}})),
        Err(400)
    );
    assert_eq!(
        try_container(json!({"Image": "web:1", "Hosts": ["10.0.0.5"]})),
        Err(400)
    );
    assert_eq!(
        try_container(json!({"Image": "web:1", "StopGracePeriod": -1})),
        Err(400)
    );
    assert_eq!(
        try_container(json!({"Image": "web:1", "Env": "A=1"})),
        Err(400)
    );
    assert_eq!(
        try_container(json!({"Image": "web:1", "Mounts": [{"Type": "npipe"}]})),
        Err(501)
    );
}

proptest! {
    /// A part of the spec that a client changes never changes another part.
    #[test]
    fn any_timing_survives(
        interval in 0..u64::MAX / 2_000_000,
        retries in proptest::option::of(any::<u32>()),
        attempts in proptest::option::of(any::<u32>())
    ) {
        let mut spec = ServiceSpec::new("web", "web:1");
        spec.task.container.health_timing = HealthTiming {
            interval: Some(Duration::from_millis(interval)),
            retries,
            ..HealthTiming::default()
        };
        spec.task.restart.max_attempts = attempts;
        let state = state(spec.clone());
        let mut changed = read_by_client(&state);
        changed["Labels"]["a"] = json!("b");
        spec.labels.insert("a".to_owned(), "b".to_owned());
        prop_assert_eq!(written_back(&state, changed), Ok(spec));
    }
}

#[test]
fn fuzz_service_bodies() {
    let state = state(with_own_settings());
    let numbers = json!({
        "name": "db", "mode": {"replicated": {"replicas": 3}},
        "TaskTemplate": {
            "ContainerSpec": {"Image": "db:1", "Ulimits": [{"Name": "nofile", "Soft": 10, "Hard": 20}]},
            "Resources": {"Limits": {"NanoCPUs": 500_000_000, "MemoryBytes": 67_108_864}},
            "RestartPolicy": {"Condition": "any", "Delay": 1_000_000_000, "MaxAttempts": 3},
            "Placement": {"Constraints": ["node.role == manager"], "MaxReplicas": 2}
        }
    });
    let samples = [read_by_client(&state).to_string(), numbers.to_string()];
    muster_fuzz::bytes(&samples, |input| {
        let Ok(written) = crate::any_case::from_slice(input) else {
            return false;
        };
        let parsed = read_spec(written, None, &state);
        let Ok((spec, _)) = parsed.and_then(|parsed| remembered(parsed, &state)) else {
            return false;
        };
        let _ = muster_types::validate::service_spec(&spec, input.len());
        true
    });
}
