//! Initial trust of a new cluster: its certificate authority, the first node's certificate, and the
//! tokens with which other hosts join. The daemon calls this module at `init`, and the result goes
//! into the cluster's first log entry.

use std::string::FromUtf8Error;

use muster_ca::{Authority, CaError, CertifiedRole, ClusterKey, SealError, unlock};
use muster_core::{cluster::recovery, command::InitialTrust, formats::LOG_FORMAT, state::State};
use muster_proto::unlock_key::UnlockKey;
use muster_raft::platform::Random;
use muster_types::{
    cluster::ClusterSpec,
    id::{ClusterId, NodeId, TokenId},
    node::Role,
    time::Timestamp,
    trust::{CertificateAuthority, NodeCertificate, Root, Token},
    version::RaftId,
};

/// Raft id that `apply` gives to the first manager of a cluster.
pub const FIRST_RAFT_ID: RaftId = RaftId(1);
/// Associated data for the encryption of a CA's key.
const CA_KEY: &[u8] = b"the key of the cluster's CA";

#[derive(Debug, thiserror::Error)]
pub enum BootstrapError {
    #[error(transparent)]
    Ca(#[from] CaError),
    #[error(transparent)]
    Seal(#[from] SealError),
    #[error("the key of the cluster's CA cannot be read; restore the cluster from a backup")]
    Text(#[source] FromUtf8Error),
    #[error("the copy holds no cluster with a certificate authority; take a later backup")]
    NoAuthority,
}

/// A cluster that is about to be created, and the credentials of its first node.
#[derive(Clone, Debug)]
pub struct NewCluster {
    pub bootstrap: Bootstrap,
    pub root_pem: String,
    pub certificate_pem: String,
}

/// Contents of the first entry of a cluster.
#[derive(Clone, Debug)]
pub struct Bootstrap {
    pub spec: ClusterSpec,
    /// See [`begin`].
    pub trust: Box<InitialTrust>,
}

/// Creates the authority, certificate and tokens of a new cluster. `public_key_der` belongs to the
/// first node, which is a manager. With an unlock key, managers are locked from the beginning. The
/// ids of the tokens are drawn from `random`.
pub fn begin(
    cluster: ClusterId,
    node: NodeId,
    public_key_der: &[u8],
    (key, unlock_key): (&ClusterKey, Option<&UnlockKey>),
    spec: ClusterSpec,
    now: Timestamp,
    random: &dyn Random,
) -> Result<NewCluster, BootstrapError> {
    let authority = Authority::create(cluster, now)?;
    let validity = spec.certificate_validity;
    let certificate_pem = authority.sign(
        node,
        CertifiedRole::Manager(FIRST_RAFT_ID),
        public_key_der,
        now,
        validity,
    )?;
    let sealed = seal(&authority, key)?;
    let certificate = NodeCertificate {
        key: muster_ca::digest_of(public_key_der),
        root: sealed.root.digest,
        role: Role::Manager,
        expires_at: now + validity,
        shown: None,
    };
    let tokens = [Role::Worker, Role::Manager]
        .map(|role| standing_token(key, TokenId::from_bits(random.wide_bits()), role, now))
        .to_vec();
    let trust = InitialTrust {
        authority: sealed,
        certificate,
        tokens,
        log_format: LOG_FORMAT,
        unlock_key: unlock_key
            .map(|unlock| unlock::seal(key, unlock))
            .transpose()?,
    };
    let bootstrap = Bootstrap {
        spec,
        trust: Box::new(trust),
    };
    Ok(NewCluster {
        bootstrap,
        root_pem: authority.cert_pem().to_owned(),
        certificate_pem,
    })
}

/// Credentials of a node for a cluster that it takes over from a copy of the state.
#[derive(Clone, Debug)]
pub struct Successor {
    pub cluster_id: ClusterId,
    /// All roots that the cluster trusts, concatenated.
    pub roots_pem: String,
    pub certificate_pem: String,
    pub certificate: NodeCertificate,
    pub unlock_key: Option<UnlockKey>,
}

/// `public_key_der` belongs to the node, which will be the only manager.
pub fn take_over(
    state: &State,
    node: NodeId,
    public_key_der: &[u8],
    key: &ClusterKey,
    now: Timestamp,
) -> Result<Successor, BootstrapError> {
    let (cluster, authority) = state
        .cluster()
        .zip(state.authority())
        .ok_or(BootstrapError::NoAuthority)?;
    let root = authority.root.digest;
    let validity = cluster.spec.certificate_validity;
    // This is the Raft id that `recovery` gives to the node.
    let part = CertifiedRole::Manager(recovery::next_raft_id(cluster, now));
    let certificate_pem =
        unseal(authority, key)?.sign(node, part, public_key_der, now, validity)?;
    let certificate_pem = authority.chain(&certificate_pem);
    let certificate = NodeCertificate {
        key: muster_ca::digest_of(public_key_der),
        root,
        role: Role::Manager,
        expires_at: now + validity,
        shown: None,
    };
    let roots_pem = authority
        .roots()
        .map(|root| root.certificate_pem.as_str())
        .collect();
    Ok(Successor {
        cluster_id: cluster.id,
        roots_pem,
        certificate_pem,
        certificate,
        unlock_key: unlock::of(state, key)?,
    })
}

/// Converts a root into the form that the state holds, with an encrypted key.
pub(crate) fn seal(
    authority: &Authority,
    key: &ClusterKey,
) -> Result<CertificateAuthority, BootstrapError> {
    let certificate_pem = authority.cert_pem().to_owned();
    let root = Root {
        digest: muster_ca::digest(&certificate_pem)?,
        certificate_pem,
    };
    let sealed_key = key.seal(authority.key_pem().as_bytes(), CA_KEY)?;
    Ok(CertificateAuthority {
        root,
        sealed_key,
        previous: None,
        crossed_pem: None,
    })
}

/// Creates a new root for a cluster. The present root cross-signs it so that nodes which trust
/// only the present root accept the new one too.
pub(crate) fn succeed(
    present: &CertificateAuthority,
    key: &ClusterKey,
    cluster: ClusterId,
    now: Timestamp,
) -> Result<CertificateAuthority, BootstrapError> {
    let next = Authority::create(cluster, now)?;
    let crossed_pem = Some(unseal(present, key)?.certify(&next, now)?);
    Ok(CertificateAuthority {
        crossed_pem,
        ..seal(&next, key)?
    })
}

/// Decrypts the result of [`seal`], for signing.
pub fn unseal(
    sealed: &CertificateAuthority,
    key: &ClusterKey,
) -> Result<Authority, BootstrapError> {
    let key_pem =
        String::from_utf8(key.open(&sealed.sealed_key, CA_KEY)?).map_err(BootstrapError::Text)?;
    Ok(Authority::from_pem(&sealed.root.certificate_pem, &key_pem)?)
}

/// Creates a token that is limited neither in time nor in uses.
pub(crate) fn standing_token(key: &ClusterKey, id: TokenId, role: Role, now: Timestamp) -> Token {
    Token {
        id,
        role,
        hash: key.join_secret(id).hash(),
        created_at: now,
        expires_at: None,
        uses_left: None,
    }
}
