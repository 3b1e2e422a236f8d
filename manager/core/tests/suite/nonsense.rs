//! Entries that no leader should propose: outdated, repeated, absurd, or about objects that do not
//! exist. Applying them must neither panic nor leave a state that cannot be stored, and planning
//! must cope with every resulting state.

mod access;
mod routing;
mod runs;
mod stacks;
mod volumes;

use std::{net::Ipv4Addr, sync::Arc, time::Duration};

use muster_core::{
    action::{Action, AddressGrant},
    apply::apply,
    cluster::liveness::Liveness,
    command::{Command, CommandEntry, Departure, InitialTrust, Move, OtherTokens, RolloutControl},
    plan::{DirtySet, IdSource, PlanInput, plan},
    state::{LogPosition, State, snapshot::Snapshot},
};
use muster_types::{
    assignment::TaskReport,
    cluster::ClusterSpec,
    file::{ContentChange, FileKind, FileSpec, SealedContent},
    id::{ClusterId, FileId, NetworkId, NodeId, RequestId, ServiceId, TaskId, TokenId},
    network::{ForeignContainer, NetworkSpec},
    node::{Availability, NodeSpec, Role},
    registry::Registry,
    restart::RestartRecord,
    rollout::{Rollout, RolloutConfidence, RolloutState},
    service::{Mode, ServiceSpec},
    task::{Evidence, Slot, TaskStatus},
    task_state::{DesiredState, TaskState},
    time::Timestamp,
    trust::{CertificateAuthority, Digest, NodeCertificate, Root, Token},
    version::{Fence, TemplateVersion, Term, Version},
    waiting::WaitingOn,
};
use proptest::prelude::*;

use crate::{properties, spec};

/// Generates few different ids so that most entries refer to an existing object.
fn id() -> impl Strategy<Value = u128> {
    0..5u128
}

fn index() -> impl Strategy<Value = u64> {
    prop_oneof![8 => 0..40u64, 1 => Just(u64::MAX)]
}

pub(crate) fn at() -> impl Strategy<Value = Timestamp> {
    prop_oneof![8 => 0..200_000u64, 1 => Just(u64::MAX)].prop_map(Timestamp::from_millis)
}

fn slot() -> impl Strategy<Value = Slot> {
    prop_oneof![
        4 => (0..4u32).prop_map(Slot::Number),
        1 => Just(Slot::Number(u32::MAX)),
        1 => id().prop_map(|id| Slot::Node(NodeId::from_bits(id))),
    ]
}

fn desired() -> impl Strategy<Value = DesiredState> {
    prop::sample::select(vec![
        DesiredState::Ready,
        DesiredState::Running,
        DesiredState::Shutdown,
        DesiredState::Remove,
    ])
}

fn text() -> impl Strategy<Value = String> {
    // One of the two strings is cut inside a character, whatever the length limit is.
    let long = (0..2usize).prop_map(|before| "a".repeat(before) + &"é".repeat(3_000));
    prop_oneof![4 => Just("text".to_owned()), 1 => long, 1 => Just(String::new())]
}

fn status() -> impl Strategy<Value = TaskStatus> {
    let state = prop::sample::select(TaskState::ALL.to_vec());
    (
        state,
        at(),
        text(),
        prop::option::of(text()),
        prop::option::of(at()),
        any::<bool>(),
    )
        .prop_map(
            |(state, at, message, error, running_at, removed)| TaskStatus {
                error: error.clone(),
                running_at,
                exit_code: Some(i32::MIN),
                container_id: error.clone(),
                address: Some([10, 0, 0, 1].into()),
                evidence: error.map(|line| {
                    Box::new(Evidence {
                        log_tail: vec![line.clone(); 30],
                        health: Some(line),
                        oom_killed: true,
                    })
                }),
                removed,
                ..TaskStatus::new(state, at, message)
            },
        )
}

