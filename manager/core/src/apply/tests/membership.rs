//! Tests for the admission of nodes, their certificates and roles, and their removal.

use muster_types::{
    id::{RequestId, TokenId},
    isolation::OnIsolation,
    network::Networking,
    node::{Availability, EngineHealth, NodeDescription, Role},
    resources::Resources,
    trust::{CertificateAuthority, Digest, NodeCertificate, Root, Token},
    version::RaftId,
};

use super::*;
use crate::{
    command::{InitialTrust, OtherTokens},
    formats::LOG_FORMAT,
};
use muster_types::migrate::SettingsLevel;

const DAY_MS: u64 = 24 * 60 * 60 * 1_000;
pub(super) const WORKERS: TokenId = TokenId::from_bits(1);
const MANAGERS: TokenId = TokenId::from_bits(2);
const B: NodeId = NodeId::from_bits(2);
const C: NodeId = NodeId::from_bits(3);

fn certificate(key: u8, root: u8, role: Role) -> NodeCertificate {
    let expires_at = Timestamp::from_millis(1_000);
    NodeCertificate {
        key: Digest([key; 32]),
        root: Digest([root; 32]),
        role,
        expires_at,
        shown: None,
    }
}

fn token(id: TokenId, role: Role) -> Token {
    Token {
        id,
        role,
        hash: Digest([0; 32]),
        created_at: Timestamp::EPOCH,
        expires_at: None,
        uses_left: None,
    }
}

fn authority(root: u8) -> CertificateAuthority {
    let root = Root {
        certificate_pem: String::new(),
        digest: Digest([root; 32]),
    };
    CertificateAuthority {
        root,
        sealed_key: Vec::new(),
        previous: None,
        crossed_pem: None,
    }
}

fn description() -> NodeDescription {
    NodeDescription {
        missing_paths: Default::default(),
        hostname: "b".to_owned(),
        os: "linux".to_owned(),
        arch: "x86_64".to_owned(),
        resources: Resources::default(),
        engine: "sim".to_owned(),
        engine_version: "1".to_owned(),
        engine_labels: std::collections::BTreeMap::new(),
        engine_health: EngineHealth::Ok,
        problems: Vec::new(),
        muster_version: "0.2.0".to_owned(),
        takes_files: true,
        devices: Default::default(),
        settings: SettingsLevel::NEWEST,
        networking: Networking::default(),
    }
}

fn remove(id: NodeId) -> Command {
    Command::RemoveNode {
        id,
        departure: Departure::TakenOut,
    }
}

/// Returns a root certificate and two standing tokens.
pub(super) fn initial_trust() -> Box<InitialTrust> {
    Box::new(InitialTrust {
        authority: authority(1),
        certificate: certificate(1, 1, Role::Manager),
        tokens: vec![token(WORKERS, Role::Worker), token(MANAGERS, Role::Manager)],
        log_format: LOG_FORMAT,
        unlock_key: None,
    })
}

/// Returns a cluster with a manager.
fn bootstrapped() -> Log {
    let mut log = Log {
        state: State::default(),
        index: 0,
    };
    log.done(Command::CreateCluster {
        id: ClusterId::from_bits(1),
        spec: ClusterSpec {
            certificate_validity: std::time::Duration::from_millis(500),
            ..ClusterSpec::default()
        },
        node_id: NODE,
        node: NodeSpec {
            role: Role::Manager,
            ..NodeSpec::default()
        },
        address: "10.0.0.1:7377".to_owned(),
        trust: initial_trust(),
    });
    log
}

pub(super) fn admission(id: NodeId, key: u8, token: TokenId) -> Command {
    Command::AdmitNode {
        id,
        spec: NodeSpec {
            availability: Availability::Pause,
            ..NodeSpec::default()
        },
        address: format!("10.0.0.{}:7377", id.bits()),
        token,
        certificate: certificate(
            key,
            1,
            if token == MANAGERS {
                Role::Manager
            } else {
                Role::Worker
            },
        ),
        log_format: LOG_FORMAT,
    }
}

fn older(mut admission: Command) -> Command {
    if let Command::AdmitNode { log_format, .. } = &mut admission {
        *log_format = LOG_FORMAT - 1;
    }
    admission
}

impl Log {
    fn role(&mut self, id: NodeId, role: Role) -> CommandOutcome {
        let version = self.state.node(id).expect("the node").version;
        self.apply(Command::ChangeRole { id, version, role })
    }

