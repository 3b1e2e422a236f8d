//! The record of this host's membership: its cluster, node id, role and keys. It is a single file
//! so that a new certificate, a new role and new trusted roots are adopted together or not at all.
//!
//! The phase is written before the work that it names begins. After a crash in the middle of
//! `init`, `join` or `leave`, the next start detects the phase and completes the work or cleans up.

mod lock;

use std::{
    fmt,
    fs::{self},
    io::{self},
    path::Path,
    time::SystemTime,
};

use anyhow::{Context, bail};
use muster_ca::{ClusterKey, Credentials, IdentityKeeper};
use muster_proto::v1;
use muster_types::{
    id::{ClusterId, NodeId},
    node::Role,
    version::RaftId,
};
use serde::{Deserialize, Serialize};

use crate::{engine, settings::IpFamilies, storage::files::write_durably};
pub(crate) use lock::{Lock, WrongKey};

const RECORD_FILE: &str = "node.json";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Phase {
    /// `init` or `restore` began and was not acknowledged.
    Creating,
    /// `join` began. The managers may already know this node. A repeated join uses the same id and
    /// key.
    Joining,
    Member,
    /// `leave` began. The membership's files are no longer needed.
    Leaving,
}

/// Content of the directory `manager` on a manager. The value is written before the directory is changed.
/// It distinguishes a lost store, which is an error, from one that has not been created yet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Store {
    /// The store of this manager.
    #[default]
    Own,
    /// The store of this manager, possibly incomplete.
    Begun,
    /// Empty, or the store of a former manager of this node.
    Former,
}

impl Store {
    // Takes a reference because serde passes one.
    fn is_own(&self) -> bool {
        matches!(self, Store::Own)
    }
}

#[expect(
    clippy::trivially_copy_pass_by_ref,
    reason = "what serde calls it with"
)]
fn is_no(flag: &bool) -> bool {
    !*flag
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record {
    pub(crate) phase: Phase,
    pub(crate) cluster_id: ClusterId,
    pub(crate) node_id: NodeId,
    /// `host:port`.
    pub(crate) advertise_addr: String,
    /// `None` if the source is unknown, for example after a restore or a recovery at another address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) address_source: Option<AddressSource>,
    #[serde(default)]
    pub(crate) families: IpFamilies,
    pub(crate) role: Role,
    /// Only on managers.
    pub(crate) raft_id: Option<RaftId>,
    #[serde(default, skip_serializing_if = "Store::is_own")]
    pub(crate) store: Store,
    /// Addresses of managers, `host:port` each, as of the last grant. Before the first grant, this
    /// is the manager that `join` calls.
    pub(crate) managers: Vec<String>,
    pub(crate) incarnation: u64,
    /// A recovery whose new store is complete and may not be in its place yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) recovering: Option<RecoveryIdentity>,
    /// This node's manager signed the certificate itself, and the cluster has not recorded it. The
    /// cluster remembers a removed node only until the last recorded certificate has expired, so it
    /// would forget this one too early.
    #[serde(default, skip_serializing_if = "is_no")]
    pub(crate) is_self_signed: bool,
    /// The engine that has this node's containers. `None` in records of versions that had Docker
    /// Engine only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) engine: Option<engine::Choice>,
    pub(crate) identity: Identity,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum AddressSource {
    Given,
    /// The address follows the host.
    Detected,
    /// It has replaced this detected address, to which the node returns if the default route does.
    InPlaceOf(std::net::SocketAddr),
}

/// Identity that this node shows to other nodes, in PEM.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Identity {
    /// All trusted roots, concatenated. Empty until the cluster has granted a certificate.
    pub(crate) roots: String,
    /// Empty until the cluster has granted it.
    pub(crate) certificate: String,
    /// Secret.
    pub(crate) key: String,
    /// Only on managers. Secret, in hexadecimal.
    pub(crate) cluster_key: Option<String>,
    #[serde(default, skip_serializing_if = "Lock::is_open")]
    pub(crate) lock: Lock,
}

/// Omits the keys.
impl fmt::Debug for Identity {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Identity")
            .field("certificate", &self.certificate)
            .finish_non_exhaustive()
    }
}

/// Identity of the node once its new store is in place.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RecoveryIdentity {
    pub(crate) raft_id: RaftId,
    pub(crate) incarnation: u64,
    pub(crate) advertise_addr: String,
}

