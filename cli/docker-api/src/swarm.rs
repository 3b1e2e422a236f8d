//! The cluster itself: its settings, and the life of this host in it.

mod address;

use std::time::Duration;

use http::StatusCode;
use muster_proto::v1;
use muster_types::{cluster::ClusterSpec, node::Role};
use serde::Deserialize;
use serde_json::json;
use tokio::time::{Instant, sleep};
use tonic::{Code, Status};

use self::address::OwnAddresses;
use crate::{
    api::{Access, Api},
    call::Call,
    cluster::{self, SwarmSpec, or_default},
    error::ApiError,
    nodes,
    response::{self, Outcome},
};

/// Maximum time to wait for the first node of a new cluster. It works without this client, too.
const READY_MAX: Duration = Duration::from_secs(5);
/// Interval at which the node is polled.
const READY_POLL_INTERVAL: Duration = Duration::from_millis(20);

const MEMBER: &str = "This node is already part of a swarm. Use \"docker swarm leave\" to leave \
                      this swarm and join another one.";
const NO_MEMBER: &str = "This node is not part of a swarm.";
const LOCKED: &str = "Swarm is encrypted and needs to be unlocked before it can be used. Please \
                      use \"docker swarm unlock\" to unlock it.";

/// The same body also has the [`OwnAddresses`] and the [`cluster::Pools`].
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct InitRequest {
    #[serde(deserialize_with = "or_default")]
    force_new_cluster: bool,
    #[serde(deserialize_with = "or_default")]
    spec: SwarmSpec,
    #[serde(deserialize_with = "or_default")]
    auto_lock_managers: bool,
    #[serde(deserialize_with = "or_default")]
    availability: String,
}

/// The same body also has the [`OwnAddresses`].
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct JoinRequest {
    #[serde(deserialize_with = "or_default")]
    remote_addrs: Vec<String>,
    #[serde(deserialize_with = "or_default")]
    join_token: String,
    #[serde(deserialize_with = "or_default")]
    availability: String,
}

pub(crate) async fn inspect(api: &Api) -> Outcome {
    let state = api.daemon.state().await?;
    let cluster = state.cluster().ok_or_else(no_cluster)?;
    let mut shown = cluster::show(cluster, &state);
    if api.access == Access::Full {
        shown["JoinTokens"] = json!({
            "Worker": token(api, Role::Worker, TokenRotation::No).await?,
            "Manager": token(api, Role::Manager, TokenRotation::No).await?,
        });
    }
    response::ok(&shown)
}

