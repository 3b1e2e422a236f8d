//! `muster join`: from a token and an address to a member.
//!
//! Before the host calls the managers, it records the id and the key that it uses, and listens at
//! the address that they will check. If the response is lost, repeating the join completes it. A
//! rejected join leaves nothing behind, unless an earlier attempt may have succeeded.

use anyhow::bail;
use muster_ca::{NodeKey, dial_pinned};
use muster_core::formats::LOG_FORMAT;
use muster_manager::membership::JOIN_PROTOCOL;
use muster_proto::{
    join_token::JoinToken,
    metadata::{NOT_AS_SUCH_METADATA, UNTOUCHED_METADATA},
    v1::{self, membership_client::MembershipClient},
};
use muster_types::{
    id::{ClusterId, NodeId},
    node::{Availability, Role},
    parse,
};
use tokio::net::TcpListener;
use tonic::{Code, Status};

use crate::{
    identity::record::{Identity, Lock, Phase, Record, Store, hex},
    member::hostname,
    transport::{managers::said, port::probe},
};

/// Arguments of the join command.
#[derive(Debug)]
pub(crate) struct JoinArgs {
    pub(crate) token: JoinToken,
    /// Address of a manager, `host:port`.
    pub(crate) address: String,
    pub(crate) availability: Availability,
}

impl JoinArgs {
    pub(crate) fn read(request: &v1::JoinClusterRequest) -> anyhow::Result<Self> {
        let token = request.token.parse::<JoinToken>()?;
        let address = match parse::address(&request.address) {
            Ok(address) => address
                .or_port(muster_types::node::PORT_DEFAULT)
                .to_string(),
            Err(error) => bail!("{error}"),
        };
        let availability = v1::Availability::try_from(request.availability)
            .unwrap_or(v1::Availability::Unspecified);
        let availability = match availability {
            v1::Availability::Unspecified | v1::Availability::Active => Availability::Active,
            v1::Availability::Pause => Availability::Pause,
            v1::Availability::Drain => Availability::Drain,
        };
        Ok(Self {
            token,
            address,
            availability,
        })
    }
}

/// Returns the record of the node that this host will be. A host that began to join earlier keeps
/// its id and key.
pub(crate) fn newcomer(
    earlier: Option<&Record>,
    wish: &JoinArgs,
    advertise_addr: String,
) -> anyhow::Result<Record> {
    let (node_id, key) = match earlier {
        Some(Record {
            node_id, identity, ..
        }) => (*node_id, identity.key.clone()),
        None => (
            NodeId::from_bits(rand::random()),
            NodeKey::generate()?.key_pem(),
        ),
    };
    Ok(Record {
        phase: Phase::Joining,
        // Unknown until the cluster grants the membership.
        cluster_id: ClusterId::from_bits(0),
        node_id,
        advertise_addr,
        role: Role::Worker,
        raft_id: None,
        store: Store::Own,
        managers: vec![wish.address.clone()],
        incarnation: 0,
        recovering: None,
        is_self_signed: false,
        address_source: None,
        families: crate::settings::IpFamilies::Both,
        engine: None,
        identity: Identity {
            roots: String::new(),
            certificate: String::new(),
            key,
            cluster_key: None,
            lock: Lock::Open,
        },
    })
}

/// Reasons why a join failed.
#[derive(Debug)]
pub(crate) enum JoinFailure {
    /// The cluster does not know this host, or has learned nothing new from this attempt.
    Definite(anyhow::Error),
    /// The cluster permanently rejects the id or the key that this host uses.
    IdentityRejected(anyhow::Error),
    /// The response was lost, so the cluster may know this host.
    NoResponse(anyhow::Error),
}

impl JoinFailure {
    /// Returns true if no cluster knows this host. If an earlier attempt may have succeeded, a
    /// rejection of this attempt does not prove that.
    pub(crate) fn leaves_nothing(&self, earlier: Option<&Record>) -> bool {
        match self {
            JoinFailure::IdentityRejected(_) => true,
            JoinFailure::Definite(_) => earlier.is_none(),
            JoinFailure::NoResponse(_) => false,
        }
    }
}

impl From<JoinFailure> for anyhow::Error {
    fn from(rejected: JoinFailure) -> Self {
        match rejected {
            JoinFailure::Definite(error)
            | JoinFailure::IdentityRejected(error)
            | JoinFailure::NoResponse(error) => error,
        }
    }
}