impl Record {
    /// Returns None if this host is in no cluster.
    pub(crate) fn read(dir: &Path) -> anyhow::Result<Option<Self>> {
        let path = dir.join(RECORD_FILE);
        match fs::read(&path) {
            Ok(bytes) => serde_json::from_slice(&bytes).map(Some).with_context(|| {
                format!(
                    "{} is damaged; restore it from a copy, or move manager, member and agent out \
                     of the data directory to start anew",
                    path.display()
                )
            }),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error).with_context(|| format!("cannot read {}", path.display())),
        }
    }

    /// Returns the time of the last change. `None` if there is no record.
    pub(crate) fn changed_at(dir: &Path) -> Option<SystemTime> {
        fs::metadata(dir.join(RECORD_FILE)).ok()?.modified().ok()
    }

    pub(crate) fn write(&self, dir: &Path) -> anyhow::Result<()> {
        let stored = Self {
            identity: self.identity.for_disk()?,
            ..self.clone()
        };
        let bytes =
            serde_json::to_vec_pretty(&stored).context("cannot encode the membership record")?;
        fs::create_dir_all(dir).with_context(|| format!("cannot create {}", dir.display()))?;
        write_durably(&dir.join(RECORD_FILE), &bytes)
            .with_context(|| format!("cannot write the membership record in {}", dir.display()))
    }

    pub(crate) fn credentials(&self) -> anyhow::Result<Credentials> {
        self.credentials_with(&self.identity.key)
    }

    /// Like [`Record::credentials`], for a record whose key may be locked.
    pub(crate) fn credentials_with(&self, key: &str) -> anyhow::Result<Credentials> {
        let Identity {
            roots, certificate, ..
        } = &self.identity;
        Credentials::from_pem(roots.clone(), certificate.clone(), key.to_owned()).context(
            "the node's certificate cannot be used; restore the directory `member` from a copy",
        )
    }

    pub(crate) fn cluster_key(&self) -> anyhow::Result<ClusterKey> {
        let said = self.identity.cluster_key.as_deref().unwrap_or_default();
        let bytes = from_hex(said).context(
            "the cluster key cannot be read; restore the directory `member` from a copy",
        )?;
        Ok(ClusterKey::from_bytes(&bytes)?)
    }

    /// Returns the record after a grant by the cluster. The node keeps its key.
    pub(crate) fn granted(&self, grant: v1::Grant) -> anyhow::Result<Self> {
        let role = match v1::Role::try_from(grant.role) {
            Ok(v1::Role::Worker) => Role::Worker,
            Ok(v1::Role::Manager) => Role::Manager,
            Ok(v1::Role::Unspecified) | Err(_) => {
                bail!("the manager's response names no role; {VERSIONS}")
            }
        };
        let cluster_id = grant
            .cluster_id
            .parse()
            .with_context(|| format!("the manager names no cluster; {VERSIONS}"))?;
        if grant.node_id.parse() != Ok(self.node_id) {
            bail!(
                "the manager's response is meant for node {}, this is {}; {VERSIONS}",
                grant.node_id,
                self.node_id
            );
        }
        let (raft_id, cluster_key, lock) = match (role, grant.raft_id, grant.cluster_key) {
            (Role::Worker, ..) => (None, None, Lock::Open),
            (Role::Manager, Some(raft_id), Some(key)) => {
                let key = ClusterKey::from_bytes(&key)?;
                // The state may count on a key that this leader lacks.
                self.cluster_key().iter().for_each(|own| key.merge(own));
                let lock = Lock::granted(grant.unlock_key)?;
                (Some(RaftId(raft_id)), Some(hex(&key.bytes())), lock)
            }
            (Role::Manager, ..) => {
                bail!("the manager's response lacks the Raft id or the cluster key; {VERSIONS}")
            }
        };
        let granted = Self {
            phase: Phase::Member,
            cluster_id,
            role,
            raft_id,
            store: if raft_id == self.raft_id {
                self.store
            } else {
                Store::Former
            },
            managers: if grant.managers.is_empty() {
                self.managers.clone()
            } else {
                grant.managers
            },
            incarnation: grant.incarnation,
            is_self_signed: false,
            identity: Identity {
                roots: grant.roots_pem.concat(),
                certificate: grant.certificate_pem,
                key: self.identity.key.clone(),
                cluster_key,
                lock,
            },
            ..self.clone()
        };
        // Checks that key, certificate and roots fit together.
        IdentityKeeper::new(granted.credentials()?)?;
        Ok(granted)
    }
}

const VERSIONS: &str = "run the same version of muster on both";

pub(crate) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn from_hex(text: &str) -> anyhow::Result<Vec<u8>> {
    if !text.is_ascii() || !text.len().is_multiple_of(2) {
        bail!("it is not a hexadecimal number");
    }
    let pairs = (0..text.len()).step_by(2);
    Ok(pairs
        .map(|at| u8::from_str_radix(&text[at..at + 2], 16))
        .collect::<Result<_, _>>()?)
}

#[cfg(test)]
mod tests {
    use std::{os::unix::fs::PermissionsExt, time::Duration};

    use muster_ca::{Authority, CertifiedRole, NodeKey};

    use super::*;

    pub(super) fn joining() -> Record {
        Record {
            phase: Phase::Joining,
            cluster_id: ClusterId::from_bits(1),
            node_id: NodeId::from_bits(2),
            advertise_addr: "10.0.0.1:7377".to_owned(),
            address_source: None,
            families: IpFamilies::Both,
            role: Role::Worker,
            raft_id: None,
            store: Store::Own,
            managers: vec!["10.0.0.9:7377".to_owned()],
            incarnation: 0,
            recovering: None,
            is_self_signed: false,
            engine: None,
            identity: Identity {
                roots: String::new(),
                certificate: String::new(),
                key: NodeKey::generate().unwrap().key_pem(),
                cluster_key: None,
                lock: Lock::Open,
            },
        }
    }

