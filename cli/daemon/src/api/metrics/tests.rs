//! Everything that a leader reports, in a cluster that has one of each.

use std::{collections::BTreeSet, process::Command as Process, time::Duration};

use expect_test::expect_file;
use muster_agent::metrics::{ContainerCounts, NodeMetrics, PortTraffic};
use muster_core::{
    action::Action,
    apply::apply,
    cluster::liveness::{ClusterView, Liveness},
    command::{Command, CommandEntry, StandbyCommand, VolumeCommand},
    state::LogPosition,
    volumes::standbys::groups,
};
use muster_types::{
    assignment::TaskReport,
    cluster::ClusterSpec,
    endpoint::Protocol,
    id::{ClusterId, NodeId, ServiceId, StandbyId, TaskId, VolumeId},
    mount::{Mount, MountSource, VolumeOptions},
    node::NodeSpec,
    problem::{Problem, ProblemCause, SubjectKind},
    restart::RestartRecord,
    service::{Mode, STACK_LABEL, ServiceSpec},
    standby::{CopyReport, Standby, StandbyReport, label},
    task::{Slot, TaskStatus},
    task_state::{DesiredState, TaskState},
    time::Timestamp,
    timings::TimingCounts,
    version::{Fence, Term, Version},
    volume::ExpectedContent,
};

use super::{
    cluster,
    exposition::Exposition,
    node,
    raft::{self, Follower, RaftMetrics},
    services::{SERVICES_MAX, TaskCounts, count, split},
    tally::Tally,
    *,
};

const DASHBOARD: &str = include_str!("../../../../../deploy/grafana-dashboard.json");
const GUIDE: &str = include_str!("../../../../../docs/metrics.md");

pub(super) fn run(state: &mut State, command: Command) {
    let at = LogPosition {
        term: Term(1),
        index: state.applied().index + 1,
    };
    apply(
        state,
        at,
        &CommandEntry::new(Timestamp::EPOCH, None, command),
    );
}

fn id(number: usize) -> u128 {
    u128::try_from(number).expect("a small number")
}

/// Returns a cluster with the nodes 1 and 2 and this many services with two replicas each. The first task of
/// each service runs on node 1, and the second one starts on node 2.
pub(super) fn cluster_of(services: usize) -> State {
    let mut state = State::default();
    let spec = NodeSpec::default();
    run(
        &mut state,
        Command::CreateCluster {
            id: ClusterId::from_bits(1),
            spec: ClusterSpec::default(),
            node_id: NodeId::from_bits(1),
            node: spec.clone(),
            address: "10.0.0.1:7377".to_owned(),
            trust: muster_fixtures::initial_trust(),
        },
    );
    let other = NodeId::from_bits(2);
    let admission = muster_fixtures::admission(&state, other, spec, "10.0.0.2:7377");
    run(&mut state, admission);
    for number in 1..=services {
        create(&mut state, number);
    }
    state
}

fn create(state: &mut State, number: usize) {
    let service_id = ServiceId::from_bits(id(number));
    let web = ServiceSpec {
        mode: Mode::Replicated { replicas: 2 },
        ..ServiceSpec::new(format!("web-{number}"), "myapp:1")
    };
    run(
        state,
        Command::CreateService {
            id: service_id,
            spec: Box::new(web),
        },
    );
    let template_version = state.service(service_id).expect("created").template_version;
    let task = |slot: u32| Action::CreateTask {
        id: TaskId::from_bits(id(number) << 8 | u128::from(slot)),
        service_id,
        slot: Slot::Number(slot),
        slot_version: Version(0),
        template_version,
        desired: DesiredState::Running,
        start_after: None,
        restarts: RestartRecord::default(),
        placement: Ok(NodeId::from_bits(slot.into())),
        grants: Vec::new(),
        volumes: Vec::new(),
    };
    run(
        state,
        Command::Execute {
            term: Term(1),
            actions: vec![task(1), task(2)],
        },
    );
    let fence = Fence(state.applied().index);
    let report = |slot: u32, task_state| {
        let task_id = TaskId::from_bits(id(number) << 8 | u128::from(slot));
        let status = TaskStatus::new(task_state, Timestamp::EPOCH, "");
        let report = TaskReport {
            task_id,
            fence,
            status,
        };
        (NodeId::from_bits(slot.into()), report)
    };
    let reports = vec![
        report(1, TaskState::Running),
        report(2, TaskState::Starting),
    ];
    run(state, Command::ReportTasks { reports });
}