fn service_spec() -> impl Strategy<Value = ServiceSpec> {
    let name = prop::sample::select(vec!["a", "b", "", "c"]);
    let mode = prop_oneof![
        40 => (0..4u32).prop_map(|replicas| Mode::Replicated { replicas }),
        // Rare, because each plan is as long as a plan can be.
        1 => Just(Mode::Replicated { replicas: u32::MAX }),
        20 => Just(Mode::Global),
        20 => (0..4u32, prop::option::of(0..3u32)).prop_map(|(completions, max_concurrent)| {
            Mode::ReplicatedJob { completions, max_concurrent }
        }),
        10 => Just(Mode::GlobalJob),
    ];
    let ratio = prop::sample::select(vec![0.0, 0.5, f32::NAN, f32::INFINITY, -1.0]);
    let span = prop::sample::select(vec![Duration::ZERO, Duration::from_secs(5), Duration::MAX]);
    let port = prop::sample::select(vec![
        "port=0:80",
        "port=80:80",
        "host-port=443",
        "volume=x",
        "pinned=x",
        "label=x",
        "network=app",
        "network=other:a",
        "secret=a",
        "secret=b@1",
        "route=a.test:80",
    ]);
    let count = prop::sample::select(vec![0, 1, u32::MAX]);
    (name, mode, ratio, span, port, count).prop_map(|(name, mode, ratio, span, word, count)| {
        let mut made = spec::base(name);
        made.mode = mode;
        spec::set(&mut made, word);
        made.task.restart.delay = Some(span);
        made.task.restart.window = span;
        made.task.restart.max_attempts = Some(count);
        made.task.placement.max_replicas_per_node = Some(count);
        for config in [&mut made.update, &mut made.rollback] {
            config.max_failure_ratio = ratio;
            config.parallelism = count;
            config.canary = count;
            config.analysis =
                word.starts_with("route")
                    .then(|| muster_types::canary::CanaryAnalysis {
                        duration: span,
                        ..Default::default()
                    });
            config.delay = span;
            config.monitor = span;
            config.progress_deadline = span;
        }
        made
    })
}

fn rollout() -> impl Strategy<Value = Rollout> {
    let state = prop::sample::select(vec![
        RolloutState::Updating,
        RolloutState::Paused,
        RolloutState::Completed,
        RolloutState::RollbackStarted,
        RolloutState::RollbackPaused,
        RolloutState::RollbackCompleted,
    ]);
    (state, index(), at(), slot()).prop_map(|(state, target, at, slot)| Rollout {
        hook: None,
        analysis: None,
        state,
        target: TemplateVersion(target),
        started_at: at,
        completed_at: None,
        progressed_at: at,
        done: [slot].into(),
        failed: [slot].into(),
        failures: Vec::new(),
        message: String::new(),
        hold: None,
        trust: RolloutConfidence::default(),
        canaries: [slot].into(),
        unfit: [slot].into(),
        is_over_budget: false,
    })
}

fn restarts() -> impl Strategy<Value = RestartRecord> {
    (prop::sample::select(vec![0, 1, u32::MAX]), at()).prop_map(|(count, at)| RestartRecord {
        failures: count,
        attempts: count,
        recent: vec![at; 200],
    })
}

fn placement() -> impl Strategy<Value = Result<NodeId, WaitingOn>> {
    prop_oneof![
        id().prop_map(|id| Ok(NodeId::from_bits(id))),
        Just(Err(WaitingOn::NoNodes))
    ]
}

fn grants() -> impl Strategy<Value = Vec<AddressGrant>> {
    let address = || (0..8u8).prop_map(|last| Ipv4Addr::new(10, 9, 0, last));
    let grant = (id(), address(), address(), any::<bool>());
    let grant = grant.prop_map(|(network, address, gateway, makes_room)| AddressGrant {
        makes_room,
        network_id: NetworkId::from_bits(network),
        address,
        gateway,
    });
    prop::collection::vec(grant, 0..3)
}