fn no_cluster() -> ApiError {
    ApiError::internal(
        "the cluster's settings have not reached this manager yet; repeat the request",
    )
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TokenRotation {
    Yes,
    No,
}

async fn token(api: &Api, role: Role, rotate: TokenRotation) -> Result<String, Status> {
    let request = v1::GetJoinTokenRequest {
        role: v1::Role::from(role).into(),
        rotate: rotate == TokenRotation::Yes,
        ttl_ms: None,
        uses: None,
    };
    Ok(api
        .control()
        .get_join_token(request)
        .await?
        .into_inner()
        .token)
}

pub(crate) async fn init(api: &Api, call: &Call) -> Outcome {
    let request: InitRequest = call.json()?;
    let addresses: OwnAddresses = call.json()?;
    if request.force_new_cluster && api.daemon.membership().is_some() {
        return recover(api, &addresses).await;
    }
    reject_members(api)?;
    // Everything is checked first, because a cluster that has been started is not left behind.
    let settings = request.spec.first_settings(&call.json()?)?;
    let availability = wanted_availability(&request.availability)?;
    let advertise_addr = own_address(api, &addresses).await?;
    let started = api
        .local()
        .init(v1::InitRequest {
            advertise_addr,
            lock_managers: request.auto_lock_managers
                || request.spec.locks_managers() == Some(true),
        })
        .await?
        .into_inner();
    let settled = settle(api, &started.node_id, settings, availability).await;
    if let Err(rejected) = settled {
        let left = api.local().leave(v1::LeaveRequest { force: true }).await;
        if let Err(error) = left {
            tracing::warn!(
                "a cluster that was rejected its settings remains: {}",
                error.message()
            );
        }
        return Err(rejected);
    }
    response::ok(&started.node_id)
}

/// Gives a new cluster and its only node the settings that the client requested.
async fn settle(
    api: &Api,
    node: &str,
    settings: ClusterSpec,
    availability: v1::Availability,
) -> Result<(), ApiError> {
    let mut control = api.control();
    let cluster = control.get_cluster(v1::GetClusterRequest {}).await?;
    let request = v1::UpdateClusterRequest {
        version: cluster.into_inner().version,
        spec: Some((&settings).into()),
    };
    control.update_cluster(request).await?;
    let mut node = until_ready(api, node).await?;
    if availability == v1::Availability::Active {
        return Ok(());
    }
    let deadline = Instant::now() + READY_MAX;
    loop {
        let request = v1::UpdateNodeRequest {
            node: node.id.clone(),
            version: node.version,
            availability: availability.into(),
            labels: node.labels,
            ..v1::UpdateNodeRequest::default()
        };
        match control.update_node(request).await {
            Ok(_) => return Ok(()),
            // The node has reported something meanwhile.
            Err(status) if status.code() == Code::Aborted && Instant::now() < deadline => {}
            Err(status) => return Err(status.into()),
        }
        node = until_ready(api, &node.id).await?;
    }
}

/// Waits until the node has described itself. Clients read it next, and write it back with the version that
/// it has then.
async fn until_ready(api: &Api, node: &str) -> Result<v1::Node, ApiError> {
    let deadline = Instant::now() + READY_MAX;
    loop {
        let request = v1::GetNodeRequest {
            node: node.to_owned(),
        };
        let found = api.control().get_node(request).await?.into_inner().node;
        let found = found.unwrap_or_default();
        let is_ready = found.description.is_some() && found.state() == v1::NodeState::Ready;
        if is_ready || Instant::now() >= deadline {
            return Ok(found);
        }
        sleep(READY_POLL_INTERVAL).await;
    }
}

/// Turns a manager without a quorum into a cluster of its own. A quorum that responds is not shut out.
async fn recover(api: &Api, addresses: &OwnAddresses) -> Outcome {
    let advertise_addr = if addresses.is_silent() {
        String::new()
    } else {
        own_address(api, addresses).await?
    };
    let request = v1::RecoverRequest {
        force: false,
        advertise_addr,
    };
    api.local().recover(request).await?;
    let own = api.daemon.membership().ok_or_else(no_cluster)?;
    response::ok(&own.node_id)
}

/// Replaces the reason of a rejection while this host's manager is locked. The way out has reasons of its
/// own.
pub(crate) fn explain(api: &Api, call: &Call, rejection: ApiError) -> ApiError {
    let is_way_out = matches!(
        call.path.last().map(String::as_str),
        Some("unlock" | "leave")
    );
    match rejection.status {
        StatusCode::SERVICE_UNAVAILABLE if api.daemon.is_locked() && !is_way_out => {
            ApiError::new(rejection.status, LOCKED)
        }
        _ => rejection,
    }
}

fn reject_members(api: &Api) -> Result<(), ApiError> {
    if api.daemon.is_locked() {
        return Err(ApiError::new(StatusCode::SERVICE_UNAVAILABLE, LOCKED));
    }
    match api.daemon.membership() {
        Some(_) => Err(ApiError::new(StatusCode::SERVICE_UNAVAILABLE, MEMBER)),
        None => Ok(()),
    }
}

fn wanted_availability(text: &str) -> Result<v1::Availability, ApiError> {
    match text {
        "" => Ok(v1::Availability::Active),
        text => nodes::availability(text).map(v1::Availability::from),
    }
}

/// Returns the address that this host shall advertise.
async fn own_address(api: &Api, addresses: &OwnAddresses) -> Result<String, ApiError> {
    let own = listen_addr(api).await?;
    addresses.advertised(own, &address::of_interface)
}

async fn listen_addr(api: &Api) -> Result<std::net::SocketAddr, ApiError> {
    let host = api
        .local()
        .info(v1::InfoRequest::default())
        .await?
        .into_inner();
    host.listen_addr.parse().map_err(|_| {
        ApiError::internal(format!(
            "the daemon listens on an unknown address, {}",
            host.listen_addr
        ))
    })
}

pub(crate) async fn join(api: &Api, call: &Call) -> Outcome {
    let request: JoinRequest = call.json()?;
    let addresses: OwnAddresses = call.json()?;
    reject_members(api)?;
    if request.remote_addrs.is_empty() {
        return Err(ApiError::malformed(
            "at least 1 RemoteAddr is required to join",
        ));
    }
    let availability = wanted_availability(&request.availability)?;
    let own = listen_addr(api).await?;
    let advertise_addr = addresses.advertised(own, &address::of_interface)?;
    let mut first_rejection = None;
    for address in address::of_managers(&request.remote_addrs, own.port()) {
        let attempt = v1::JoinClusterRequest {
            token: request.join_token.clone(),
            address,
            advertise_addr: advertise_addr.clone(),
            availability: availability.into(),
        };
        match api.local().join(attempt).await {
            Ok(_) => return Ok(response::empty(StatusCode::OK)),
            Err(rejected) => first_rejection = first_rejection.or(Some(rejected)),
        }
    }
    Err(first_rejection.map_or_else(no_cluster, ApiError::from))
}

pub(crate) async fn leave(api: &Api, call: &Call) -> Outcome {
    let was_member = api.daemon.membership().is_some() || api.daemon.is_locked();
    let request = v1::LeaveRequest {
        force: call.flag("force"),
    };
    match api.local().leave(request).await {
        Ok(left) => {
            nodes::log(&left.into_inner().warnings);
            Ok(response::empty(StatusCode::OK))
        }
        Err(rejected) if rejected.code() == Code::FailedPrecondition => {
            let message = if was_member {
                rejected.message()
            } else {
                NO_MEMBER
            };
            Err(ApiError::new(StatusCode::SERVICE_UNAVAILABLE, message))
        }
        Err(rejected) => Err(rejected.into()),
    }
}

pub(crate) async fn update(api: &Api, call: &Call) -> Outcome {
    let version = call.number("version")?;
    let rotations = [
        (Role::Worker, call.strict_flag("rotateWorkerToken")?),
        (Role::Manager, call.strict_flag("rotateManagerToken")?),
    ];
    let rotates_lock = call.strict_flag("rotateManagerUnlockKey")?;
    let spec: SwarmSpec = call.json()?;
    let state = api.daemon.state().await?;
    let cluster = state.cluster().ok_or_else(no_cluster)?;
    let is_locked = cluster.unlock_key.is_some();
    let lock = match (spec.locks_managers().unwrap_or(is_locked), rotates_lock) {
        (false, true) => {
            return Err(ApiError::malformed(
                "cannot rotate because autolock is not turned on",
            ));
        }
        (true, true) if is_locked => Some(v1::LockChange::Rotate),
        (locks, _) if locks == is_locked => None,
        (true, _) => Some(v1::LockChange::On),
        (false, false) => Some(v1::LockChange::Off),
    };
    let before = &cluster.spec;
    let request = v1::UpdateClusterRequest {
        version,
        spec: Some((&spec.settings(before)?).into()),
    };
    let rotates_root = spec.rotates_root(before);
    // This checks the version, so it comes first.
    api.control().update_cluster(request).await?;
    if let Some(change) = lock {
        change_lock(api, change).await?;
    }
    for (role, _) in rotations.into_iter().filter(|(_, rotates)| *rotates) {
        token(api, role, TokenRotation::Yes).await?;
    }
    if rotates_root {
        api.control()
            .rotate_ca(v1::RotateCaRequest { begin: true })
            .await?;
    }
    Ok(response::empty(StatusCode::OK))
}

async fn change_lock(api: &Api, change: v1::LockChange) -> Result<Option<String>, Status> {
    let request = v1::GetUnlockKeyRequest {
        change: change.into(),
    };
    let response = api.control().get_unlock_key(request).await?;
    Ok(response.into_inner().key)
}

/// Returns an empty key while managers are not locked, as Docker does.
pub(crate) async fn unlock_key(api: &Api) -> Outcome {
    let key = change_lock(api, v1::LockChange::Unspecified).await?;
    response::ok(&json!({"UnlockKey": key.unwrap_or_default()}))
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct UnlockRequest {
    #[serde(deserialize_with = "or_default")]
    unlock_key: String,
}

pub(crate) async fn unlock(api: &Api, call: &Call) -> Outcome {
    let request: UnlockRequest = call.json()?;
    if !api.daemon.is_locked() {
        api.daemon.state().await?;
        return Err(ApiError::new(StatusCode::CONFLICT, "swarm is not locked"));
    }
    let key = request.unlock_key;
    match api.local().unlock(v1::UnlockRequest { key }).await {
        Ok(_) => Ok(response::empty(StatusCode::OK)),
        Err(rejected) if rejected.code() == Code::Unauthenticated => Err(ApiError::new(
            StatusCode::UNAUTHORIZED,
            "swarm could not be unlocked: invalid key provided",
        )),
        Err(rejected) => Err(rejected.into()),
    }
}
