//! Hosts that become nodes, stay nodes and leave.

use muster_ca::NodeKey;
use muster_core::{
    command::{Command, OtherTokens},
    formats::LOG_FORMAT,
    state::State,
};
use muster_manager::membership::JOIN_PROTOCOL;
use muster_proto::v1;
use muster_raft::platform::clock::{Clock, WallClock};
use muster_types::{
    id::{NodeId, TokenId},
    node::{Availability, Role},
    time::Timestamp,
    trust::Token,
};
use tokio::{io::AsyncWriteExt, net::TcpListener, task::JoinSet};
use tonic::{Code, Request, Status};

use crate::{
    agent::Agent,
    bench::{Bench, CALLER, CALLERS_ROOT, NODE, soon},
};

/// A host that wants to become a node.
pub(crate) struct JoiningHost {
    pub(crate) id: NodeId,
    key: NodeKey,
    address: String,
    /// The host's response at its address.
    word: &'static str,
    responses: JoinSet<()>,
}

impl JoiningHost {
    pub(crate) async fn new(id: u128) -> Self {
        let listener = TcpListener::bind(("127.0.0.1", 0)).await.expect("loopback");
        let address = listener.local_addr().expect("bound").to_string();
        let mut responses = JoinSet::new();
        let word = "0123456789abcdef";
        responses.spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                // A caller that has left does not need the response.
                let _ = stream.write_all(word.as_bytes()).await;
            }
        });
        let key = NodeKey::generate().expect("random");
        Self {
            id: NodeId::from_bits(id),
            key,
            address,
            word,
            responses,
        }
    }

    fn request(&self, secret: &str) -> v1::JoinRequest {
        v1::JoinRequest {
            protocol: JOIN_PROTOCOL,
            secret: secret.to_owned(),
            node_id: self.id.to_string(),
            public_key: self.key.public_der(),
            advertise_addr: self.address.clone(),
            probe: self.word.to_owned(),
            availability: v1::Availability::Drain.into(),
            hostname: "newcomer".to_owned(),
            muster_version: "0.2.0".to_owned(),
            log_format: LOG_FORMAT.into(),
        }
    }

    pub(crate) async fn join(&self, bench: &Bench, secret: &str) -> Result<v1::Grant, Status> {
        send_join(bench, self.request(secret)).await
    }
}

async fn send_join(bench: &Bench, request: v1::JoinRequest) -> Result<v1::Grant, Status> {
    soon("join", bench.membership().join(request))
        .await
        .map(tonic::Response::into_inner)
}

pub(crate) fn requested_by<T>(id: NodeId, message: T) -> Request<T> {
    let mut request = Request::new(message);
    request
        .metadata_mut()
        .insert(CALLER, id.to_string().parse().expect("ASCII"));
    request
}

pub(crate) async fn renew(bench: &Bench, newcomer: &JoiningHost) -> Result<v1::Grant, Status> {
    renew_showing(bench, newcomer, None).await
}

/// Renews with a certificate of this root.
pub(crate) async fn renew_showing(
    bench: &Bench,
    newcomer: &JoiningHost,
    root: Option<&str>,
) -> Result<v1::Grant, Status> {
    let request = v1::RenewRequest {
        cluster_keys: Vec::new(),
        public_key: newcomer.key.public_der(),
        log_format: LOG_FORMAT.into(),
    };
    let mut request = requested_by(newcomer.id, request);
    if let Some(root) = root {
        request
            .metadata_mut()
            .insert(CALLERS_ROOT, root.parse().expect("ASCII"));
    }
    soon("renew", bench.membership().renew(request))
        .await
        .map(tonic::Response::into_inner)
}

async fn depart(bench: &Bench, id: NodeId) -> Result<(), Status> {
    let request = requested_by(id, v1::DepartRequest::default());
    soon("depart", bench.membership().depart(request))
        .await
        .map(|_| ())
}

pub(crate) fn read<T>(bench: &Bench, inspect: impl FnOnce(&State) -> T) -> T {
    bench.handle.replica().read(inspect)
}

/// Returns the secret of the standing token.
pub(crate) fn secret(bench: &Bench, role: Role) -> String {
    let id = read(bench, |state| {
        state
            .tokens()
            .values()
            .find(|token| token.role == role)
            .map(|token| token.id)
    });
    bench
        .cluster_key
        .join_secret(id.expect("a standing token"))
        .to_string()
}