fn network_spec() -> impl Strategy<Value = NetworkSpec> {
    let subnet = || {
        let strings = vec![
            "10.9.0.0/29",
            "10.9.0.0/31",
            "10.9.0.4/30",
            "0.0.0.0/0",
            "10.9.0.1/32",
        ];
        prop::option::of(prop::sample::select(strings).prop_map(|text| text.parse().expect(text)))
    };
    let gateway = prop::option::of((0..8u8).prop_map(|last| Ipv4Addr::new(10, 9, 0, last)));
    let name = prop::sample::select(vec!["app", "other"]);
    (name, subnet(), subnet(), gateway).prop_map(|(name, subnet, ip_range, gateway)| NetworkSpec {
        subnet,
        ip_range,
        gateway,
        attachable: name == "app",
        ..NetworkSpec::new(name)
    })
}

/// Commands about secrets and configs.
fn file() -> impl Strategy<Value = Command> {
    let file = || id().prop_map(FileId::from_bits);
    let content = || SealedContent::new(vec![1, 2, 3]);
    let kind = prop::sample::select(vec![FileKind::Secret, FileKind::Config]);
    let name = prop::sample::select(vec!["a", "b"]);
    let change = prop::sample::select(vec![
        ContentChange::Kept,
        ContentChange::RolledOut,
        ContentChange::New(content()),
    ]);
    prop_oneof![
        (file(), kind, name).prop_map(move |(id, kind, name)| Command::CreateFile {
            id,
            spec: Box::new(FileSpec {
                has_placeholders: false,
                kind,
                name: name.to_owned(),
                labels: Default::default(),
            }),
            content: content(),
        }),
        (file(), index(), change).prop_map(|(id, version, content)| Command::UpdateFile {
            id,
            version: Version(version),
            labels: Default::default(),
            content,
        }),
        file().prop_map(|id| Command::RemoveFile { id }),
    ]
}

/// Commands about registry credentials.
fn login() -> impl Strategy<Value = Command> {
    let registry = || {
        let images = vec!["app", "ghcr.io/app", "localhost/app"];
        prop::sample::select(images).prop_map(Registry::of_image)
    };
    prop_oneof![
        (registry(), text()).prop_map(|(registry, username)| Command::StoreCredentials {
            registry,
            username,
            secret: SealedContent::new(vec![1, 2, 3]),
        }),
        registry().prop_map(|registry| Command::RemoveCredentials { registry }),
    ]
}

fn creation() -> impl Strategy<Value = Action> {
    let numbers = (id(), id(), index(), index());
    (
        numbers,
        slot(),
        desired(),
        prop::option::of(at()),
        restarts(),
        (placement(), grants(), volumes::bindings()),
    )
        .prop_map(
            |(
                (id, service, slot_version, template),
                slot,
                desired,
                start_after,
                restarts,
                (placement, grants, volumes),
            )| Action::CreateTask {
                id: TaskId::from_bits(id),
                service_id: ServiceId::from_bits(service),
                slot,
                slot_version: Version(slot_version),
                template_version: TemplateVersion(template),
                desired,
                start_after,
                restarts,
                placement,
                grants,
                volumes,
            },
        )
}

