//! The cluster's settings.

use muster_types::{cluster::ClusterSpec, network::AddressPool};

use super::{ConvertError, Result, field};
use crate::v1;

impl From<&ClusterSpec> for v1::ClusterSpec {
    fn from(domain: &ClusterSpec) -> Self {
        Self {
            task_history_limit: domain.task_history_limit,
            heartbeat_ms: field::to_millis(domain.heartbeat),
            lease_ms: field::to_millis(domain.lease),
            keep_for_ms: Some(field::to_millis(domain.keep_for)),
            default_memory_limit_bytes: domain.default_memory_limit_bytes,
            default_pids_limit: domain.default_pids_limit,
            certificate_validity_ms: field::to_millis(domain.certificate_validity),
            auto_rebalance: domain.auto_rebalance,
            address_pool: Some(v1::AddressPool {
                range: domain.address_pool.range.to_string(),
                prefix: domain.address_pool.prefix.into(),
            }),
            required: Some(v1::RequiredPractices {
                practices: domain
                    .required
                    .iter()
                    .map(|practice| v1::Practice::from(*practice).into())
                    .collect(),
            }),
            must_survive_host_loss: Some(domain.must_survive_host_loss),
            are_backups_optional: Some(domain.are_backups_optional),
            standby_max_loss_ms: Some(domain.standby_max_loss.map_or(0, field::to_millis)),
            as_written: Some(domain.as_written.0.clone()),
            no_new_privileges: Some(domain.no_new_privileges),
        }
    }
}

impl TryFrom<v1::ClusterSpec> for ClusterSpec {
    type Error = ConvertError;
    fn try_from(wire: v1::ClusterSpec) -> Result<Self> {
        Ok(Self {
            task_history_limit: wire.task_history_limit,
            heartbeat: field::duration("heartbeat_ms", wire.heartbeat_ms)?,
            lease: field::duration("lease_ms", wire.lease_ms)?,
            keep_for: wire.keep_for_ms.map_or(Ok(Self::KEEP_FOR), |millis| {
                field::duration("keep_for_ms", millis)
            })?,
            default_memory_limit_bytes: wire.default_memory_limit_bytes,
            default_pids_limit: wire.default_pids_limit,
            certificate_validity: field::duration(
                "certificate_validity_ms",
                wire.certificate_validity_ms,
            )?,
            auto_rebalance: wire.auto_rebalance,
            address_pool: field::optional("address_pool", wire.address_pool)?.unwrap_or_default(),
            required: wire
                .required
                .unwrap_or_default()
                .practices
                .into_iter()
                .map(|practice| field::choice::<v1::Practice, _>("required", practice))
                .collect::<Result<_>>()?,
            must_survive_host_loss: wire.must_survive_host_loss.unwrap_or(false),
            are_backups_optional: wire.are_backups_optional.unwrap_or(false),
            standby_max_loss: wire
                .standby_max_loss_ms
                .filter(|millis| *millis > 0)
                .map(|millis| field::duration("standby_max_loss_ms", millis))
                .transpose()?,
            as_written: field::as_written(wire.as_written.unwrap_or_default())?,
            no_new_privileges: wire.no_new_privileges.unwrap_or(true),
        })
    }
}

impl TryFrom<v1::AddressPool> for AddressPool {
    type Error = ConvertError;
    fn try_from(wire: v1::AddressPool) -> Result<Self> {
        let prefix = field::at_most("prefix", wire.prefix.into(), 32)?;
        Ok(Self {
            range: field::subnet("range", &wire.range)?,
            prefix: u8::try_from(prefix).unwrap_or(32),
        })
    }
}
