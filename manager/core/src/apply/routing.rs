//! Applies the commands about the settings and certificates of routes, and the verdicts on canaries.

use std::sync::Arc;

use muster_types::{
    canary::AnalysisState,
    event::{Action, Event, EventSubject},
    id::ServiceId,
    rollout::RolloutConfidence,
    route::settings::RoutingSettings,
    service::ServiceSpec,
    time::Timestamp,
    version::Version,
};

use super::{EntryStamp, TouchedObjects};
use crate::{
    command::RoutingCommand,
    rejection::{Rejection, RoutingError},
    routing::{self, canary},
    state::{ManagedCertificate, State},
};

/// Limit for the certificates of users. A node gets a chain once for each of its names.
const OWN_BYTES_MAX: usize = 8 << 20;

fn unchanged(read: Version, now: Version) -> Result<(), RoutingError> {
    if read == now {
        Ok(())
    } else {
        Err(RoutingError::Changed)
    }
}

pub(super) fn apply(
    state: &mut State,
    stamp: EntryStamp,
    command: &RoutingCommand,
    touched: &mut TouchedObjects,
) -> Result<Version, Rejection> {
    let cluster = EventSubject::Cluster(state.cluster().ok_or(Rejection::NoCluster)?.id);
    let routing = Arc::make_mut(&mut state.routing);
    touched.ingress = true;
    match command {
        RoutingCommand::Configure { version, settings } => {
            unchanged(*version, routing.settings_version)?;
            configure(state, stamp, settings)?;
        }
        RoutingCommand::SetAccount { version, account } => {
            unchanged(*version, routing.settings_version)?;
            routing.account.clone_from(account);
        }
        RoutingCommand::CreateRoot(root) => {
            routing
                .local_root
                .get_or_insert_with(|| Arc::new(root.clone()));
        }
        RoutingCommand::PutManaged { host, row } => {
            let before = routing.managed.get(host).cloned().unwrap_or_default();
            unchanged(row.version, before.version)?;
            let is_stand_in = row
                .issued
                .iter()
                .any(|issued| issued.not_before == row.renew_at);
            if let Some(issued) = row
                .issued
                .as_ref()
                .filter(|_| row.issued != before.issued && !is_stand_in)
            {
                touched.events.push(
                    Event::new(cluster, Action::Certify, host).with("expires", issued.not_after),
                );
            } else if let Some((error, retry_at)) = row
                .backoff
                .clone()
                .filter(|_| row.failures > before.failures)
            {
                touched.events.push(Event {
                    details: error,
                    ..Event::new(cluster, Action::Fail, host).with("retry", retry_at)
                });
            }
            routing.managed.insert(
                host.clone(),
                Arc::new(ManagedCertificate {
                    version: stamp.version(),
                    ..*row.clone()
                }),
            );
        }
        RoutingCommand::ForgetManaged { host, version } => {
            unchanged(
                *version,
                routing
                    .managed
                    .get(host)
                    .map(|row| row.version)
                    .unwrap_or_default(),
            )?;
            routing.managed.remove(host);
        }
        RoutingCommand::Renew { host } => {
            let row = Arc::make_mut(routing.managed.entry(host.clone()).or_default());
            row.version = stamp.version();
            row.renew_at = Timestamp::EPOCH;
            row.backoff = None;
        }
        RoutingCommand::AddOwn(certificate) => {
            let name = certificate.names.first().cloned().unwrap_or_default();
            let others = routing
                .own
                .iter()
                .filter(|(other, _)| **other != name)
                .map(|(_, other)| &**other);
            let bytes: usize = others
                .chain([certificate])
                .map(|one| one.names.len() * (one.chain.len() + one.key.bytes().len()))
                .sum();
            if bytes > OWN_BYTES_MAX {
                return Err(RoutingError::TooManyCertificates.into());
            }
            touched.events.push(
                Event::new(cluster, Action::Certify, &name).with("expires", certificate.not_after),
            );
            routing.own.insert(name, Arc::new(certificate.clone()));
        }
        RoutingCommand::RemoveOwn { name } => {
            routing
                .own
                .remove(name)
                .ok_or_else(|| RoutingError::NoOwnCertificate(name.clone()))?;
        }
        RoutingCommand::JudgeCanaries {
            service,
            rollout,
            verdict,
        } => judge(state, stamp, *service, *rollout, verdict, touched)?,
        RoutingCommand::MoveRoute(updates) => update_all(state, stamp, updates, touched)?,
        RoutingCommand::Dns(command) => super::dns::apply(state, stamp, cluster, command, touched)?,
    }
    Ok(stamp.version())
}

fn update_all(
    state: &mut State,
    stamp: EntryStamp,
    updates: &[(ServiceId, Version, ServiceSpec)],
    touched: &mut TouchedObjects,
) -> Result<(), Rejection> {
    let apply = |state: &mut State, touched: &mut TouchedObjects| {
        updates.iter().try_for_each(|(id, read, spec)| {
            super::service::update(state, stamp, *id, *read, spec, touched).map(drop)
        })
    };
    // A rejection of the second update must not leave the first.
    apply(&mut state.clone(), &mut TouchedObjects::default())?;
    apply(state, touched)
}

fn configure(
    state: &mut State,
    stamp: EntryStamp,
    settings: &RoutingSettings,
) -> Result<(), RoutingError> {
    routing::check_ports(
        settings,
        &state
            .services()
            .map(|service| (&service.spec, &service.ports[..]))
            .collect::<Vec<_>>(),
    )?;
    let routing = Arc::make_mut(&mut state.routing);
    let before = std::mem::replace(&mut routing.settings, settings.clone());
    routing.settings_version = stamp.version();
    let is_other_account = (&before.acme.directory, &before.acme.binding)
        != (&settings.acme.directory, &settings.acme.binding);
    routing.account.take_if(|_| is_other_account);
    // The change may be the fix for failed orders.
    if before.acme != settings.acme || before.proxy.ports() != settings.proxy.ports() {
        for row in routing.managed.values_mut().map(Arc::make_mut) {
            row.version = stamp.version();
            row.failures = 0;
            row.backoff = None;
            row.order.take_if(|_| is_other_account);
        }
    }
    Ok(())
}

fn judge(
    state: &mut State,
    stamp: EntryStamp,
    id: ServiceId,
    started_at: Timestamp,
    verdict: &AnalysisState,
    touched: &mut TouchedObjects,
) -> Result<(), Rejection> {
    let before = state.service(id).ok_or(Rejection::NoSuchService(id))?;
    let (_, rollout) = canary::awaiting_verdict(before)
        .filter(|(_, rollout)| rollout.started_at == started_at)
        .filter(|(_, rollout)| {
            rollout.hold.is_none() || matches!(verdict, AnalysisState::Failed(_))
        })
        .ok_or(RoutingError::Changed)?;
    let mut after = before.clone();
    let mut rollout = rollout.clone();
    if rollout.hold.is_some() {
        // The planner acts only on a running rollout.
        rollout = super::service::taken_up_again(&rollout, stamp.at);
    }
    if let AnalysisState::Passed(figures) = verdict {
        rollout.trust = RolloutConfidence::Promoted;
        rollout.progressed_at = stamp.at;
        rollout.message = format!("promoted: {figures}");
    }
    rollout.analysis = Some(verdict.clone());
    after.version = stamp.version();
    after.rollout = Some(Box::new(rollout));
    touched.service(Some(before), Some(&after));
    state.put_service(after);
    Ok(())
}