fn action() -> impl Strategy<Value = Action> {
    let task = || (id().prop_map(TaskId::from_bits), index().prop_map(Version));
    let service = || {
        (
            id().prop_map(ServiceId::from_bits),
            index().prop_map(Version),
        )
    };
    prop_oneof![
        6 => creation(),
        1 => (task(), id(), grants(), volumes::bindings()).prop_map(
            |((id, version), node, grants, volumes)| Action::AssignTask {
                id, version, node_id: NodeId::from_bits(node), grants, volumes
            }
        ),
        1 => (task(), volumes::bindings()).prop_map(
            |((id, version), volumes)| Action::BindVolumes { id, version, volumes }
        ),
        2 => (task(), desired()).prop_map(|((id, version), desired)| Action::SetDesired { id, version, desired }),
        1 => task().prop_map(|(id, version)| Action::SetWaiting { id, version, waiting: None }),
        1 => task().prop_map(|(id, version)| Action::KeepTask { id, version }),
        1 => task().prop_map(|(id, version)| Action::SetClaim { id, version, since: None }),
        1 => (task(), index()).prop_map(|((id, version), template)| Action::ChangeTemplate {
            id, version, template_version: TemplateVersion(template)
        }),
        1 => task().prop_map(|(id, version)| Action::OrphanTask { id, version }),
        1 => task().prop_map(|(id, version)| Action::ForgetTask { id, version }),
        2 => (service(), rollout()).prop_map(|((service_id, version), rollout)| Action::SetRollout {
            service_id, version, rollout: Box::new(rollout)
        }),
        1 => (service(), rollout()).prop_map(|((service_id, version), rollout)| Action::StartRollback {
            service_id, version, rollout: Box::new(rollout)
        }),
    ]
}

fn report() -> impl Strategy<Value = (NodeId, TaskReport)> {
    (id(), id(), index(), status()).prop_map(|(node, task, fence, status)| {
        (
            NodeId::from_bits(node),
            TaskReport {
                task_id: TaskId::from_bits(task),
                fence: Fence(fence),
                status,
            },
        )
    })
}

fn role() -> impl Strategy<Value = Role> {
    prop::sample::select(vec![Role::Worker, Role::Manager])
}

fn certificate() -> impl Strategy<Value = NodeCertificate> {
    (0..2u8, 0..2u8, role(), at(), 0..2u8).prop_map(|(key, root, role, expires_at, shown)| {
        NodeCertificate {
            key: Digest([key; 32]),
            root: Digest([root; 32]),
            role,
            expires_at,
            shown: Some(Digest([shown; 32])),
        }
    })
}

fn token() -> impl Strategy<Value = Token> {
    (
        id(),
        role(),
        prop::option::of(at()),
        prop::option::of(0..2u32),
    )
        .prop_map(|(id, role, expires_at, uses_left)| Token {
            id: TokenId::from_bits(id),
            role,
            hash: Digest([0; 32]),
            created_at: Timestamp::EPOCH,
            expires_at,
            uses_left,
        })
}

fn authority() -> impl Strategy<Value = CertificateAuthority> {
    (0..2u8).prop_map(|root| CertificateAuthority {
        root: Root {
            certificate_pem: String::new(),
            digest: Digest([root; 32]),
        },
        sealed_key: Vec::new(),
        previous: None,
        crossed_pem: None,
    })
}

/// Commands about members and their rights.
fn membership() -> impl Strategy<Value = Command> {
    let node = || id().prop_map(NodeId::from_bits);
    let others = prop::sample::select(vec![OtherTokens::Kept, OtherTokens::Voided]);
    let departure = prop::sample::select(vec![
        Departure::Unspecified,
        Departure::TakenOut,
        Departure::Left,
    ]);
    prop_oneof![
        (node(), node_spec(), id(), certificate(), 3..5u16).prop_map(
            |(id, spec, token, certificate, log_format)| {
                Command::AdmitNode {
                    id,
                    spec,
                    address: id.to_string(),
                    token: TokenId::from_bits(token),
                    certificate,
                    log_format,
                }
            }
        ),
        (node(), certificate(), 3..5u16).prop_map(|(id, certificate, log_format)| {
            Command::CertifyNode {
                id,
                certificate,
                log_format,
            }
        }),
        (node(), departure).prop_map(|(id, departure)| Command::RemoveNode { id, departure }),
        (node(), prop::option::of(at()))
            .prop_map(|noted| Command::NoteLastSeen { nodes: vec![noted] }),
        (1..4_u128, any::<u64>())
            .prop_map(|(id, bytes)| Command::NoteMemory(vec![(ServiceId::from_bits(id), bytes)])),
        access::of_keys(index().prop_map(Version)).prop_map(Command::from),
        (node(), index().prop_map(Version), role())
            .prop_map(|(id, version, role)| Command::ChangeRole { id, version, role }),
        (token(), others).prop_map(|(token, others)| Command::CreateToken { token, others }),
        authority().prop_map(|authority| Command::RotateRoot { authority }),
        Just(Command::FinishRootRotation),
        (at(), any::<bool>())
            .prop_map(|(to, has_witness)| Command::SetClockBack { to, has_witness }),
        prop::option::of(Just(SealedContent::new(vec![1]))).prop_map(Command::SetUnlockKey),
        index().prop_map(|version| Command::UpdateCluster {
            version: Version(version),
            spec: Box::new(ClusterSpec {
                task_history_limit: 1,
                ..ClusterSpec::default()
            })
        }),
    ]
}

