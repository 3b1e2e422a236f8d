//! The cluster and its settings, as Docker shows them.
//!
//! Muster acts on the settings that it has too. It keeps the others as they were written, and shows
//! them again.

use std::{collections::BTreeMap, time::Duration};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use muster_core::state::State;
use muster_types::{
    cluster::{Cluster, ClusterSpec},
    network::{AddressPool, Subnet},
    trust::Root,
    validate,
};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Value, json};
use x509_parser::pem::parse_x509_pem;

use crate::{as_written, error::ApiError, value};

/// Docker's pool for clients that name none. Muster's own default pool is a part of it.
const POOL: &str = "10.0.0.0/8";
/// Docker's length of the prefix of each subnet.
const SUBNET_SIZE: u8 = 24;
/// Port of the tunnels between nodes, which cannot be changed.
const DATA_PATH_PORT: u16 = 7377;
/// A node is down after this number of missed heartbeats in Docker Swarm.
const LEASE_HEARTBEATS: u32 = 3;
/// Time of objects whose time is not known.
pub(crate) const NO_TIME: &str = "0001-01-01T00:00:00Z";

/// Settings as clients write them. `None` stands for a setting that is absent, null or zero. It keeps
/// its value then.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct SwarmSpec {
    #[serde(deserialize_with = "given", skip_serializing_if = "Option::is_none")]
    name: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    labels: Option<BTreeMap<String, String>>,
    #[serde(deserialize_with = "or_default")]
    orchestration: Orchestration,
    #[serde(deserialize_with = "or_default")]
    raft: Raft,
    #[serde(deserialize_with = "or_default")]
    dispatcher: Dispatcher,
    #[serde(rename = "CAConfig", deserialize_with = "or_default")]
    ca_config: CaConfig,
    #[serde(deserialize_with = "or_default")]
    task_defaults: TaskDefaults,
    #[serde(deserialize_with = "or_default", skip_serializing)]
    encryption_config: EncryptionConfig,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "PascalCase")]
struct Orchestration {
    /// Negative values keep all tasks.
    #[serde(skip_serializing_if = "Option::is_none")]
    task_history_retention_limit: Option<i64>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "PascalCase")]
struct Raft {
    #[serde(deserialize_with = "given", skip_serializing_if = "Option::is_none")]
    snapshot_interval: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    keep_old_snapshots: Option<u64>,
    #[serde(deserialize_with = "given", skip_serializing_if = "Option::is_none")]
    log_entries_for_slow_followers: Option<u64>,
    #[serde(deserialize_with = "given", skip_serializing_if = "Option::is_none")]
    election_tick: Option<u64>,
    #[serde(deserialize_with = "given", skip_serializing_if = "Option::is_none")]
    heartbeat_tick: Option<u64>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "PascalCase")]
struct Dispatcher {
    #[serde(deserialize_with = "given", skip_serializing_if = "Option::is_none")]
    heartbeat_period: Option<i64>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "PascalCase")]
struct CaConfig {
    #[serde(deserialize_with = "given", skip_serializing_if = "Option::is_none")]
    node_cert_expiry: Option<i64>,
    #[serde(deserialize_with = "given", skip_serializing_if = "Option::is_none")]
    force_rotate: Option<u64>,
    #[serde(rename = "ExternalCAs", skip_serializing)]
    external_cas: Option<Vec<Value>>,
    #[serde(rename = "SigningCACert", deserialize_with = "given", skip_serializing)]
    signing_ca_cert: Option<String>,
    #[serde(rename = "SigningCAKey", deserialize_with = "given", skip_serializing)]
    signing_ca_key: Option<String>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "PascalCase")]