/// Requests admission to the cluster and returns the record of the new member. Other nodes will
/// reach `listener` at the advertised address.
pub(crate) async fn request_admission(
    wish: &JoinArgs,
    record: &Record,
    listener: &TcpListener,
) -> Result<Record, JoinFailure> {
    let nonce = hex(&rand::random::<[u8; 16]>());
    let request = request(wish, record, &nonce).map_err(JoinFailure::Definite)?;
    let call = async {
        let (channel, _root) = dial_pinned(&wish.address, wish.token.ca)
            .await
            .map_err(|error| JoinFailure::Definite(error.into()))?;
        let mut client = MembershipClient::new(channel);
        client
            .join(request)
            .await
            .map_err(|status| rejected(&wish.address, &status))
    };
    let granted = tokio::select! {
        granted = call => granted?.into_inner(),
        Err(error) = probe::respond(listener, &nonce) => {
            return Err(
                JoinFailure::NoResponse(
                    anyhow::Error::new(error).context("cannot listen for the managers' check")
                )
            );
        }
    };
    record.granted(granted).map_err(JoinFailure::NoResponse)
}

fn request(wish: &JoinArgs, record: &Record, nonce: &str) -> anyhow::Result<v1::JoinRequest> {
    Ok(v1::JoinRequest {
        protocol: JOIN_PROTOCOL,
        secret: wish.token.secret.to_string(),
        node_id: record.node_id.to_string(),
        public_key: NodeKey::from_pem(&record.identity.key)?.public_der(),
        advertise_addr: record.advertise_addr.clone(),
        probe: nonce.to_owned(),
        availability: v1::Availability::from(wish.availability).into(),
        hostname: hostname(),
        muster_version: env!("CARGO_PKG_VERSION").to_owned(),
        log_format: LOG_FORMAT.into(),
    })
}

fn rejected(address: &str, status: &Status) -> JoinFailure {
    let error = anyhow::anyhow!("{}", said(status));
    if status.metadata().contains_key(NOT_AS_SUCH_METADATA) {
        return JoinFailure::IdentityRejected(error);
    }
    if status.metadata().contains_key(UNTOUCHED_METADATA) {
        return JoinFailure::Definite(error);
    }
    match status.code() {
        Code::Unavailable
        | Code::DeadlineExceeded
        | Code::Unknown
        | Code::Cancelled
        | Code::Internal => JoinFailure::NoResponse(error.context(format!(
            "the response from {address} was lost; repeat the command, which continues where this \
             one stopped"
        ))),
        _ => JoinFailure::Definite(error),
    }
}

#[cfg(test)]
mod tests {
    use muster_types::trust::Digest;

    use super::*;

    #[test]
    fn an_unfinished_join_keeps_its_identity_until_that_is_rejected() {
        let wish = JoinArgs {
            token: JoinToken {
                ca: Digest([0; 32]),
                secret: "0".repeat(25).parse().expect("a secret"),
            },
            address: "10.0.0.1:7377".to_owned(),
            availability: Availability::Active,
        };
        let earlier = newcomer(None, &wish, "10.0.0.2:7377".to_owned()).expect("a key");
        let again = newcomer(Some(&earlier), &wish, "10.0.0.2:7377".to_owned()).expect("the same");
        assert_eq!(
            (again.node_id, &again.identity.key),
            (earlier.node_id, &earlier.identity.key)
        );

        let mut for_good = Status::permission_denied("joined with another key");
        for_good
            .metadata_mut()
            .insert(NOT_AS_SUCH_METADATA, "1".parse().expect("ASCII"));
        let unreachable = JoinFailure::Definite(anyhow::anyhow!("cannot connect"));
        let rejections = [
            (unreachable, true, false),
            (
                rejected("b", &Status::resource_exhausted("wait")),
                true,
                false,
            ),
            (
                rejected("b", &Status::permission_denied("no such token")),
                true,
                false,
            ),
            (rejected("b", &for_good), true, true),
            (rejected("b", &Status::unavailable("lost")), false, false),
        ];
        for (rejected, first, repeated) in rejections {
            let erased = (
                rejected.leaves_nothing(None),
                rejected.leaves_nothing(Some(&earlier)),
            );
            assert_eq!(erased, (first, repeated), "{rejected:?}");
        }
    }
}