    fn raft_id(&self, id: NodeId) -> Option<RaftId> {
        self.state.node(id).expect("the node").raft_id
    }

    fn request(&mut self, request: u128, command: Command) -> CommandOutcome {
        self.index += 1;
        let at = LogPosition {
            term: TERM,
            index: self.index,
        };
        let entry = CommandEntry::new(
            Timestamp::from_millis(self.index),
            Some(RequestId::from_bits(request)),
            command,
        );
        apply(&mut self.state, at, &entry).0
    }
}

#[test]
fn a_node_cannot_move_to_the_address_of_another() {
    let mut log = bootstrapped();
    log.done(admission(B, 2, WORKERS));
    let describe = |address: &str| Command::DescribeNode {
        id: B,
        description: Box::new(description()),
        address: address.to_owned(),
    };
    let taken = Rejection::AddressTaken {
        address: "10.0.0.1:7377".to_owned(),
        node: NODE,
    };
    assert_eq!(
        log.apply(describe("10.0.0.1:7377")),
        CommandOutcome::Rejected(taken)
    );
    assert_eq!(
        log.state.node(B).expect("the node").address,
        "10.0.0.2:7377"
    );
    log.done(describe("10.0.0.2:7377"));
    log.done(describe("10.0.0.9:7377"));
    assert_eq!(
        log.state.node(B).expect("the node").address,
        "10.0.0.9:7377"
    );
}

#[test]
fn a_host_is_admitted_once_in_the_role_of_its_token() {
    let mut log = bootstrapped();
    log.done(Command::CreateToken {
        token: Token {
            uses_left: Some(1),
            ..token(TokenId::from_bits(3), Role::Worker)
        },
        others: OtherTokens::Kept,
    });
    log.done(admission(B, 2, TokenId::from_bits(3)));
    let node = log.state.node(B).expect("admitted").clone();
    assert_eq!(
        (node.spec.role, node.spec.availability, node.raft_id),
        (Role::Worker, Availability::Pause, None)
    );
    assert_eq!(
        (node.certificate.expect("held").key, node.log_format),
        (Digest([2; 32]), LOG_FORMAT)
    );
    log.done(admission(B, 2, TokenId::from_bits(3)));
    assert_eq!(
        log.rejected(admission(B, 9, WORKERS)),
        Rejection::OtherKey(B)
    );
    let used_up = log.rejected(admission(C, 3, TokenId::from_bits(3)));
    assert_eq!(used_up, Rejection::TokenUsedUp { role: Role::Worker });
    assert_eq!(
        log.rejected(admission(C, 3, TokenId::from_bits(77))),
        Rejection::TokenUnknown
    );
    log.done(admission(C, 3, MANAGERS));
    assert_eq!(log.raft_id(C), Some(RaftId(2)));
}

#[test]
fn a_token_that_expired_admits_nobody() {
    let mut log = bootstrapped();
    let expires_at = Some(Timestamp::from_millis(4));
    let passing = Token {
        expires_at,
        ..token(TokenId::from_bits(3), Role::Manager)
    };
    log.done(Command::CreateToken {
        token: passing,
        others: OtherTokens::Kept,
    });
    log.done(admission(B, 2, TokenId::from_bits(3)));
    let expired = log.rejected(admission(C, 3, TokenId::from_bits(3)));
    assert_eq!(
        expired,
        Rejection::TokenExpired {
            role: Role::Manager
        }
    );
}

#[test]
fn an_address_belongs_to_one_node() {
    let mut log = bootstrapped();
    let mut second = admission(B, 2, WORKERS);
    if let Command::AdmitNode { address, .. } = &mut second {
        "10.0.0.1:7377".clone_into(address);
    }
    let taken = Rejection::AddressTaken {
        address: "10.0.0.1:7377".to_owned(),
        node: NODE,
    };
    assert_eq!(log.rejected(second), taken);
}

#[test]
fn a_manager_must_read_the_log_and_uses_up_no_token_otherwise() {
    let mut log = bootstrapped();
    let once = Token {
        uses_left: Some(1),
        ..token(MANAGERS, Role::Manager)
    };
    log.done(Command::CreateToken {
        token: once,
        others: OtherTokens::Kept,
    });
    let reads = LOG_FORMAT - 1;
    assert_eq!(
        log.rejected(older(admission(B, 2, MANAGERS))),
        Rejection::ReadsOlderLog {
            reads,
            uses: LOG_FORMAT
        }
    );
    log.done(older(admission(C, 3, WORKERS)));
    assert_eq!(
        log.role(C, Role::Manager),
        CommandOutcome::Rejected(Rejection::ReadsOlderLog {
            reads,
            uses: LOG_FORMAT
        })
    );
    log.done(admission(B, 2, MANAGERS));
}

