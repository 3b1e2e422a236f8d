//! Original caller of a forwarded call. The leader authorizes the call for this caller, by its own
//! state, and not for the manager that forwarded it. Only managers may name another caller.

use std::net::{IpAddr, SocketAddr};

use http::{Extensions, HeaderMap, HeaderValue, request::Parts};
use muster_ca::{PeerIdentity, PresentedCertificate};
use muster_raft::replica::Replica;
use muster_types::{
    id::{ClusterId, NodeId},
    node::Role,
    time::Timestamp,
};
use tonic::{Status, transport::server::TcpConnectInfo};

use crate::api::authorization::{Caller, CallerName, decide};

const ORIGIN: &str = "muster-origin";
const CALLER_NAME: &str = "muster-caller-name";
/// The forwarding manager may not know yet that a rotation of keys has begun, so the leader checks the key.
const CALLER_KEY: &str = "muster-caller-key";
const TOKEN: &str = "token";
const HOST: &str = "host";
const NOBODY: &str = "nobody";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    /// The command line on the forwarding manager's host.
    Host,
    /// A host without a certificate, and its address if that is known.
    Nobody(Option<IpAddr>),
    Node(PeerIdentity),
    Token(muster_types::id::TokenId),
}

/// Indicates whether a caller may name another caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OriginTrust {
    Believed,
    /// A manager by its certificate that this copy of the state does not list as a manager. The
    /// copy lags behind, or the node is no longer a manager. Until this is clear, the node must not
    /// get a certificate in the name of another node.
    Unlisted(NodeId),
    /// The caller can only make calls for itself.
    Ignored,
}

/// Accepts every origin if the authorization table was not consulted, as in tests.
pub(super) fn word(extensions: &Extensions) -> OriginTrust {
    match extensions.get::<Caller>() {
        None | Some(Caller::Manager(_)) => OriginTrust::Believed,
        Some(
            Caller::Demoted(node)
            | Caller::Unlisted {
                node,
                role: Role::Manager,
            },
        ) => OriginTrust::Unlisted(*node),
        Some(
            Caller::Nobody
            | Caller::Invalid(_)
            | Caller::Expired(_)
            | Caller::NotYetValid(_)
            | Caller::Removed(_)
            | Caller::Unlisted {
                role: Role::Worker, ..
            }
            | Caller::Worker(_)
            | Caller::Token(_)
            | Caller::Local,
        ) => OriginTrust::Ignored,
    }
}

pub(super) fn strip(headers: &mut HeaderMap) {
    headers.remove(ORIGIN);
    headers.remove(CALLER_NAME);
    headers.remove(CALLER_KEY);
}

pub(super) fn write_name(extensions: &Extensions, headers: &mut HeaderMap) {
    if let Some(name) = extensions
        .get()
        .and_then(|CallerName(name)| HeaderValue::from_bytes(name.as_bytes()).ok())
    {
        headers.insert(CALLER_NAME, name);
    }
}

/// Replaces the forwarding manager by the original caller, and authorizes the call for it.
pub(super) fn adopt(parts: &mut Parts, replica: &Replica, now: Timestamp) -> Result<(), Status> {
    let Some(origin) = parts.headers.remove(ORIGIN) else {
        return Ok(());
    };
    let cluster = replica.read(|state| state.cluster().map(|cluster| cluster.id));
    let key = parts.headers.remove(CALLER_KEY);
    let origin = origin
        .to_str()
        .ok()
        .and_then(|text| Origin::read(text, key.as_ref(), cluster?));
    let origin = origin.ok_or_else(|| {
        Status::invalid_argument("a manager forwarded a call of an unknown caller")
    })?;
    parts.extensions.remove::<PeerIdentity>();
    if let Some(name) = parts.headers.remove(CALLER_NAME) {
        parts.extensions.insert(CallerName(
            String::from_utf8_lossy(name.as_bytes()).into_owned(),
        ));
    }
    let caller = match origin {
        Origin::Host => Caller::Local,
        Origin::Token(id) => Caller::Token(id),
        Origin::Nobody(from) => {
            parts.extensions.insert(TcpConnectInfo {
                local_addr: None,
                remote_addr: from.map(|from| SocketAddr::new(from, 0)),
            });
            Caller::Nobody
        }
        Origin::Node(identity) => {
            parts.extensions.insert(identity);
            Caller::of(PresentedCertificate::Certificate(identity), now, replica)
        }
    };
    parts.extensions.insert(caller);
    decide(parts.uri.path(), caller).map_err(|denied| denied.status())
}

impl Origin {
    pub(super) fn of(extensions: &Extensions) -> Self {
        match (extensions.get::<PeerIdentity>(), extensions.get::<Caller>()) {
            (_, Some(Caller::Token(id))) => Origin::Token(*id),
            (Some(identity), _) => Origin::Node(*identity),
            (None, Some(Caller::Local) | None) => Origin::Host,
            (None, Some(_)) => {
                let from = extensions.get().and_then(TcpConnectInfo::remote_addr);
                Origin::Nobody(from.map(|from| from.ip()))
            }
        }
    }