async fn token(bench: &Bench, expires_at: Option<Timestamp>, uses_left: Option<u32>) -> String {
    let id = TokenId::from_bits(99);
    let secret = bench.cluster_key.join_secret(id);
    let token = Token {
        id,
        role: Role::Worker,
        hash: secret.hash(),
        created_at: WallClock.now(),
        expires_at,
        uses_left,
    };
    let command = Command::CreateToken {
        token,
        others: OtherTokens::Kept,
    };
    soon("create", bench.handle.replica().propose(command))
        .await
        .expect("created");
    secret.to_string()
}

pub(crate) fn rejection<T: std::fmt::Debug>(response: Result<T, Status>, code: Code, says: &str) {
    let rejected = response.expect_err(says);
    assert_eq!(rejected.code(), code, "{rejected}");
    assert!(rejected.message().contains(says), "{rejected}");
}

#[tokio::test]
async fn a_host_with_a_token_becomes_a_node_and_repeats_that() {
    let bench = Bench::start().await;
    let newcomer = JoiningHost::new(7).await;
    let secret = secret(&bench, Role::Worker);
    let grant = newcomer.join(&bench, &secret).await.expect("granted");
    assert_eq!(
        (grant.role(), grant.raft_id, grant.cluster_key),
        (v1::Role::Worker, None, None)
    );
    assert_eq!(
        (grant.node_id, grant.incarnation),
        (newcomer.id.to_string(), 1)
    );
    assert_eq!(grant.managers, ["127.0.0.1:7377"]);
    let (node, root) = read(&bench, |state| {
        let root = state
            .authority()
            .map(|authority| authority.root.certificate_pem.clone());
        (
            state.node(newcomer.id).cloned().expect("a node"),
            root.expect("a root"),
        )
    });
    assert_eq!(grant.roots_pem, [root]);
    assert_eq!(node.address, newcomer.address);
    assert_eq!(node.spec.availability, Availability::Drain);
    assert_eq!(node.log_format, LOG_FORMAT);

    let again = newcomer.join(&bench, &secret).await.expect("granted anew");
    assert_eq!(again.node_id, newcomer.id.to_string());
    assert_eq!(read(&bench, |state| state.nodes().count()), 2);
    let mut other = JoiningHost::new(7).await;
    other.address.clone_from(&newcomer.address);
    rejection(
        other.join(&bench, &secret).await,
        Code::PermissionDenied,
        "joined with another key",
    );
    let other = JoiningHost {
        id: NodeId::from_bits(8),
        ..newcomer
    };
    rejection(
        other.join(&bench, &secret).await,
        Code::AlreadyExists,
        "uses the address",
    );
    bench.stop().await;
}

#[tokio::test]
async fn a_managers_grant_has_what_a_manager_needs_and_only_a_managers_token_gets_it() {
    let bench = Bench::start().await;
    let newcomer = JoiningHost::new(7).await;
    let grant = newcomer
        .join(&bench, &secret(&bench, Role::Manager))
        .await
        .expect("granted");
    assert_eq!((grant.role(), grant.raft_id), (v1::Role::Manager, Some(2)));
    assert_eq!(
        grant.cluster_key.as_deref(),
        Some(bench.cluster_key.bytes().as_slice())
    );
    assert_eq!(grant.managers.len(), 2);
    let response = newcomer.join(&bench, &secret(&bench, Role::Worker)).await;
    rejection(response, Code::AlreadyExists, "exists already");
    bench.stop().await;
}

#[tokio::test]
async fn tokens_that_are_not_valid_are_rejected_and_say_why() {
    let bench = Bench::start().await;
    let newcomer = JoiningHost::new(7).await;
    let expired = token(&bench, Some(Timestamp::from_millis(1)), None).await;
    rejection(
        newcomer.join(&bench, &expired).await,
        Code::PermissionDenied,
        "has expired",
    );
    let once = token(&bench, None, Some(1)).await;
    newcomer.join(&bench, &once).await.expect("the first");
    newcomer
        .join(&bench, &once)
        .await
        .expect("the same host repeats it");
    rejection(
        JoiningHost::new(8).await.join(&bench, &once).await,
        Code::PermissionDenied,
        "is used up",
    );
    for _ in 0..10 {
        rejection(
            newcomer.join(&bench, "nonsense").await,
            Code::PermissionDenied,
            "is not valid",
        );
    }
    let standing = secret(&bench, Role::Worker);
    rejection(
        newcomer.join(&bench, &standing).await,
        Code::ResourceExhausted,
        "wait",
    );
    bench.stop().await;
}

