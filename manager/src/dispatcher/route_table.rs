//! Builds the route table with its decrypted keys and passwords, once for all sessions.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
};

use muster_core::{
    routing::{self, certificates},
    state::{LogPosition, State},
};
use muster_types::{
    file::{FileKind, SealedContent},
    lock::MutexExt,
    route::{
        htpasswd,
        table::{AcmeChallenge, Middleware, RouteTable, SecretString, ServedCertificate},
    },
};
use tokio::sync::Notify;

use crate::ca::{self, ClusterKey};

#[derive(Debug)]
pub(crate) struct RouteTables {
    pub(crate) cluster_key: ClusterKey,
    latest: Mutex<(LogPosition, Arc<RouteTable>)>,
    /// Notified when a session has read a table with routes.
    pub(crate) in_use: Notify,
}

impl RouteTables {
    pub(crate) fn new(cluster_key: ClusterKey) -> Self {
        Self {
            cluster_key,
            latest: Mutex::default(),
            in_use: Notify::new(),
        }
    }

    /// Returns the same `Arc` while the table is the same.
    pub(crate) fn of(&self, state: &State) -> Arc<RouteTable> {
        let (position, table) = &mut *self.latest.locked();
        if state.uses_routes() && position.index < state.applied().index {
            *position = state.applied();
            let next = self.build(state, table);
            if next != **table {
                *table = Arc::new(next);
            }
        }
        table.clone()
    }

    /// Shares unchanged parts with the table before, so they are compared quickly.
    fn build(&self, state: &State, before: &RouteTable) -> RouteTable {
        let (routing, mut secrets) = (state.routing(), BTreeMap::new());
        let mut table = RouteTable {
            settings: routing.settings.proxy.clone(),
            ..RouteTable::default()
        };
        for (id, mut service) in routing::services(state) {
            for rule in &mut service.rules {
                for middleware in &mut rule.middlewares {
                    if let Middleware::BasicAuth {
                        secret: Some(name),
                        users,
                        ..
                    } = middleware
                    {
                        match secrets
                            .entry(name.clone())
                            .or_insert_with(|| self.users(state, name))
                        {
                            Ok(found) => users.clone_from(found),
                            Err(why) => rule.closed = Some(why.clone()),
                        }
                    }
                }
            }
            let known = before
                .services
                .get(&id)
                .filter(|known| ***known == service)
                .cloned();
            table
                .services
                .insert(id, known.unwrap_or_else(|| Arc::new(service)));
        }
        let served = |chain: &String, key: &SealedContent| {
            Some(ServedCertificate {
                chain: chain.clone(),
                successor: None,
                key: SecretString(ca::routes::open(&self.cluster_key, key).ok()?),
            })
        };
        table.certificates = certificates::served(routing, &table)
            .into_iter()
            .filter_map(|(name, (stored, next))| {
                let known = before.certificates.get(name).filter(|known| {
                    let known_next = known.successor.as_ref().map(|(_, next)| &next.chain);
                    known.chain == stored.chain && known_next == next.map(|(_, next)| &next.chain)
                });
                let opened = || {
                    Some(Arc::new(ServedCertificate {
                        successor: next.and_then(|(at, next)| {
                            Some((at, served(&next.chain, &next.key)?.into()))
                        }),
                        ..served(&stored.chain, &stored.key)?
                    }))
                };
                Some((name.to_owned(), known.cloned().or_else(opened)?))
            })
            .collect();
        table.challenges = routing
            .managed
            .iter()
            .filter_map(|(host, row)| {
                let order = row.order.as_ref()?;
                let certificate = order
                    .challenge_certificate
                    .as_ref()
                    .and_then(|chain| served(chain, &order.key));
                Some((
                    host.clone(),
                    AcmeChallenge {
                        key_authorization: order.key_authorization.clone()?,
                        certificate,
                    },
                ))
            })
            .collect();
        table
    }

    /// Returns the users in the newest content of a secret.
    pub(crate) fn users(
        &self,
        state: &State,
        secret: &str,
    ) -> Result<BTreeMap<String, SecretString>, String> {
        let file = state.file_named(FileKind::Secret, secret);
        let (pin, sealed) = file
            .and_then(|file| Some((file.newest_pin(), file.revisions.get(&file.newest())?)))
            .ok_or_else(|| {
                muster_core::rejection::RoutingError::NoSecret(secret.to_owned()).to_string()
            })?;
        let content =
            ca::files::open(&self.cluster_key, pin, sealed).map_err(|error| error.to_string())?;
        htpasswd::parse(&content).map_err(|why| format!("secret {secret}: {why}"))
    }
}