/// Begins a rollout.
fn update(state: &mut State, id: ServiceId) {
    let service = state.service(id).expect("a service").clone();
    let mut spec = Box::new(service.spec);
    "myapp:2".clone_into(&mut spec.task.container.image);
    let version = service.version;
    run(state, Command::UpdateService { id, version, spec });
}

fn liveness() -> Liveness {
    let mut liveness = Liveness::default();
    liveness.ready(NodeId::from_bits(1), Default::default());
    liveness.ready(NodeId::from_bits(2), Default::default());
    liveness
}

/// Returns the metrics of a leader.
fn everything() -> Exposition {
    let timings = TimingCounts {
        classes: [3, 2, 1, 0, 0, 0, 0, 1],
        sum: Duration::from_millis(11_020),
    };
    let port = |port, protocol| PortTraffic {
        port,
        protocol,
        accepted: 7,
        open: 2,
        failed: 1,
        waits: timings.clone(),
    };
    let metrics = NodeMetrics {
        routes: Default::default(),
        is_engine_up: true,
        containers: ContainerCounts {
            running: 2,
            stopped: 1,
        },
        ports: vec![
            port(None, Protocol::Tcp),
            port(Some(80), Protocol::Tcp),
            port(Some(53), Protocol::Udp),
        ],
        closed_ports: 1,
        is_connected: true,
    };
    let follower = Follower {
        node_id: NodeId::from_bits(2),
        hostname: "host2".to_owned(),
        is_responsive: true,
        lag: 3,
    };
    let raft = RaftMetrics {
        is_leader: true,
        has_leader: true,
        term: 4,
        last: 120,
        applied: 119,
        writes: timings,
        followers: vec![follower],
    };
    let disk = Space {
        free_bytes: 3 << 30,
        total_bytes: 8 << 30,
    };
    let mut out = Exposition::default();
    let mut state = cluster_of(2);
    update(&mut state, ServiceId::from_bits(2));
    node::write_host(&mut out, "1.2.3", Some(disk));
    node::write(&mut out, &metrics);
    raft::write(&mut out, &raft);
    Tally::default().write(&mut out, &state);
    cluster::write(&mut out, &state, &liveness());
    super::backups::write(&mut out, &state, state.stamped());
    let view = ClusterView {
        state: &state,
        liveness: &liveness(),
        now: state.stamped(),
    };
    super::standbys::write(&mut out, view);
    let cause = ProblemCause::RouteFailing {
        route: "shop.test".to_owned(),
        errors: 60,
        requests: 60,
    };
    let failing = Problem {
        impaired: vec!["shop.test".to_owned()],
        ..Problem::new(SubjectKind::Service, "web-1", cause)
    };
    super::problems::write(&mut out, &[failing]);
    super::routes::write_certificates(&mut out, &state, &Default::default(), state.stamped());
    out
}

/// Returns the words in a string that look like names of Muster's metrics.
fn names(text: &str) -> BTreeSet<&str> {
    let words = text.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_');
    words.filter(|word| word.starts_with("muster_")).collect()
}

/// Returns the names of all series.
fn series(metrics: &str) -> BTreeSet<&str> {
    let lines = metrics.lines().filter(|line| !line.starts_with('#'));
    lines
        .filter_map(|line| line.split(['{', ' ']).next())
        .collect()
}

#[test]
fn a_leader_reports_this() {
    expect_file!["leader.txt"].assert_eq(&everything().into_text());
}

#[test]
fn the_dashboard_and_the_guide_know_the_metrics() {
    let metrics = everything().into_text();
    let series = series(&metrics);
    let exposition = everything();
    let families: BTreeSet<&str> = exposition.names().collect();
    let unknown: Vec<_> = names(DASHBOARD).difference(&series).copied().collect();
    assert!(unknown.is_empty(), "the dashboard shows {unknown:?}");
    let known = &series | &families;
    let unknown: Vec<_> = names(GUIDE).difference(&known).copied().collect();
    assert!(unknown.is_empty(), "the guide explains {unknown:?}");
    let missing: Vec<_> = families.difference(&names(GUIDE)).copied().collect();
    assert!(missing.is_empty(), "the guide does not explain {missing:?}");
}

#[test]
fn prometheus_accepts_the_metrics() {
    let dir = tempfile::tempdir().expect("a directory");
    let page = dir.path().join("metrics");
    std::fs::write(&page, everything().into_text()).expect("written");
    let input = std::fs::File::open(&page).expect("readable");
    let mut promtool = Process::new("promtool");
    match promtool.args(["check", "metrics"]).stdin(input).output() {
        Ok(checked) => assert!(checked.status.success(), "{checked:?}"),
        Err(error) => eprintln!("not checked, because promtool cannot be run: {error}"),
    }
}