    fn grant(record: &Record, role: Role) -> v1::Grant {
        let now = crate::clock::now();
        let authority = Authority::create(record.cluster_id, now).unwrap();
        let key = NodeKey::from_pem(&record.identity.key).unwrap();
        let validity = Duration::from_secs(3600);
        let part = match role {
            Role::Worker => CertifiedRole::Worker,
            Role::Manager => CertifiedRole::Manager(RaftId(4)),
        };
        v1::Grant {
            cluster_id: record.cluster_id.to_string(),
            node_id: record.node_id.to_string(),
            role: v1::Role::from(role).into(),
            certificate_pem: authority
                .sign(record.node_id, part, &key.public_der(), now, validity)
                .unwrap(),
            roots_pem: vec![authority.cert_pem().to_owned()],
            raft_id: None,
            cluster_key: None,
            managers: vec!["10.0.0.8:7377".to_owned()],
            incarnation: 1,
            unlock_key: None,
        }
    }

    #[test]
    fn a_record_is_read_as_written_for_its_owner_only_and_damage_is_said() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(Record::read(dir.path()).unwrap(), None);
        let record = joining();
        record.write(dir.path()).unwrap();
        assert_eq!(Record::read(dir.path()).unwrap(), Some(record));
        let path = dir.path().join(RECORD_FILE);
        assert_eq!(
            fs::metadata(&path).unwrap().permissions().mode() & 0o777,
            0o600
        );
        fs::write(path, "{").unwrap();
        assert!(
            Record::read(dir.path())
                .unwrap_err()
                .to_string()
                .contains("is damaged")
        );
    }

    #[test]
    fn a_grant_makes_a_member_with_the_key_it_had() {
        let record = joining();
        let worker = record.granted(grant(&record, Role::Worker)).unwrap();
        assert_eq!(
            (worker.phase, worker.role, worker.raft_id),
            (Phase::Member, Role::Worker, None)
        );
        assert_eq!(worker.identity.key, record.identity.key);
        assert_eq!(worker.managers, ["10.0.0.8:7377"]);

        let key = ClusterKey::generate().unwrap();
        let promoted = v1::Grant {
            raft_id: Some(4),
            cluster_key: Some(key.bytes()),
            ..grant(&worker, Role::Manager)
        };
        let manager = worker.granted(promoted).unwrap();
        assert_eq!(
            (manager.role, manager.raft_id),
            (Role::Manager, Some(RaftId(4)))
        );
        assert_eq!(manager.cluster_key().unwrap().bytes(), key.bytes());
        assert_eq!(
            manager.store,
            Store::Former,
            "a new manager's store is not made yet"
        );
        assert_eq!(
            manager
                .granted(grant(&manager, Role::Worker))
                .unwrap()
                .identity
                .cluster_key,
            None
        );
    }

    #[test]
    fn a_new_manager_does_not_reuse_the_store_of_an_earlier_one() {
        let dir = tempfile::tempdir().unwrap();
        let granted = |record: &Record, raft_id| {
            let key = Some(ClusterKey::generate().unwrap().bytes().to_vec());
            record
                .granted(v1::Grant {
                    raft_id,
                    cluster_key: key,
                    ..grant(record, Role::Manager)
                })
                .unwrap()
        };
        let third = Record {
            store: Store::Own,
            ..granted(&joining(), Some(3))
        };
        assert_eq!(granted(&third, Some(3)).store, Store::Own, "renewed");
        let begun = Record {
            store: Store::Begun,
            ..third.clone()
        };
        assert_eq!(
            granted(&begun, Some(3)).store,
            Store::Begun,
            "renewed before it was made"
        );
        let fourth = granted(&third, Some(4));
        assert_eq!(fourth.store, Store::Former, "demoted and promoted");
        fourth.write(dir.path()).unwrap();
        assert_eq!(Record::read(dir.path()).unwrap(), Some(fourth));
        // The default is omitted, as in records from versions without this field.
        third.write(dir.path()).unwrap();
        assert!(
            !fs::read_to_string(dir.path().join(RECORD_FILE))
                .unwrap()
                .contains("store")
        );
    }

    #[test]
    fn a_grant_that_does_not_add_up_is_rejected() {
        let record = joining();
        let good = || grant(&record, Role::Worker);
        let rejected = [
            v1::Grant { role: 0, ..good() },
            v1::Grant {
                cluster_id: String::new(),
                ..good()
            },
            v1::Grant {
                node_id: NodeId::from_bits(9).to_string(),
                ..good()
            },
            v1::Grant {
                certificate_pem: String::new(),
                roots_pem: Vec::new(),
                ..good()
            },
            grant(&record, Role::Manager),
            v1::Grant {
                raft_id: Some(1),
                cluster_key: Some(vec![0; 31]),
                ..grant(&record, Role::Manager)
            },
        ];
        for grant in rejected {
            assert!(record.granted(grant.clone()).is_err(), "{grant:?}");
        }
    }
}
