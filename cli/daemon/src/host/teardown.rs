//! Teardown of a membership, and cleanup after an incomplete setup or teardown.

use anyhow::bail;
use muster_types::lock::MutexExt;

use super::{Force, Host, LeaveOutcome};
use crate::{
    identity::record::{Phase, Record},
    member::{self, Member},
    transitions::leave,
    transport::manager_addresses::ManagerAddresses,
};

impl Host {
    /// Terminates this host's membership. If this host has the only manager, the cluster is dissolved.
    pub(crate) async fn leave(&self, force: Force) -> anyhow::Result<LeaveOutcome> {
        let mut slot = self.member.lock().await;
        let (left, mut warnings) = match slot.as_ref() {
            Some(member) => {
                let warnings = leave::part(member, force).await?;
                (self.leaving(member.record().clone())?, warnings)
            }
            None => self.part_without_parts(force).await?,
        };
        let removed = match slot.take() {
            Some(member) => {
                let removed = member
                    .agent()
                    .remove_everything()
                    .await
                    .map_err(anyhow::Error::new);
                member.stop().await;
                self.proxy.close();
                match (removed, self.executor(&left).await) {
                    (Ok(removed), Ok(executor)) => {
                        let warning = leave::remove_traces(&*executor, left.node_id).await;
                        Ok((removed, warning.into_iter().collect()))
                    }
                    (Err(error), _) | (_, Err(error)) => Err(error),
                }
            }
            None => match self.executor(&left).await {
                Ok(executor) => leave::remove_containers(executor, left.node_id).await,
                Err(error) => Err(error),
            },
        };
        self.proxy.close();
        self.clear_lock();
        self.announce(None);
        // The record is erased only after the containers. Without it, the host could not determine which
        // containers belonged to the cluster.
        match removed {
            Ok((containers_removed, more)) => {
                warnings.extend(more);
                self.erase().await.map(|()| LeaveOutcome {
                    containers_removed,
                    warnings,
                })
            }
            Err(error) => Err(error.context(
                "this host has left its cluster, but not all of its containers could be removed; \
                 make sure that the engine runs and repeat `muster leave`",
            )),
        }
    }

    /// Removes everything that belongs to a membership that was terminated or never started.
    pub(super) async fn erase(&self) -> anyhow::Result<()> {
        self.engine.release().await;
        member::erase(&self.data_dir)?;
        *self.cloned.locked() = None;
        Ok(())
    }

    /// Leaves the cluster from a host that runs no parts of a member. The host may still have a
    /// record of a membership.
    async fn part_without_parts(&self, force: Force) -> anyhow::Result<(Record, Vec<String>)> {
        match Record::read(&self.data_dir.member())? {
            Some(record) if record.phase == Phase::Leaving => Ok((record, Vec::new())),
            // The node belongs to another host, and stays in the cluster.
            Some(record) if self.cloned_identity().is_some() => {
                self.part_as_clone().await?;
                Ok((self.leaving(record)?, Vec::new()))
            }
            Some(record) if record.phase == Phase::Member && record.is_locked() => {
                let warnings = leave::part_locked(record.node_id, force)?;
                Ok((self.leaving(record)?, warnings))
            }
            // The cluster already knows this host.
            Some(record) if record.phase == Phase::Member => {
                let managers = ManagerAddresses::remembered(&self.data_dir.agent(), &record);
                let warnings = leave::part_as(&record, &managers, force).await?;
                Ok((self.leaving(record)?, warnings))
            }
            // The remains of an interrupted `join` are not needed any more either.
            Some(_) | None => {
                self.erase().await?;
                bail!("this host is in no cluster; there is nothing to leave");
            }
        }
    }

    fn leaving(&self, record: Record) -> anyhow::Result<Record> {
        let left = Record {
            phase: Phase::Leaving,
            ..record
        };
        left.write(&self.data_dir.member())?;
        Ok(left)
    }

    /// Rejects if this host is in a cluster, because it can only be in one. Returns the record of a
    /// `join` that was not completed.
    pub(super) fn reject_members(&self, member: Option<&Member>) -> anyhow::Result<Option<Record>> {
        if let Some(member) = member {
            bail!(
                "this host is in cluster {} already; see it with `muster info`, or leave it first \
                 with `muster leave`",
                member.record().cluster_id
            );
        }
        if let Some(cloned) = self.cloned_identity() {
            bail!("{}", cloned.notice());
        }
        let Some(record) = Record::read(&self.data_dir.member())? else {
            return Ok(None);
        };
        match record.phase {
            Phase::Joining => Ok(Some(record)),
            Phase::Creating => Ok(None),
            Phase::Member if record.is_locked() => bail!(
                "this host belongs to cluster {} already, and its manager is locked; unlock it \
                 with `muster unlock`, or leave with `muster leave --force`",
                record.cluster_id
            ),
            Phase::Member => bail!(
                "this host belongs to cluster {}, but its node did not start; start its daemon \
                 again, or leave with `muster leave`",
                record.cluster_id
            ),
            Phase::Leaving => bail!(
                "this host has left cluster {}, and not all of its containers are removed; repeat \
                 `muster leave` first",
                record.cluster_id
            ),
        }
    }
}