    pub(super) fn write(&self, headers: &mut HeaderMap) {
        let text = match self {
            Origin::Host => HOST.to_owned(),
            Origin::Token(id) => format!("{TOKEN} {id}"),
            Origin::Nobody(None) => NOBODY.to_owned(),
            Origin::Nobody(Some(from)) => format!("{NOBODY} {from}"),
            Origin::Node(identity) => {
                if let Some(Ok(key)) = identity
                    .key
                    .map(|key| HeaderValue::from_str(&key.to_string()))
                {
                    headers.insert(CALLER_KEY, key);
                }
                // Raft messages are never forwarded, so the Raft id is left out.
                let root = identity
                    .root
                    .map(|root| format!(" {root}"))
                    .unwrap_or_default();
                format!(
                    "{} {} {}{root}",
                    identity.node_id,
                    identity.role,
                    identity.expires_at.millis()
                )
            }
        };
        if let Ok(value) = HeaderValue::from_str(&text) {
            headers.insert(ORIGIN, value);
        }
    }

    fn read(text: &str, key: Option<&HeaderValue>, cluster_id: ClusterId) -> Option<Self> {
        match text {
            HOST => return Some(Origin::Host),
            NOBODY => return Some(Origin::Nobody(None)),
            _ => {}
        }
        let mut words = text.split(' ');
        let first = words.next()?;
        if first == TOKEN {
            return words.next()?.parse().ok().map(Origin::Token);
        }
        if first == NOBODY {
            return words
                .next()?
                .parse()
                .ok()
                .map(|from| Origin::Nobody(Some(from)));
        }
        let node_id = first.parse().ok()?;
        let role = match words.next()? {
            "manager" => Role::Manager,
            "worker" => Role::Worker,
            _ => return None,
        };
        let expires_at = Timestamp::from_millis(words.next()?.parse().ok()?);
        let root = match words.next() {
            Some(root) => Some(root.parse().ok()?),
            None => None,
        };
        Some(Origin::Node(PeerIdentity {
            cluster_id,
            node_id,
            role,
            raft_id: None,
            root,
            key: match key {
                Some(key) => Some(key.to_str().ok()?.parse().ok()?),
                None => None,
            },
            expires_at,
        }))
    }
}

#[cfg(test)]
mod tests {
    use muster_types::trust::Digest;

    use super::*;

    #[test]
    fn an_origin_reads_back_and_an_invalid_one_is_rejected() {
        let cluster_id = ClusterId::from_bits(1);
        let node = PeerIdentity {
            cluster_id,
            node_id: NodeId::from_bits(7),
            role: Role::Worker,
            raft_id: None,
            root: None,
            key: None,
            expires_at: Timestamp::from_millis(99),
        };
        let of_a_root = Origin::Node(PeerIdentity {
            root: Some(Digest([7; 32])),
            key: Some(Digest([8; 32])),
            ..node
        });
        let from = |text: &str| Origin::Nobody(Some(text.parse().unwrap()));
        let strangers = [Origin::Nobody(None), from("10.0.0.7"), from("2001:db8::7")];
        for origin in strangers
            .into_iter()
            .chain([Origin::Host, Origin::Node(node), of_a_root])
        {
            let mut headers = HeaderMap::new();
            origin.write(&mut headers);
            assert_eq!(
                Origin::read(
                    headers[ORIGIN].to_str().unwrap(),
                    headers.get(CALLER_KEY),
                    cluster_id
                ),
                Some(origin)
            );
        }
        for text in [
            "",
            "root",
            "nobody ",
            "nobody 10.0.0",
            "7 manager",
            "7 worker 5",
            "7 worker 5 root",
        ] {
            assert_eq!(Origin::read(text, None, cluster_id), None, "{text}");
        }
    }

    #[test]
    fn only_managers_speak_for_others() {
        let word_of = |caller: Caller| {
            let mut extensions = Extensions::new();
            extensions.insert(caller);
            word(&extensions)
        };
        let node = NodeId::from_bits(1);
        assert_eq!(word_of(Caller::Manager(node)), OriginTrust::Believed);
        assert_eq!(word_of(Caller::Demoted(node)), OriginTrust::Unlisted(node));
        assert_eq!(
            word_of(Caller::Unlisted {
                node,
                role: Role::Manager
            }),
            OriginTrust::Unlisted(node)
        );
        for caller in [
            Caller::Worker(node),
            Caller::Nobody,
            Caller::Expired(node),
            Caller::Local,
        ] {
            assert_eq!(word_of(caller), OriginTrust::Ignored);
        }
    }
}