struct TaskDefaults {
    #[serde(skip_serializing_if = "Option::is_none")]
    log_driver: Option<Value>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct EncryptionConfig {
    auto_lock_managers: Option<bool>,
}

/// Reads a value for which null and zero mean that none is given.
pub(crate) fn given<'de, D: Deserializer<'de>, T>(from: D) -> Result<Option<T>, D::Error>
where
    T: Default + Deserialize<'de> + PartialEq,
{
    Ok(Option::<T>::deserialize(from)?.filter(|value| *value != T::default()))
}

/// Reads a value for which null means the default.
pub(crate) fn or_default<'de, D: Deserializer<'de>, T>(from: D) -> Result<T, D::Error>
where
    T: Default + Deserialize<'de>,
{
    Ok(Option::<T>::deserialize(from)?.unwrap_or_default())
}

impl SwarmSpec {
    /// Rejects settings whose loss would surprise the user.
    fn check(&self) -> Result<(), ApiError> {
        let ca = &self.ca_config;
        let has_external = ca.external_cas.as_ref().is_some_and(|all| !all.is_empty());
        if has_external || ca.signing_ca_cert.is_some() || ca.signing_ca_key.is_some() {
            return Err(ApiError::not_implemented(
                "the certificates of nodes are always signed by the cluster's own authority; leave out ExternalCAs, \
                 SigningCACert and SigningCAKey",
            ));
        }
        Ok(())
    }

    /// `None` leaves it as it is.
    pub(crate) fn locks_managers(&self) -> Option<bool> {
        self.encryption_config.auto_lock_managers
    }

    /// Returns whether the client requests a new root certificate. It does so with a higher number than
    /// before.
    pub(crate) fn rotates_root(&self, before: &ClusterSpec) -> bool {
        let before = &shown(before)["Spec"]["CAConfig"]["ForceRotate"];
        self.ca_config.force_rotate > before.as_u64()
    }

    /// Returns the new settings of a cluster.
    pub(crate) fn settings(&self, before: &ClusterSpec) -> Result<ClusterSpec, ApiError> {
        self.settings_with(before, None)
    }

    /// Returns the settings of a new cluster.
    pub(crate) fn first_settings(&self, pools: &Pools) -> Result<ClusterSpec, ApiError> {
        self.settings_with(&ClusterSpec::default(), Some(pools))
    }

    fn settings_with(
        &self,
        before: &ClusterSpec,
        pools: Option<&Pools>,
    ) -> Result<ClusterSpec, ApiError> {
        self.check()?;
        let mut written = shown(before);
        // Clients send all labels and defaults. A missing one is removed.
        written["Spec"]["Labels"] = json!({});
        written["Spec"]["TaskDefaults"] = json!({});
        let own =
            serde_json::to_value(self).map_err(|error| ApiError::malformed(error.to_string()))?;
        lay_over(&mut written["Spec"], own);
        let mut spec = before.clone();
        if let Some(limit) = self.orchestration.task_history_retention_limit {
            let limit = u32::try_from(limit).unwrap_or(u32::MAX);
            spec.task_history_limit = limit.min(ClusterSpec::TASK_HISTORY_MAX);
        }
        if let Some(period) = self.dispatcher.heartbeat_period {
            let heartbeat = duration("HeartbeatPeriod", period)?;
            // Muster has a lease of its own, which clients of Docker do not know.
            if heartbeat != spec.heartbeat {
                spec.heartbeat = heartbeat;
                spec.lease = heartbeat.saturating_mul(LEASE_HEARTBEATS);
            }
        }
        if let Some(expiry) = self.ca_config.node_cert_expiry {
            spec.certificate_validity = duration("NodeCertExpiry", expiry)?;
        }
        if let Some(pools) = pools {
            spec.address_pool = pools.pool()?;
            pools.write(&mut written);
        }
        validate::cluster_spec(&spec).map_err(|error| ApiError::malformed(error.to_string()))?;
        spec.as_written.0.clear();
        spec.as_written = as_written::difference(&shown(&spec), &written);
        Ok(spec)
    }
}

fn duration(field: &str, nanos: i64) -> Result<Duration, ApiError> {
    value::duration(nanos)
        .ok_or_else(|| ApiError::malformed(format!("invalid {field} {nanos}: it is negative")))
}

/// Puts the fields of `over` in the place of those of `under`.
fn lay_over(under: &mut Value, over: Value) {
    match (under, over) {
        (Value::Object(under), Value::Object(over)) => {
            for (field, value) in over {
                lay_over(under.entry(field).or_insert(Value::Null), value);
            }
        }
        (under, over) => *under = over,
    }
}

/// Addresses for the networks of a new cluster.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct Pools {
    #[serde(deserialize_with = "or_default")]
    default_addr_pool: Vec<String>,
    #[serde(deserialize_with = "given")]
    subnet_size: Option<u32>,
    #[serde(deserialize_with = "given")]
    data_path_port: Option<u32>,
}

