//! Tables of Swarms, and what the plans make of them.

use std::{collections::BTreeMap, io::Write as _, time::Duration};

use base64::{Engine, prelude::BASE64_STANDARD};
use flate2::{Compression, write::GzEncoder};
use muster_proto::v1;
use muster_types::{
    file::{FileKind, FileMount, FilePin},
    id::{FileId, NodeId},
    network::{NetworkAttachment, NetworkSpec},
    node::{Availability, NodeState, Role},
    service::{Mode, ServiceSpec},
    task::Slot,
    time::Timestamp,
    version::Revision,
};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::{
    AnonymousVolumes::{Discard, Protect},
    copy::CopyPlan,
    switch::{SwitchGroup, SwitchPlan},
    undo::UndoPlan,
};
use crate::{
    commands::import::{journal::SwitchJournal, survey::SwarmSurvey, swarm::SwarmService},
    view::{NodeView, ServiceView},
};

fn read<T: DeserializeOwned>(json: Value) -> T {
    serde_json::from_value(json).expect("an object of Docker")
}

fn muster_node(number: u32) -> NodeView {
    let description = v1::NodeDescription {
        hostname: format!("host{number}"),
        engine: "docker".to_owned(),
        resources: Some(v1::Resources::default()),
        ..Default::default()
    };
    NodeView {
        system_memory: None,
        public_ips: Vec::new(),
        id: NodeId::from_bits(number.into()).to_string(),
        version: 1,
        created_at: Timestamp::from_millis(0),
        updated_at: Timestamp::from_millis(0),
        role: Role::Worker,
        availability: Availability::Active,
        labels: BTreeMap::new(),
        description: Some(description.try_into().expect("a description")),
        address: String::new(),
        state: NodeState::Ready,
        leader: false,
        manager: None,
        last_seen: None,
        certificate_expires_at: None,
        closed_ports: Vec::new(),
    }
}

fn add_own(survey: &mut SwarmSurvey, spec: ServiceSpec) {
    let service = ServiceView {
        id: format!("own-{}", spec.name),
        version: 1,
        created_at: Timestamp::from_millis(0),
        updated_at: Timestamp::from_millis(0),
        spec,
        previous: None,
        ports: Vec::new(),
        virtual_addresses: Vec::new(),
        template_version: 1,
        rollout: None,
        run: None,
        limits: None,
        closed_ports: Vec::new(),
    };
    let name = service.spec.name.clone();
    survey.muster_services.insert(name, service);
}

fn spec(mode: Value, mounts: Value) -> Value {
    json!({
        "Name": "db",
        "Labels": null,
        "Mode": mode,
        "Unknown": 7,
        "TaskTemplate": {
            "ContainerSpec": {"Mounts": mounts},
            "Networks": [{"Target": "net1"}],
        },
    })
}

fn replicated(replicas: u32, mounts: Value) -> Value {
    spec(json!({"Replicated": {"Replicas": replicas}}), mounts)
}

fn volume() -> Value {
    let labels = json!({"com.docker.stack.namespace": "shop"});
    json!([{"Type": "volume", "Source": "data", "Target": "/db", "VolumeOptions": {"Labels": labels}}])
}