#[test]
fn the_cluster_uses_what_its_oldest_manager_reads() {
    let mut log = bootstrapped();
    log.done(admission(B, 2, MANAGERS));
    assert_eq!(log.state.log_format(), LOG_FORMAT);
    let certificate = certificate(2, 1, Role::Manager);
    log.done(Command::CertifyNode {
        id: B,
        certificate,
        log_format: LOG_FORMAT - 1,
    });
    assert_eq!(log.state.log_format(), LOG_FORMAT - 1);
    assert_eq!(log.state.oldest_manager().map(|node| node.id), Some(B));
    log.role(B, Role::Worker);
    assert_eq!(log.state.log_format(), LOG_FORMAT, "a worker reads no log");
}

#[test]
fn every_promotion_gives_another_raft_id() {
    let mut log = bootstrapped();
    log.done(admission(B, 2, WORKERS));
    for number in [2, 3] {
        assert!(matches!(
            log.role(B, Role::Manager),
            CommandOutcome::Done { .. }
        ));
        assert_eq!(log.raft_id(B), Some(RaftId(number)));
        assert!(!log.state.is_retired(RaftId(number)));
        assert!(matches!(
            log.role(B, Role::Worker),
            CommandOutcome::Done { .. }
        ));
        assert!(log.raft_id(B).is_none() && log.state.is_retired(RaftId(number)));
    }
    assert!(!log.state.is_retired(RaftId(4)), "it is unknown");
    assert_eq!(
        log.role(NODE, Role::Worker),
        CommandOutcome::Rejected(Rejection::LastManager(NODE))
    );
    assert_eq!(log.rejected(remove(NODE)), Rejection::LastManager(NODE));
    let late = Command::ChangeRole {
        id: B,
        version: Version(1),
        role: Role::Manager,
    };
    assert!(matches!(log.rejected(late), Rejection::NodeChanged { .. }));
}

#[test]
fn a_certificate_is_for_the_role_there_is_and_changes_no_version() {
    let mut log = bootstrapped();
    log.done(admission(B, 2, WORKERS));
    let version = log.state.node(B).expect("the node").version;
    let certify = |role| Command::CertifyNode {
        id: B,
        certificate: certificate(4, 1, role),
        log_format: LOG_FORMAT,
    };
    assert_eq!(
        log.rejected(certify(Role::Manager)),
        Rejection::OtherRole(B, Role::Worker)
    );
    log.done(certify(Role::Worker));
    let node = log.state.node(B).expect("the node");
    assert_eq!(
        (node.version, node.certificate.as_ref().map(|held| held.key)),
        (version, Some(Digest([4; 32])))
    );
}

#[test]
fn a_removed_node_stays_out_and_loses_its_tasks() {
    let mut log = bootstrapped();
    log.done(admission(B, 2, WORKERS));
    log.done(Command::CreateService {
        id: WEB,
        spec: Box::new(spec("v1")),
    });
    let mut made = creation(0, log.web().template_version.0);
    if let Action::CreateTask { placement, .. } = &mut made {
        *placement = Ok(B);
    }
    assert_eq!(log.execute(made), None);
    log.done(remove(B));
    assert!(log.state.was_removed(B));
    let task = log.state.task(TASK).expect("kept as history");
    assert_eq!(
        (task.status.state, task.status.removed),
        (TaskState::Orphaned, true)
    );
    assert_eq!(
        log.rejected(admission(B, 2, WORKERS)),
        Rejection::NodeRemoved(B)
    );
    assert_eq!(log.rejected(remove(B)), Rejection::NoSuchNode(B));
    // The certificate of B expires at 1,000 ms and can be renewed for another day.
    log.done(admission(C, 3, WORKERS));
    log.index = 1_000 + DAY_MS - 2;
    log.done(remove(C));
    assert!(log.state.was_removed(B) && log.state.was_removed(C));
    log.done(admission(NodeId::from_bits(4), 4, WORKERS));
    log.done(remove(NodeId::from_bits(4)));
    assert!(!log.state.was_removed(B));
}