#[tokio::test]
async fn a_spent_token_does_not_open_a_node_that_is_in_use() {
    let bench = Bench::start().await;
    let newcomer = JoiningHost::new(7).await;
    let once = token(&bench, None, Some(1)).await;
    newcomer.join(&bench, &once).await.expect("granted");
    let description = crate::agent::description("b").try_into().expect("valid");
    let address = newcomer.address.clone();
    let command = Command::DescribeNode {
        id: newcomer.id,
        description: Box::new(description),
        address,
    };
    soon("describe", bench.handle.replica().propose(command))
        .await
        .expect("described");
    rejection(
        newcomer.join(&bench, &once).await,
        Code::AlreadyExists,
        "exists already",
    );
    bench.stop().await;
}

#[tokio::test]
async fn a_host_that_cannot_be_reached_or_reads_an_older_log_is_rejected() {
    let bench = Bench::start().await;
    let mut newcomer = JoiningHost::new(7).await;
    let secret = secret(&bench, Role::Worker);
    newcomer.word = "fedcba9876543210";
    rejection(
        newcomer.join(&bench, &secret).await,
        Code::FailedPrecondition,
        "another host responds there",
    );
    newcomer.responses.shutdown().await;
    rejection(
        newcomer.join(&bench, &secret).await,
        Code::FailedPrecondition,
        "cannot be reached from this manager",
    );
    let older = v1::JoinRequest {
        log_format: u32::from(LOG_FORMAT) - 1,
        ..newcomer.request(&secret)
    };
    rejection(
        send_join(&bench, older).await,
        Code::FailedPrecondition,
        "upgrade muster there first",
    );
    assert_eq!(read(&bench, |state| state.nodes().count()), 1);
    bench.stop().await;
}

#[tokio::test]
async fn a_renewal_follows_the_role_and_ends_with_the_membership() {
    let bench = Bench::start().await;
    let newcomer = JoiningHost::new(7).await;
    newcomer
        .join(&bench, &secret(&bench, Role::Worker))
        .await
        .expect("granted");
    let grant = renew(&bench, &newcomer).await.expect("renewed");
    assert_eq!((grant.role(), grant.raft_id), (v1::Role::Worker, None));
    let version = read(&bench, |state| {
        state.node(newcomer.id).expect("a node").version
    });
    let command = Command::ChangeRole {
        id: newcomer.id,
        version,
        role: Role::Manager,
    };
    soon("promote", bench.handle.replica().propose(command))
        .await
        .expect("promoted");
    let grant = renew(&bench, &newcomer).await.expect("renewed");
    assert_eq!((grant.role(), grant.raft_id), (v1::Role::Manager, Some(2)));
    assert!(grant.cluster_key.is_some());
    let held = read(&bench, |state| {
        state.node(newcomer.id).expect("a node").certificate.clone()
    });
    assert_eq!(held.map(|held| held.role), Some(Role::Manager));

    // The node is in no Raft group yet, so there is nothing to wait for.
    depart(&bench, newcomer.id).await.expect("gone");
    assert!(read(&bench, |state| state.was_removed(newcomer.id)));
    depart(&bench, newcomer.id).await.expect("gone already");
    rejection(
        renew(&bench, &newcomer).await,
        Code::PermissionDenied,
        "was removed",
    );
    let response = newcomer.join(&bench, &secret(&bench, Role::Worker)).await;
    rejection(response, Code::PermissionDenied, "was removed");
    bench.stop().await;
}

#[tokio::test]
async fn the_only_manager_stays() {
    let bench = Bench::start().await;
    let rejected = depart(&bench, NODE).await.expect_err("the last");
    assert_eq!(rejected.code(), Code::FailedPrecondition, "{rejected}");
    let nameless = soon(
        "renew",
        bench.membership().renew(v1::RenewRequest::default()),
    )
    .await;
    assert_eq!(
        nameless.map(|_| ()).expect_err("nobody").code(),
        Code::Unauthenticated
    );
    bench.stop().await;
}

/// The departure of the only manager would be rejected, so a success shows that none was attempted.
#[tokio::test]
async fn a_host_without_the_nodes_live_session_leaves_without_removing_the_node() {
    let bench = Bench::start().await;
    let agent = Agent::connect(&bench).await;
    let message = v1::DepartRequest {
        force: true,
        challenge: 0,
        lacks_session: true,
    };
    let mut client = bench.membership();
    soon("a departure between two heartbeats", async {
        for sequence in 1.. {
            agent.heartbeat(sequence, None).await;
            if client.depart(requested_by(NODE, message)).await.is_ok() {
                break;
            }
        }
    })
    .await;
    assert!(read(&bench, |state| state.node(NODE).is_some()));
    bench.stop().await;
}