fn initial_trust() -> impl Strategy<Value = Box<InitialTrust>> {
    (
        authority(),
        certificate(),
        prop::collection::vec(token(), 0..3),
        3..5u16,
    )
        .prop_map(|(authority, certificate, tokens, log_format)| {
            Box::new(InitialTrust {
                authority,
                certificate,
                tokens,
                log_format,
                unlock_key: None,
            })
        })
}

fn node_spec() -> impl Strategy<Value = NodeSpec> {
    let availability = prop::sample::select(vec![
        Availability::Active,
        Availability::Pause,
        Availability::Drain,
    ]);
    (role(), availability).prop_map(|(role, availability)| NodeSpec {
        role,
        availability,
        ..NodeSpec::default()
    })
}

/// Sometimes repeats an earlier request id.
pub(crate) fn request() -> impl Strategy<Value = Option<RequestId>> {
    prop_oneof![3 => Just(None), 1 => id().prop_map(|id| Some(RequestId::from_bits(id)))]
}

fn attachment() -> impl Strategy<Value = Command> {
    let ids = (id(), id(), id());
    (ids, 0..4_u8, any::<bool>()).prop_map(|((network, node, task), container, joins)| {
        let network = NetworkId::from_bits(network);
        let node = NodeId::from_bits(node);
        let id = format!("c{container}");
        if !joins {
            let container = id;
            return Command::DetachContainer {
                network,
                node,
                container,
            };
        }
        Command::AttachContainer {
            network,
            node,
            task_id: TaskId::from_bits(task),
            joins_project: false,
            container: Box::new(ForeignContainer {
                name: format!("service-{container}"),
                aliases: vec![id.clone()],
                name_servers: Vec::new(),
                id,
            }),
        }
    })
}