#[test]
fn tasks_record_how_their_node_left_the_cluster() {
    let terminated = |departure, on_isolation| {
        let mut log = bootstrapped();
        log.done(admission(B, 2, WORKERS));
        let address = log.state.node(B).expect("the node").address.clone();
        log.done(Command::DescribeNode {
            id: B,
            description: Box::new(description()),
            address,
        });
        let mut request = spec("v1");
        request.task.on_isolation = on_isolation;
        log.done(Command::CreateService {
            id: WEB,
            spec: Box::new(request),
        });
        let mut made = creation(0, log.web().template_version.0);
        if let Action::CreateTask { placement, .. } = &mut made {
            *placement = Ok(B);
        }
        assert_eq!(log.execute(made), None);
        log.done(Command::RemoveNode { id: B, departure });
        let task = log.state.task(TASK).expect("kept as history").clone();
        (task.status.state, task.status.error, task.node_hostname)
    };
    let lost =
        "the node was removed from the cluster; what became of the task is not known".to_owned();
    let there = Some("b".to_owned());
    assert_eq!(
        terminated(Departure::Left, OnIsolation::Keep),
        (TaskState::Shutdown, None, there.clone())
    );
    assert_eq!(
        terminated(Departure::Left, OnIsolation::Stop),
        (TaskState::Orphaned, None, there.clone()),
        "its successor has to wait until it has certainly stopped"
    );
    assert_eq!(
        terminated(Departure::TakenOut, OnIsolation::Keep),
        (TaskState::Orphaned, Some(lost.clone()), there)
    );
    // Managers of the previous release derive the same state from this entry.
    assert_eq!(
        terminated(Departure::Unspecified, OnIsolation::Keep),
        (TaskState::Orphaned, Some(lost), None)
    );
}

#[test]
fn a_removed_node_is_remembered_until_its_last_certificate_has_expired() {
    let mut log = bootstrapped();
    log.done(admission(B, 2, WORKERS));
    let certify = |expires_at| {
        let expires_at = Timestamp::from_millis(expires_at);
        let certificate = NodeCertificate {
            expires_at,
            ..certificate(2, 1, Role::Worker)
        };
        Command::CertifyNode {
            id: B,
            certificate,
            log_format: LOG_FORMAT,
        }
    };
    // The validity was shortened after the first certificate.
    log.done(certify(90 * DAY_MS));
    log.done(certify(2_000));
    log.done(remove(B));
    assert_eq!(
        log.state.removed_nodes.get(&B),
        Some(&Timestamp::from_millis(91 * DAY_MS))
    );
}

#[test]
fn removed_nodes_beyond_the_limit_are_forgotten_by_earliest_expiry() {
    let mut log = bootstrapped();
    // The node with the smallest id has the certificate that lasts longest.
    for number in (1_000..5_097u64).rev() {
        let id = NodeId::from_bits(u128::from(number));
        log.done(admission(id, 2, WORKERS));
        let expires_at = Timestamp::from_millis(1_000_000 - number);
        let certificate = NodeCertificate {
            expires_at,
            ..certificate(2, 1, Role::Worker)
        };
        log.done(Command::CertifyNode {
            id,
            certificate,
            log_format: LOG_FORMAT,
        });
        log.done(remove(id));
    }
    let removed = |number: u128| log.state.was_removed(NodeId::from_bits(number));
    assert!(removed(1_000) && removed(5_095) && !removed(5_096));
    assert_eq!(
        crate::assign::orders(&log.state, NODE)
            .expect("a member")
            .removed
            .len(),
        4_096
    );
}

#[test]
fn a_rotation_voids_the_tokens_of_its_role_and_there_is_a_limit() {
    let mut log = bootstrapped();
    let of = |number: u128| token(TokenId::from_bits(number), Role::Worker);
    log.done(Command::CreateToken {
        token: of(3),
        others: OtherTokens::Voided,
    });
    assert_eq!(
        log.state.tokens().keys().copied().collect::<Vec<_>>(),
        [MANAGERS, TokenId::from_bits(3)]
    );
    for number in 4..130 {
        log.done(Command::CreateToken {
            token: of(number),
            others: OtherTokens::Kept,
        });
    }
    let one_more = || Command::CreateToken {
        token: of(130),
        others: OtherTokens::Kept,
    };
    assert_eq!(log.rejected(one_more()), Rejection::TooManyTokens(128));
    log.done(Command::CreateToken {
        token: of(131),
        others: OtherTokens::Voided,
    });
    log.done(one_more());
}