impl Pools {
    /// Returns the pool that Muster uses. It has one, so the first one is taken.
    fn pool(&self) -> Result<AddressPool, ApiError> {
        let ranges: Vec<Subnet> = self
            .default_addr_pool
            .iter()
            .map(|text| {
                text.parse().map_err(|error| {
                    ApiError::malformed(format!("invalid default address pool {text}: {error}"))
                })
            })
            .collect::<Result<_, _>>()?;
        if let Some(port) = self.data_path_port
            && !(1_024..=49_151).contains(&port)
        {
            return Err(ApiError::malformed(format!(
                "invalid data path port {port}: use 1024 to 49151"
            )));
        }
        let prefix = self.subnet_size.map_or(Ok(SUBNET_SIZE), u8::try_from);
        let prefix =
            prefix.map_err(|_| ApiError::malformed("invalid subnet size: use 30 bits at most"))?;
        let range = match ranges.first() {
            // Hosts often have addresses of their own there.
            Some(first) if first.to_string() != POOL => *first,
            _ => AddressPool::default().range,
        };
        Ok(AddressPool { range, prefix })
    }

    /// Keeps what the client said of the pools and the port.
    fn write(&self, written: &mut Value) {
        written["DefaultAddrPool"] = match self.default_addr_pool.as_slice() {
            [] => json!([POOL]),
            pools => json!(pools),
        };
        written["SubnetSize"] = json!(self.subnet_size.unwrap_or(SUBNET_SIZE.into()));
        if let Some(port) = self.data_path_port {
            written["DataPathPort"] = json!(port);
        }
    }
}

/// Returns the settings as clients see them. Muster has none of those that are constant here.
fn shown(spec: &ClusterSpec) -> Value {
    let mut shown = json!({
        "Spec": {
            "Name": "default",
            "Labels": {},
            "Orchestration": {"TaskHistoryRetentionLimit": spec.task_history_limit},
            "Raft": {
                "SnapshotInterval": 10_000,
                "KeepOldSnapshots": 0,
                "LogEntriesForSlowFollowers": 500,
                "ElectionTick": 10,
                "HeartbeatTick": 1,
            },
            "Dispatcher": {"HeartbeatPeriod": value::nanos(spec.heartbeat)},
            "CAConfig": {"NodeCertExpiry": value::nanos(spec.certificate_validity), "ForceRotate": 0},
            "TaskDefaults": {},
            "EncryptionConfig": {"AutoLockManagers": false},
        },
        "DefaultAddrPool": [spec.address_pool.range.to_string()],
        "SubnetSize": spec.address_pool.prefix,
        "DataPathPort": DATA_PATH_PORT,
    });
    as_written::apply(&spec.as_written, &mut shown);
    shown
}

/// Returns the cluster without its join tokens.
pub(crate) fn show(cluster: &Cluster, state: &State) -> Value {
    let mut shown = shown(&cluster.spec);
    let authority = state.authority();
    shown["Spec"]["EncryptionConfig"]["AutoLockManagers"] = json!(cluster.unlock_key.is_some());
    shown["ID"] = json!(cluster.id);
    shown["Version"] = json!({"Index": cluster.version});
    shown["CreatedAt"] = json!(value::time(cluster.created_at));
    shown["UpdatedAt"] = json!(NO_TIME);
    shown["TLSInfo"] = authority.map_or(json!({}), |authority| tls_info(&authority.root));
    let is_rotating = authority.is_some_and(|authority| authority.previous.is_some());
    shown["RootRotationInProgress"] = json!(is_rotating);
    shown
}

/// Describes the root certificate that a certificate was signed with.
pub(crate) fn tls_info(root: &Root) -> Value {
    let mut info = json!({"TrustRoot": root.certificate_pem});
    if let Ok((_, pem)) = parse_x509_pem(root.certificate_pem.as_bytes())
        && let Ok(certificate) = pem.parse_x509()
    {
        info["CertIssuerSubject"] = json!(STANDARD.encode(certificate.subject().as_raw()));
        info["CertIssuerPublicKey"] = json!(STANDARD.encode(certificate.public_key().raw));
    }
    info
}

#[cfg(test)]
mod tests;