#[test]
fn services_beyond_the_limit_are_added_up() {
    let state = cluster_of(SERVICES_MAX + 3);
    let (listed, others) = split(&state);
    assert_eq!((listed.len(), others.len()), (SERVICES_MAX, 3));
    let mut out = Exposition::default();
    cluster::write(&mut out, &state, &liveness());
    let text = out.into_text();
    let of = |metric: &str| text.lines().filter(|line| line.starts_with(metric)).count();
    assert_eq!(of("muster_service_ready_tasks{"), SERVICES_MAX + 1);
    for line in [
        "muster_services 503",
        "muster_services_added_up 3",
        "muster_service_desired_tasks{service=\"(others)\"} 6",
        "muster_service_running_tasks{service=\"(others)\"} 6",
        "muster_service_ready_tasks{service=\"(others)\"} 3",
    ] {
        assert!(text.lines().any(|shown| shown == line), "{line}");
    }
}

/// Returns a cluster whose stack `shop` has a volume on node 1 and a standby on node 2.
fn cluster_with_standby() -> (State, StandbyId) {
    let mut state = cluster_of(0);
    let mut spec = Box::new(ServiceSpec::new("db", "database:1"));
    spec.labels
        .insert(STACK_LABEL.to_owned(), "shop".to_owned());
    spec.labels.insert(label("max_loss"), "2m".to_owned());
    spec.task.container.mounts.push(Mount {
        source: MountSource::Volume {
            name: "data".to_owned(),
            options: VolumeOptions::default(),
        },
        target: "/data".to_owned(),
        read_only: false,
    });
    let id = ServiceId::from_bits(1);
    run(&mut state, Command::CreateService { id, spec });
    let adoption = VolumeCommand::Replace {
        id: VolumeId::from_bits(1),
        name: "data".to_owned(),
        node: Some(NodeId::from_bits(1)),
        content: ExpectedContent::Existing,
    };
    run(&mut state, Command::Volumes(adoption));
    let group = groups(&state).pop().expect("a group");
    let id = StandbyId::from_bits(1);
    let row = Standby {
        id,
        stack: group.stack,
        primary: group.primary,
        node: NodeId::from_bits(2),
        volumes: group.volumes,
        settings: group.settings,
        fence: group.settings.fence(),
        since: Timestamp::EPOCH,
        promotion: None,
        is_recovered: false,
    };
    run(&mut state, StandbyCommand::Put(Box::new(row)).into());
    (state, id)
}

#[test]
fn a_standby_copy_is_behind_while_it_is_missing_or_too_old() {
    let (state, id) = cluster_with_standby();
    for (age, behind) in [(None, "1"), (Some(12), "0"), (Some(61), "1")] {
        let copy = CopyReport {
            age: age.map(Duration::from_secs),
            ..CopyReport::default()
        };
        let report = StandbyReport {
            copies: [(id, copy)].into(),
            ..StandbyReport::default()
        };
        let mut liveness = liveness();
        liveness.note_standby(NodeId::from_bits(2), report, Timestamp::EPOCH);
        let view = ClusterView {
            state: &state,
            liveness: &liveness,
            now: Timestamp::EPOCH,
        };
        let mut out = Exposition::default();
        super::standbys::write(&mut out, view);
        let text = out.into_text();
        let value = |metric: &str| {
            let line = text.lines().find(|line| line.starts_with(metric))?;
            line.rsplit(' ').next()
        };
        let age = age.map(|seconds| seconds.to_string());
        assert_eq!(
            value("muster_standby_age_seconds{stack=\"shop\""),
            age.as_deref(),
            "{text}"
        );
        assert_eq!(
            value("muster_standby_behind{stack=\"shop\""),
            Some(behind),
            "{text}"
        );
    }
}

#[test]
fn tasks_on_a_node_that_is_down_do_not_run() {
    let state = cluster_of(1);
    let service = state.services().next().expect("one");
    let counts = |down: &[u128]| {
        let down = down.iter().copied().map(NodeId::from_bits).collect();
        let TaskCounts {
            desired,
            running,
            ready,
        } = count(&state, &down, service);
        [desired, running, ready]
    };
    assert_eq!(counts(&[]), [2, 2, 1]);
    assert_eq!(counts(&[1]), [2, 1, 0]);
    assert_eq!(counts(&[1, 2]), [2, 0, 0]);
}
