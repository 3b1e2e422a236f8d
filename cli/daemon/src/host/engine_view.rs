//! The engine of this host as users see it, whether or not the host is in a cluster.

use std::sync::Arc;

use muster_agent::executor::{EngineDescription, Executor, Identity};
use muster_types::{node::Role, registry::RegistryCredentials};

use super::Host;
use crate::{
    engine::{self, ChoiceReason, EngineKind},
    host::membership::Membership,
    identity::record::{Phase, Record},
};

/// The engine that this host uses.
#[derive(Debug)]
pub(crate) struct EngineView {
    pub(crate) kind: EngineKind,
    /// `None` if this host is in no cluster. The engine is then chosen again when it joins one.
    pub(crate) reason: Option<ChoiceReason>,
    pub(crate) executor: anyhow::Result<Arc<dyn Executor>>,
}

impl EngineView {
    pub(crate) async fn describe(&self) -> EngineDescription {
        match &self.executor {
            Ok(executor) => executor.describe().await,
            Err(error) => engine::unavailable(self.kind, error),
        }
    }
}

impl Host {
    /// Records the engine of a member whose record names none, or whose simulated containers are
    /// replaced by real ones.
    pub(super) fn with_engine(&self, record: Record) -> anyhow::Result<Record> {
        let engine = Some(engine::resume(self.settings.engine, record.engine)?);
        if engine == record.engine {
            return Ok(record);
        }
        let settled = Record { engine, ..record };
        settled.write(&self.data_dir.member())?;
        Ok(settled)
    }

    /// Returns the executor that has the containers of a membership.
    pub(super) async fn executor(&self, record: &Record) -> anyhow::Result<Arc<dyn Executor>> {
        let identity = Identity {
            cluster_id: record.cluster_id,
            node_id: record.node_id,
        };
        let choice = engine::recorded(self.settings.engine, record.engine);
        self.engine.executor(choice.kind, identity).await
    }

    /// Returns the announced membership. The member itself is locked for as long as a `join` waits.
    pub(crate) fn announced(&self) -> anyhow::Result<Option<Membership>> {
        let announced = self.changed.borrow().clone();
        let clone_notice = self.cloned_identity().map(|cloned| cloned.notice());
        Ok(match announced {
            Some(membership) => Some(membership),
            // The host may be a member whose parts did not start.
            None => Record::read(&self.data_dir.member())?
                .filter(|record| record.phase == Phase::Member)
                .map(|record| {
                    Membership::of_nothing_but(record, &self.data_dir.agent(), clone_notice)
                }),
        })
    }

    pub(crate) async fn describe(
        &self,
    ) -> anyhow::Result<(Option<Membership>, EngineView, EngineDescription)> {
        let membership = self.announced()?;
        let engine = self.engine_of(membership.as_ref()).await;
        let description = engine.describe().await;
        Ok((membership, engine, description))
    }

    /// Returns the engine that has this host's images.
    pub(crate) async fn engine(&self) -> anyhow::Result<EngineView> {
        let membership = self.announced()?;
        Ok(self.engine_of(membership.as_ref()).await)
    }

    async fn engine_of(&self, membership: Option<&Membership>) -> EngineView {
        let Some(record) = membership.map(|membership| &membership.record) else {
            let kind = engine::choose(&self.settings).await.kind;
            let (kind, executor) = self.engine.without_membership(kind).await;
            return EngineView {
                kind,
                reason: None,
                executor,
            };
        };
        let choice = engine::recorded(self.settings.engine, record.engine);
        EngineView {
            kind: choice.kind,
            reason: Some(choice.reason),
            executor: self.executor(record).await,
        }
    }

    /// Returns the kind of the engine that has this host's containers. Unlike [`Host::engine`], this opens
    /// nothing.
    pub(crate) async fn engine_kind(&self) -> EngineKind {
        let recorded = {
            let announced = self.changed.borrow();
            announced
                .as_ref()
                .map(|membership| membership.record.engine)
        };
        match recorded {
            Some(record) => engine::recorded(self.settings.engine, record).kind,
            None => engine::choose(&self.settings).await.kind,
        }
    }

    pub(crate) fn is_worker(&self) -> bool {
        let announced = self.changed.borrow();
        let mut record = announced.iter().map(|membership| &membership.record);
        record.any(|record| record.role == Role::Worker)
    }

    /// Returns the cluster's credentials for the registry of an image. Only managers have them.
    pub(crate) fn credentials_for(
        &self,
        image: &str,
    ) -> anyhow::Result<Option<RegistryCredentials>> {
        let manager = self.announced_manager();
        match manager.filter(|manager| manager.dismissed().borrow().is_none()) {
            Some(manager) => Ok(manager.login_for(image)?),
            None => Ok(None),
        }
    }

    /// Returns the manager that runs here, without waiting for a change of the membership.
    pub(crate) fn announced_manager(&self) -> Option<muster_manager::Handle> {
        self.changed.borrow().as_ref()?.manager.clone()
    }
}