pub(crate) fn command() -> impl Strategy<Value = Command> {
    let service = || id().prop_map(ServiceId::from_bits);
    let node = || id().prop_map(NodeId::from_bits);
    let version = || index().prop_map(Version);
    prop_oneof![
        1 => (node(), node_spec(), initial_trust()).prop_map(|(node_id, node, trust)| Command::CreateCluster {
            id: ClusterId::from_bits(1), spec: ClusterSpec::default(), node_id, node, address: String::new(), trust
        }),
        2 => (service(), service_spec()).prop_map(|(id, spec)| Command::CreateService { id, spec: Box::new(spec) }),
        4 => (service(), version(), service_spec()).prop_map(|(id, version, spec)| Command::UpdateService {
            id, version, spec: Box::new(spec)
        }),
        2 => (service(), version()).prop_map(|(id, version)| Command::RollbackService { id, version }),
        1 => service().prop_map(|id| Command::RemoveService { id }),
        2 => (id(), network_spec()).prop_map(|(id, spec)| Command::CreateNetwork {
            id: NetworkId::from_bits(id), spec: Box::new(spec)
        }),
        1 => id().prop_map(|id| Command::RemoveNetwork { id: NetworkId::from_bits(id) }),
        2 => attachment(),
        2 => (
            service(),
            version(),
            prop::sample::select(
                vec![RolloutControl::Pause, RolloutControl::Resume, RolloutControl::Promote]
            )
        )
            .prop_map(|(id, version, steer)| Command::SteerRollout { id, version, steer }),
        1 => (node(), version(), node_spec()).prop_map(|(id, version, spec)| Command::UpdateNode { id, version, spec }),
        4 => membership(),
        3 => file(),
        1 => login(),
        5 => stacks::command().prop_map(Command::Stack),
        3 => volumes::command().prop_map(Command::Volumes),
        2 => routing::command().prop_map(Command::from),
        2 => access::command().prop_map(Command::from),
        2 => (id().prop_map(ServiceId::from_bits), 0..9_u8, at()).prop_map(runs::command),
        1 => id().prop_map(|task| Command::NoteExec { task: TaskId::from_bits(task), program: "sh".to_owned() }),
        4 => prop::collection::vec(report(), 0..6).prop_map(|reports| Command::ReportTasks { reports }),
        2 => prop::collection::vec((id(), index(), id()), 0..4).prop_map(|moves| Command::MoveTasks {
            moves: moves
                .into_iter()
                .map(|(task, version, to)| Move {
                    task: TaskId::from_bits(task),
                    version: Version(version),
                    to: NodeId::from_bits(to),
                })
                .collect(),
        }),
        8 => (0..2u64, prop::collection::vec(action(), 0..8)).prop_map(|(term, actions)| Command::Execute {
            term: Term(term), actions
        }),
    ]
}

/// Fills in the current versions of existing objects, which chance would rarely hit.
pub(crate) fn informed(state: &State, mut command: Command) -> Command {
    let service_version = |id: ServiceId| state.service(id).map(|service| service.version);
    let task_version = |id: TaskId| state.task(id).map(|task| task.version);
    match &mut command {
        Command::UpdateService { id, version, .. }
        | Command::RollbackService { id, version }
        | Command::SteerRollout { id, version, .. } => {
            *version = service_version(*id).unwrap_or(*version);
        }
        Command::UpdateFile { id, version, .. } => {
            *version = state.file(*id).map_or(*version, |file| file.version);
        }
        Command::UpdateNode { id, version, .. } | Command::ChangeRole { id, version, .. } => {
            *version = state.node(*id).map_or(*version, |node| node.version);
        }
        Command::ReportTasks { reports } => {
            for (node, report) in reports {
                if let Some(task) = state.task(report.task_id) {
                    report.fence = task.fence;
                    *node = task.node_id.unwrap_or(*node);
                }
            }
        }
        Command::MoveTasks { moves } => {
            for one in moves {
                one.version = task_version(one.task).unwrap_or(one.version);
            }
        }
        Command::Execute { actions, .. } => {
            for action in actions {
                match action {
                    Action::CreateTask {
                        service_id,
                        slot,
                        slot_version,
                        template_version,
                        ..
                    } => {
                        *slot_version = state.slot_version(*service_id, *slot);
                        *template_version = state
                            .service(*service_id)
                            .map_or(*template_version, |service| service.template_version);
                    }
                    Action::AssignTask { id, version, .. }
                    | Action::SetDesired { id, version, .. }
                    | Action::SetWaiting { id, version, .. }
                    | Action::BindVolumes { id, version, .. }
                    | Action::KeepTask { id, version }
                    | Action::SetClaim { id, version, .. }
                    | Action::ChangeTemplate { id, version, .. }
                    | Action::OrphanTask { id, version }
                    | Action::ForgetTask { id, version } => {
                        *version = task_version(*id).unwrap_or(*version)
                    }
                    Action::SetRollout {
                        service_id,
                        version,
                        rollout,
                    }
                    | Action::StartRollback {
                        service_id,
                        version,
                        rollout,
                    } => {
                        if let Some(service) = state.service(*service_id) {
                            *version = service.version;
                            rollout.target = service.template_version;
                        }
                    }
                }
            }
        }
        Command::Stack(command) => stacks::inform(state, command),
        Command::CreateCluster { .. }
        | Command::Routing(_)
        | Command::Access(_)
        | Command::Images(_)
        | Command::Run { .. }
        | Command::CreateService { .. }
        | Command::RemoveService { .. }
        | Command::CreateNetwork { .. }
        | Command::RemoveNetwork { .. }
        | Command::AttachContainer { .. }
        | Command::DetachContainer { .. }
        | Command::CreateFile { .. }
        | Command::StoreCredentials { .. }
        | Command::RemoveCredentials { .. }
        | Command::RemoveFile { .. }
        | Command::AdmitNode { .. }
        | Command::CertifyNode { .. }
        | Command::RemoveNode { .. }
        | Command::CreateToken { .. }
        | Command::RotateRoot { .. }
        | Command::FinishRootRotation
        | Command::SetUnlockKey(_)
        | Command::NoteLastSeen { .. }
        | Command::NoteMemory(_)
        | Command::SetClockBack { .. }
        | Command::Keys(_)
        | Command::NoteExec { .. }
        | Command::AdoptFormat(_)
        | Command::Volumes(_)
        | Command::DescribeNode { .. } => {}
        Command::UpdateCluster { version, .. } => {
            *version = state.cluster().map_or(*version, |cluster| cluster.version);
        }
    }
    command
}