/// Slot, number of the host, and state.
type TaskRow = (u32, u32, &'static str);

/// Returns three hosts in both clusters, and the service `db`, which is imported. Its tasks have just changed.
fn swarm(mut spec: Value, tasks: &[TaskRow]) -> SwarmSurvey {
    let digest = "a".repeat(64);
    spec["TaskTemplate"]["ContainerSpec"]["Image"] = format!("db:1@sha256:{digest}").into();
    let mut survey = SwarmSurvey {
        now: Duration::from_secs(61),
        services: vec![read(json!({"ID": "s1", "Spec": spec}))],
        muster_networks: [("back".to_owned(), NetworkSpec::new("back"))].into(),
        ..SwarmSurvey::default()
    };
    let network = json!({"Id": "net1", "Name": "back", "Driver": "overlay", "Labels": null});
    survey.networks.insert("net1".to_owned(), read(network));
    for number in [1, 2, 3] {
        let id = format!("n{number}");
        let hostname = format!("host{number}");
        let description = json!({"Hostname": hostname});
        let spec = json!({"Availability": "active"});
        let status = json!({"State": "ready"});
        let node = json!({"ID": id, "Spec": spec, "Description": description, "Status": status});
        survey
            .nodes
            .insert(id, (read(node), Some(muster_node(number))));
        survey.muster_nodes.push(muster_node(number));
    }
    for (index, (slot, host, state)) in tasks.iter().enumerate() {
        let id = format!("t{index}");
        survey.tasks.push(read(json!({
            "ID": id,
            "ServiceID": "s1",
            "NodeID": format!("n{host}"),
            "Slot": slot,
            "CreatedAt": format!("1970-01-01T00:00:0{index}.5Z"),
            "Spec": spec["TaskTemplate"],
            "Status": {
                "Timestamp": "1970-01-01T00:01:00Z",
                "State": state,
                "ContainerStatus": {"ContainerID": "c"},
            },
        })));
        let container = survey.tasks.last().expect("a task").container_id();
        survey
            .container_volumes
            .insert(container.to_owned(), Vec::new());
    }
    add_own(&mut survey, ServiceSpec::new("db", "db:1").held());
    survey
}

fn plan(survey: &SwarmSurvey) -> Result<SwitchPlan, String> {
    SwitchGroup::find(survey, "db", Protect)?.plan("db")
}

fn findings(survey: &SwarmSurvey) -> String {
    CopyPlan::new(survey, Protect).report.join("\n")
}

/// Carries out the switch.
fn switched(mut survey: SwarmSurvey) -> SwarmSurvey {
    let group = SwitchGroup::find(&survey, "db", Protect).expect("a group");
    let saved: Vec<_> = group.services.iter().map(|one| one.saved.clone()).collect();
    let plan = group.plan("db").expect("a plan");
    let config = json!({"ID": "j", "Spec": SwitchJournal::config(&saved).expect("a config")});
    survey.journals.extend(SwitchJournal::read(&read(config)));
    survey
        .services
        .retain(|one| !plan.removals.contains(&one.id));
    survey.tasks.clear();
    for start in plan.starts {
        add_own(&mut survey, start.spec);
    }
    survey
}

#[test]
fn volumes_without_a_name_need_the_flag() {
    let unnamed = json!([{"Type": "volume", "Target": "/cache"}]);
    let rows = [
        (
            volume(),
            Some("/db/data"),
            Some("at /db/data on host host2"),
        ),
        (volume(), Some("/db/"), None),
        (unnamed, Some("/cache"), Some("at /cache on host host2")),
        (volume(), None, Some("it is unknown whether")),
    ];
    for (mounts, declared, obstacle) in rows {
        let mut survey = swarm(replicated(1, mounts), &[(1, 2, "running")]);
        let found = declared.map(|path| {
            (
                survey.tasks[0].container_id().to_owned(),
                vec![path.to_owned()],
            )
        });
        survey.container_volumes = found.into_iter().collect();
        let said = plan(&survey).err();
        assert_eq!(said.is_some(), obstacle.is_some(), "{said:?}");
        assert!(said.unwrap_or_default().contains(obstacle.unwrap_or("")));
        assert_eq!(CopyPlan::new(&survey, Discard).blocked, 0);
    }
}

#[test]
fn slots_start_on_their_hosts() {
    let rows: [(u32, Vec<TaskRow>, Vec<u32>); 4] = [
        (1, vec![(1, 2, "running")], vec![2]),
        (1, vec![(1, 2, "running"), (1, 1, "failed")], vec![2]),
        (2, vec![(1, 2, "running"), (2, 1, "running")], vec![2, 1]),
        (2, vec![(2, 2, "running"), (5, 1, "running")], vec![1, 2]),
    ];
    for (replicas, tasks, hosts) in rows {
        let plan = plan(&swarm(replicated(replicas, Value::Null), &tasks)).expect("a plan");
        let origin = plan.starts[0].spec.runs.origin().expect("an origin");
        let nodes: Vec<_> = origin.nodes.values().map(ToString::to_string).collect();
        let expected: Vec<_> = hosts.into_iter().map(|host| muster_node(host).id).collect();
        assert_eq!(nodes, expected, "{tasks:?}");
    }
}

#[test]
fn data_on_a_host_is_named_and_needs_that_host() {
    let bind = json!([{"Type": "bind", "Source": "/srv/files", "Target": "/db"}]);
    let rows = [
        (1, volume(), "volume data stays on host host2"),
        (2, volume(), "nothing pins data on host host2"),
        (1, bind.clone(), "/srv/files on host host2 pins it"),
        (2, bind, "nothing pins /srv/files on host host2"),
    ];
    for (replicas, mounts, finding) in rows {
        let mut survey = swarm(replicated(replicas, mounts), &[(1, 2, "running")]);
        assert!(findings(&survey).contains(finding), "{}", findings(&survey));
        plan(&survey).expect("a plan");
        survey.nodes.get_mut("n2").expect("a node").1 = None;
        assert!(plan(&survey).expect_err(finding).contains("host2"));
    }
}

#[test]
fn the_switch_needs_no_more_tasks_than_swarm_ran() {
    let global = || spec(json!({"Global": {}}), Value::Null);
    let scaled = |replicas| replicated(replicas, Value::Null);
    let rows: [(Value, Vec<TaskRow>, usize, bool); 6] = [
        (global(), vec![], 0, true),
        (
            global(),
            vec![(0, 1, "running"), (0, 2, "running")],
            2,
            false,
        ),
        (scaled(1), vec![(1, 1, "failed")], 0, true),
        (
            scaled(1),
            vec![(1, 1, "failed"), (1, 1, "running")],
            0,
            true,
        ),
        (
            scaled(2),
            vec![(1, 1, "running"), (2, 1, "pending")],
            1,
            true,
        ),
        (
            scaled(1),
            vec![(1, 1, "shutdown"), (1, 1, "running")],
            1,
            false,
        ),
    ];
    for (spec, tasks, needed, is_named) in rows {
        let survey = swarm(spec, &tasks);
        let plan = plan(&survey).expect("a plan");
        assert_eq!(plan.starts[0].needed, Some(needed), "{tasks:?}");
        assert_eq!(plan.probes.len(), needed.min(1), "{tasks:?}");
        assert_eq!(
            findings(&survey).contains("the switch waits for no"),
            is_named
        );
    }
}

#[test]
fn a_probe_has_no_data_and_the_spec_has_no_label_on_its_volume() {
    let plan = plan(&swarm(replicated(1, volume()), &[(1, 2, "running")])).expect("a plan");
    let probe = &plan.probes[0].spec;
    assert!(probe.task.container.mounts.is_empty() && probe.task.networks.is_empty());
    assert_eq!(probe.task.placement.constraints[0].value, muster_node(2).id);
    muster_types::validate::service_spec(probe, 0).expect("a valid probe");
    assert_eq!(plan.pins["data"], muster_node(2).id);
    let mount = &plan.starts[0].spec.task.container.mounts[0];
    assert_eq!(
        mount.source,
        muster_types::mount::MountSource::volume("data")
    );
}

#[test]
fn only_what_has_succeeded_is_imported_as_complete() {
    let job = || spec(json!({"ReplicatedJob": {}}), Value::Null);
    let mut seed = replicated(1, Value::Null);
    seed["TaskTemplate"]["RestartPolicy"] = json!({"Condition": "none"});
    let once = Mode::ReplicatedJob {
        completions: 1,
        max_concurrent: None,
    };
    let rows = [
        (job(), "complete", Some(once)),
        (job(), "failed", None),
        (job(), "running", None),
        (seed, "complete", Some(Mode::Replicated { replicas: 0 })),
    ];
    for (spec, state, mode) in rows {
        let plan = plan(&swarm(spec, &[(1, 1, state)])).ok();
        assert_eq!(plan.as_ref().map(|plan| plan.starts[0].spec.mode), mode);
        if let Some(plan) = plan {
            let origin = plan.starts[0].spec.runs.origin().expect("an origin");
            assert!(origin.is_complete && plan.removals.is_empty());
        }
    }
}

#[test]
fn the_undo_lists_what_has_changed() {
    type Edit = fn(&mut ServiceSpec);
    let rows: [(Edit, &str); 5] = [
        (|_| {}, ""),
        (|spec| spec.task.container.image = "db:2".to_owned(), "db:2"),
        (
            |spec| spec.task.container.env.push("A=1".to_owned()),
            "environment.A",
        ),
        (
            |spec| spec.name = "late".to_owned(),
            "service late has joined",
        ),
        (
            |spec| {
                let mut file = FileMount::new(FileKind::Secret, "key");
                file.pin = Some(FilePin {
                    file_id: FileId::from_bits(1),
                    revision: Revision::FIRST,
                });
                spec.task.container.files.push(file);
            },
            "secret key has new content",
        ),
    ];
    for (edit, change) in rows {
        let mut survey = switched(swarm(replicated(1, volume()), &[(1, 2, "running")]));
        let mut spec = survey.muster_services["db"].spec.clone();
        let back = NetworkAttachment {
            network: "back".to_owned(),
            aliases: Vec::new(),
        };
        assert_eq!(spec.task.networks, [back]);
        edit(&mut spec);
        add_own(&mut survey, spec);
        let plan = UndoPlan::new(&survey, &survey.journals[0]).expect("a plan");
        let changes = plan.changes.join("\n");
        assert_eq!(changes.is_empty(), change.is_empty(), "{changes}");
        assert!(changes.contains(change), "{changes}");
        let placement = &plan.creations["db"]["TaskTemplate"]["Placement"];
        assert_eq!(placement["Constraints"], json!(["node.id==n2"]));
    }
}

#[test]
fn a_journal_of_a_released_version_is_resumed_and_undone() {
    let mut survey = swarm(replicated(2, Value::Null), &[]);
    let saved = Value::from(survey.services.remove(0).spec);
    let mut packed = GzEncoder::new(Vec::new(), Compression::default());
    let content = json!([{"ID": "s1", "Spec": saved}]).to_string();
    packed.write_all(content.as_bytes()).expect("memory");
    let data = BASE64_STANDARD.encode(packed.finish().expect("memory"));
    let config = json!({"ID": "j", "Spec": {"Data": data}});
    survey.journals.extend(SwitchJournal::read(&read(config)));

    let resumed = plan(&survey).expect("a plan");
    assert!(resumed.probes.is_empty() && resumed.removals.is_empty());
    assert_eq!(resumed.starts[0].needed, Some(2));
    let undone = UndoPlan::new(&survey, &survey.journals[0]).expect("a plan");
    assert_eq!(undone.creations["db"], saved);
}

#[test]
fn a_held_service_goes_with_swarms_unless_a_journal_has_it() {
    let orphans = |survey: &SwarmSurvey| CopyPlan::new(survey, Protect).orphans.len();
    let mut survey = swarm(replicated(1, Value::Null), &[(1, 1, "running")]);
    assert_eq!(orphans(&survey), 0);
    survey = switched(survey);
    add_own(&mut survey, ServiceSpec::new("db", "db:1").held());
    assert_eq!(orphans(&survey), 0);
    survey.journals.clear();
    assert_eq!(orphans(&survey), 1);
}

fn is_switched(survey: &SwarmSurvey) -> bool {
    SwitchGroup::find(survey, "db", Protect)
        .expect("a group")
        .is_switched()
}

fn undo(survey: &SwarmSurvey) -> Result<UndoPlan, String> {
    UndoPlan::new(survey, &survey.journals[0])
}

#[test]
fn only_a_switch_that_has_not_finished_is_resumed() {
    type Edit = fn(&mut SwarmSurvey);
    fn edit_spec(survey: &mut SwarmSurvey, edit: fn(ServiceSpec) -> ServiceSpec) {
        let spec = survey.muster_services["db"].spec.clone();
        add_own(survey, edit(spec));
    }
    let untouched: Edit = |_| {};
    let removed: Edit = |survey| survey.muster_services.clear();
    let held: Edit = |survey| edit_spec(survey, ServiceSpec::held);
    let scaled: Edit = |survey| {
        edit_spec(survey, |spec| ServiceSpec {
            mode: Mode::Replicated { replicas: 7 },
            ..spec
        })
    };
    let rows = [
        (Some(false), untouched, false, ""),
        (Some(false), removed, false, ""),
        (Some(false), scaled, false, "7"),
        (Some(true), untouched, true, ""),
        (Some(true), removed, true, "service db: it was removed"),
        (Some(true), held, false, ""),
        (None, untouched, true, ""),
    ];
    for (row, (is_finished, edit, expected, change)) in rows.into_iter().enumerate() {
        let mut survey = switched(swarm(replicated(1, Value::Null), &[(1, 1, "running")]));
        assert_eq!(survey.journals[0].is_finished, Some(false));
        survey.journals[0].is_finished = is_finished;
        edit(&mut survey);
        assert_eq!(is_switched(&survey), expected, "row {row}");
        let changes = undo(&survey).expect("a plan").changes.join("\n");
        assert!(
            changes.is_empty() == change.is_empty() && changes.contains(change),
            "row {row}: {changes}"
        );
    }
}

/// Adds a task of Muster's `db`.
fn add_task(survey: &mut SwarmSurvey, slot: u32, host: u32) {
    let task = v1::Task {
        service_name: "db".to_owned(),
        slot: Some((&Slot::Number(slot)).into()),
        node_id: Some(muster_node(host).id),
        spec: Some((&survey.muster_services["db"].spec.task).into()),
        desired: v1::DesiredState::Running.into(),
        status: Some(v1::TaskStatus {
            state: v1::TaskState::Running.into(),
            running_at: Some(1),
            ..Default::default()
        }),
        ..Default::default()
    };
    survey.muster_tasks.push(task.try_into().expect("a task"));
}

#[test]
fn the_undo_keeps_a_service_on_the_hosts_of_its_unpinned_data() {
    let rows: [(&[u32], Result<Value, &str>); 4] = [
        (&[], Ok(json!(["node.hostname!=host3", "node.id!=n3"]))),
        (&[2, 2], Ok(json!(["node.hostname!=host3", "node.id==n2"]))),
        (
            &[1, 3],
            Err("host host3, which does not meet node.hostname!=host3"),
        ),
        (&[2, 9], Ok(json!(["node.hostname!=host3", "node.id==n2"]))),
    ];
    for (hosts, expected) in rows {
        let mut spec = replicated(2, volume());
        spec["TaskTemplate"]["Placement"] = json!({"Constraints": ["node.hostname!=host3"]});
        let mut survey = switched(swarm(spec, &[(1, 1, "running"), (2, 2, "running")]));
        survey.journals[0].is_finished = Some(true);
        for (slot, host) in (1..).zip(hosts) {
            add_task(&mut survey, slot, *host);
        }
        match (undo(&survey), expected) {
            (Ok(plan), Ok(constraints)) => {
                let spec = &plan.creations["db"];
                assert_eq!(
                    spec["TaskTemplate"]["Placement"]["Constraints"],
                    constraints
                );
                let is_listed = plan.changes.join("").contains("does not get its data");
                assert_eq!(is_listed, hosts.contains(&9));
                let again: SwarmService = read(json!({"Spec": spec}));
                let saved = Value::from(again.spec_to_save());
                assert_eq!(
                    saved["TaskTemplate"]["Placement"]["Constraints"],
                    json!(["node.hostname!=host3"])
                );
            }
            (Err(why), Err(part)) => assert!(why.contains(part), "{why}"),
            other => panic!("{hosts:?}: {other:?}"),
        }
    }
}

#[test]
fn a_failed_switch_returns_to_swarms_hosts_and_a_repeated_undo_to_the_same() {
    let mut survey = switched(swarm(
        replicated(2, volume()),
        &[(1, 2, "running"), (2, 2, "running")],
    ));
    add_task(&mut survey, 1, 3);
    add_task(&mut survey, 2, 3);
    let hosts = |survey: &SwarmSurvey| {
        undo(survey).expect("a plan").hosts["db"]
            .clone()
            .into_iter()
            .collect::<Vec<_>>()
    };
    assert_eq!(hosts(&survey), ["n2"]);
    survey.journals[0].is_finished = Some(true);
    assert_eq!(hosts(&survey), ["n3"]);

    survey.journals[0].undo_hosts = undo(&survey).expect("a plan").hosts;
    let held = survey.muster_services["db"].spec.clone().held();
    add_own(&mut survey, held);
    survey.muster_tasks.clear();
    assert_eq!(hosts(&survey), ["n3"]);
}

#[test]
fn data_needs_its_host_in_every_mode_and_state() {
    let bind = || json!([{"Type": "bind", "Source": "/srv/files", "Target": "/db"}]);
    let mut nightly = replicated(1, bind());
    nightly["Labels"] =
        json!({"swarm.cronjob.enable": "true", "swarm.cronjob.schedule": "0 3 * * *"});
    let rows = [
        (spec(json!({"Global": {}}), volume()), (0, 2, "running")),
        (replicated(1, bind()), (1, 2, "failed")),
        (nightly, (1, 2, "complete")),
    ];
    for (spec, task) in rows {
        let mut survey = swarm(spec, &[task]);
        plan(&survey).expect("a plan");
        survey.nodes.get_mut("n2").expect("a node").1 = None;
        assert!(
            plan(&survey)
                .expect_err(task.2)
                .contains("has data on host host2")
        );
    }
}

#[test]
fn a_stopped_container_keeps_its_volume_without_a_name() {
    let unnamed = || replicated(1, json!([{"Type": "volume", "Target": "/db"}]));
    let said = plan(&swarm(unnamed(), &[(1, 2, "failed")])).expect_err("an obstacle");
    assert!(said.contains("at /db on host host2;"), "{said}");
    let said =
        plan(&swarm(unnamed(), &[(1, 2, "failed"), (1, 1, "running")])).expect_err("an obstacle");
    assert!(said.contains("at /db on host host1;"), "{said}");
}

#[test]
fn a_volume_that_cannot_be_pinned_is_known_before_the_switch() {
    use v1::volume::Storage;
    for (storage, pins) in [
        (Storage::Unspecified, Some(1)),
        (Storage::Shared, Some(0)),
        (Storage::UnknownDevice, None),
    ] {
        let mut survey = swarm(replicated(1, volume()), &[(1, 2, "running")]);
        survey.muster_volumes.push(v1::Volume {
            name: "data".to_owned(),
            storage: storage.into(),
            ..Default::default()
        });
        assert_eq!(
            plan(&survey).ok().map(|plan| plan.pins.len()),
            pins,
            "{storage:?}"
        );
    }
}

#[test]
fn a_deployment_during_the_pull_is_noticed() {
    let [before, moved, scaled] = [(1, 1), (1, 2), (2, 1)]
        .map(|(replicas, host)| swarm(replicated(replicas, Value::Null), &[(1, host, "running")]));
    let [before, moved, scaled] = [&before, &moved, &scaled]
        .map(|survey| SwitchGroup::find(survey, "db", Protect).expect("a group"));
    assert_eq!(moved.changed_since(&before), None);
    assert_eq!(scaled.changed_since(&before).as_deref(), Some("db"));
}

#[test]
fn a_job_with_a_task_that_waits_has_not_finished() {
    let job = spec(json!({"ReplicatedJob": {}}), Value::Null);
    let said = plan(&swarm(job, &[(1, 1, "failed"), (1, 1, "pending")])).expect_err("an obstacle");
    assert!(said.contains("still running"), "{said}");
}

#[test]
fn the_undo_stops_nothing_unless_swarm_can_use_the_host_with_the_data() {
    for (state, availability) in [("down", "active"), ("ready", "drain"), ("ready", "pause")] {
        let mut survey = switched(swarm(replicated(2, volume()), &[(1, 2, "running")]));
        let (node, _) = survey.nodes.get_mut("n2").expect("a node");
        node.status.state = state.to_owned();
        node.spec.availability = availability.to_owned();
        assert!(undo(&survey).expect("a failed switch").hosts["db"].contains("n2"));
        survey.journals[0].is_finished = Some(true);
        assert!(
            undo(&survey)
                .expect_err(availability)
                .contains("host2, which is not ready and active")
        );
    }
}

#[test]
fn an_internal_network_does_not_become_an_open_one_of_the_same_name() {
    let mut survey = swarm(replicated(1, Value::Null), &[(1, 1, "running")]);
    survey.networks.get_mut("net1").expect("a network").internal = true;
    assert!(
        plan(&survey)
            .expect_err("an obstacle")
            .contains("is internal")
    );
}

#[test]
fn a_task_that_starts_or_has_just_followed_a_failure_is_waited_for() {
    let rows: [(&[TaskRow], u64, &[&str]); 5] = [
        (&[(1, 1, "running")], 61, &[]),
        (&[(1, 1, "failed")], 61, &[]),
        (&[(1, 1, "starting")], 70, &["t0"]),
        (&[(1, 1, "failed"), (1, 1, "running")], 61, &["t1"]),
        (&[(1, 1, "failed"), (1, 1, "running")], 70, &[]),
    ];
    for (tasks, now, expected) in rows {
        let survey = swarm(replicated(1, Value::Null), tasks);
        assert_eq!(
            super::service::unsettled_tasks(&survey.tasks, "s1", Duration::from_secs(now)),
            expected
        );
    }
}