#[test]
fn a_root_is_given_up_once_nobody_needs_it() {
    let mut log = bootstrapped();
    log.done(admission(B, 2, WORKERS));
    log.done(Command::RotateRoot {
        authority: CertificateAuthority {
            crossed_pem: Some("the key of 2, by 1".to_owned()),
            ..authority(2)
        },
    });
    assert!(
        log.state.tokens().is_empty(),
        "they carry the digest of the former root"
    );
    let roots = |log: &Log| {
        log.state
            .authority()
            .expect("a root")
            .roots()
            .map(|root| root.digest.0[0])
            .collect::<Vec<_>>()
    };
    assert_eq!(roots(&log), [2, 1]);
    assert_eq!(
        log.rejected(Command::RotateRoot {
            authority: authority(3)
        }),
        Rejection::RotationUnderWay
    );
    assert_eq!(
        log.rejected(Command::FinishRootRotation),
        Rejection::NotCertified(NODE)
    );
    for (id, role) in [(NODE, Role::Manager), (B, Role::Worker)] {
        assert!(matches!(
            log.rejected(Command::FinishRootRotation),
            Rejection::NotCertified(_)
        ));
        let mut certify = |shown| {
            let certificate = NodeCertificate {
                shown: Some(Digest([shown; 32])),
                ..certificate(1, 2, role)
            };
            log.done(Command::CertifyNode {
                id,
                certificate,
                log_format: LOG_FORMAT,
            });
            crate::assign::orders(&log.state, id)
                .expect("a member")
                .show_certificate
        };
        assert!(certify(1), "it may not have reached the node");
        assert!(!certify(2));
    }
    log.done(Command::FinishRootRotation);
    assert_eq!(roots(&log), [2]);
    assert_eq!(log.state.authority().expect("a root").crossed_pem, None);
}

#[test]
fn a_repeated_request_gets_the_first_outcome_and_is_not_applied_again() {
    let mut log = bootstrapped();
    let create = |id| Command::CreateService {
        id: ServiceId::from_bits(id),
        spec: Box::new(spec("v1")),
    };
    let first = log.request(1, create(1));
    assert!(matches!(first, CommandOutcome::Done { .. }));
    let taken = log.request(2, create(2));
    assert!(matches!(
        taken,
        CommandOutcome::Rejected(Rejection::NameTaken { .. })
    ));
    log.done(Command::RemoveService { id: WEB });
    let before = log.state.clone();
    assert_eq!(log.request(1, create(1)), first);
    assert_eq!(
        log.request(2, create(2)),
        taken,
        "also what was rejected and would be accepted by now"
    );
    log.state.applied = before.applied;
    log.state.stamped = before.stamped;
    assert!(log.state == before);
    assert!(matches!(
        log.request(3, create(1)),
        CommandOutcome::Done { .. }
    ));
}

#[test]
fn a_cluster_key_is_used_once_all_managers_have_it_and_none_has_left() {
    use muster_types::trust::KeyId;

    use crate::{command::KeyCommand, state::RotationStage};
    let mut log = bootstrapped();
    log.done(admission(B, 2, MANAGERS));
    log.done(admission(C, 3, WORKERS));
    log.done(KeyCommand::Begin.into());
    assert!(log.state.tokens().is_empty());
    let version = |log: &Log| log.state.keys().rotation.as_ref().expect("begun").version;
    let offer = |log: &Log, key| {
        KeyCommand::Offer {
            version: version(log),
            key: KeyId(key),
        }
        .into()
    };
    let advance = |log: &Log| {
        KeyCommand::Advance {
            version: version(log),
        }
        .into()
    };
    let hold = |manager, key| {
        KeyCommand::NoteHolder {
            manager: RaftId(manager),
            key: KeyId(key),
        }
        .into()
    };
    log.done(offer(&log, 1));
    log.done(hold(1, 1));
    log.rejected(advance(&log));
    log.done(hold(2, 1));
    log.done(remove(B));
    log.rejected(advance(&log));
    log.done(offer(&log, 2));
    log.rejected(hold(1, 1));
    log.done(hold(1, 2));
    log.done(advance(&log));
    assert_eq!(log.state.keys().later, [KeyId(2)]);

    log.rejected(advance(&log));
    log.done(Command::RotateRoot {
        authority: authority(2),
    });
    for (root, starts_over) in [(1, false), (2, true)] {
        let mut log = Log {
            state: log.state.clone(),
            index: log.index,
        };
        log.done(Command::CertifyNode {
            id: C,
            certificate: certificate(3, root, Role::Worker),
            log_format: LOG_FORMAT,
        });
        log.done(remove(C));
        assert_eq!(
            log.state.keys().stage() != Some(&RotationStage::Root),
            starts_over
        );
    }
}