struct TestIds(u128);

impl IdSource for TestIds {
    fn task_id(&mut self) -> TaskId {
        self.0 += 1;
        TaskId::from_bits(1 << 64 | self.0)
    }
}

fn exercise(state: &State, now: Timestamp) {
    let mut liveness = Liveness::default();
    liveness.ready(NodeId::from_bits(1), now);
    liveness.down(NodeId::from_bits(2), now);
    let input = PlanInput {
        state,
        liveness: &liveness,
        now,
        dirty: &DirtySet::Everything,
    };
    let planned = plan(input, &mut TestIds(0));
    // The actions of one slot stay together, so a plan may stop a little before the limit.
    assert!(
        planned.actions.len() <= muster_core::plan::ACTIONS_MAX,
        "{} actions",
        planned.actions.len()
    );
    assert!(
        planned.wake.values().all(|at| *at > now),
        "a wake-up in the past would spin"
    );
}

fn reads_back(state: &State) {
    let bytes = rmp_serde::to_vec_named(&Snapshot::of(state)).expect("a state can be written");
    let read: Snapshot = rmp_serde::from_slice(&bytes).expect("what was written can be read");
    let read = read.into_state().expect("a written state is whole");
    // Compares the encoded bytes, because NaN does not equal itself.
    assert_eq!(
        rmp_serde::to_vec_named(&Snapshot::of(&read)).expect("again"),
        bytes
    );
    for task in read.tasks() {
        let service = read
            .service(task.service_id)
            .filter(|s| s.template_version == task.template_version);
        assert!(
            service.is_none_or(|s| Arc::ptr_eq(&s.template, &task.template)),
            "a template is there twice"
        );
    }
}

proptest! {
    #![proptest_config(properties::config(96))]

    /// Planted bug: a string that is cut inside a character (caught after 749 sequences of entries,
    /// because the generator includes such strings).
    #[test]
    fn nonsense_is_survived(
        commands in prop::collection::vec((command(), at(), any::<bool>(), request()), 1..40)
    ) {
        let mut state = State::default();
        for (number, (command, at, well_informed, request)) in (1..).zip(commands) {
            let command = if well_informed { informed(&state, command) } else { command };
            let position = LogPosition { term: Term(1), index: number };
            apply(&mut state, position, &CommandEntry::new(at, request, command));
            prop_assert_eq!(state.applied(), position);
            reads_back(&state);
            exercise(&state, at);
        }
    }
}
