//! Builds the route table with its decrypted keys and passwords, once for all sessions.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
};

use muster_ca::ClusterKey;
use muster_core::{
    routing::{self, certificates},
    state::{LogPosition, State},
};
use muster_dial::log_sink::SinkUrl;
use muster_types::{
    file::{FileKind, SealedContent},
    lock::MutexExt,
    log_sink::SinkAddress,
    route::{
        htpasswd,
        options::ERROR_PAGE_BYTES_MAX,
        table::{
            AcmeChallenge, Middleware, RouteTable, RoutedService, SecretString, ServedCertificate,
        },
    },
};
use tokio::sync::Notify;

/// Maximum size of the error pages of all services. The table has to fit into one message.
const ERROR_PAGES_BYTES_MAX: usize = 4 << 20;

#[derive(Debug)]
pub(crate) struct RouteTables {
    pub(crate) cluster_key: ClusterKey,
    latest: Mutex<(LogPosition, Arc<RouteTable>)>,
    /// Notified when a session has read a table with routes.
    pub(crate) in_use: Notify,
    has_forward_auth: AtomicBool,
}

impl RouteTables {
    pub(crate) fn new(cluster_key: ClusterKey) -> Self {
        Self {
            cluster_key,
            latest: Mutex::default(),
            in_use: Notify::new(),
            has_forward_auth: AtomicBool::new(false),
        }
    }

    /// Returns whether a rule of the latest table asks another service.
    pub(crate) fn may_authenticate(&self) -> bool {
        self.has_forward_auth.load(SeqCst)
    }

    /// Returns the same `Arc` while the table is the same.
    pub(crate) fn of(&self, state: &State) -> Arc<RouteTable> {
        let (position, table) = &mut *self.latest.locked();
        if position.index < state.applied().index {
            *position = state.applied();
            let next = self.build(state, table);
            if next != **table {
                let rules = next.services.values().flat_map(|service| &service.rules);
                let mut middlewares = rules.flat_map(|rule| &rule.middlewares);
                self.has_forward_auth.store(
                    middlewares.any(|one| matches!(one, Middleware::ForwardAuth(..))),
                    SeqCst,
                );
                *table = Arc::new(next);
            }
        }
        table.clone()
    }

    /// Shares unchanged parts with the table before, so they are compared quickly.
    fn build(&self, state: &State, before: &RouteTable) -> RouteTable {
        let routing = state.routing();
        let mut secrets = BTreeMap::new();
        let mut table = RouteTable {
            settings: routing.settings.proxy.clone(),
            ..RouteTable::default()
        };
        let mut room = ERROR_PAGES_BYTES_MAX;
        for (id, mut service) in routing::services(state) {
            service.error_pages = self.error_pages(state, &service, &mut room);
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
                key: SecretString(muster_ca::routes::open(&self.cluster_key, key).ok()?),
            })
        };
        table.certificates = certificates::served(routing, &table)
            .into_iter()
            .filter_map(|(name, (stored, mut next))| {
                // A successor whose time has come is the certificate.
                let stored = next
                    .take_if(|(at, _)| *at <= state.stamped())
                    .map_or(stored, |(_, next)| next);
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

    /// Without its page, a route has the plain text.
    fn error_pages(
        &self,
        state: &State,
        service: &RoutedService,
        room: &mut usize,
    ) -> BTreeMap<String, String> {
        let names: BTreeSet<_> = service
            .rules
            .iter()
            .filter_map(|rule| rule.forward.error_page.as_ref())
            .collect();
        let pages = names.into_iter().filter_map(|name| {
            let page = read_page(&self.content(state, FileKind::Config, name).ok()?).ok()?;
            *room = room.checked_sub(page.len())?;
            Some((name.clone(), page))
        });
        pages.collect()
    }

    fn users(&self, state: &State, secret: &str) -> Result<BTreeMap<String, SecretString>, String> {
        htpasswd::parse(&self.content(state, FileKind::Secret, secret)?)
            .map_err(|why| format!("secret {secret}: {why}"))
    }

    /// Returns the newest content of a secret or config.
    pub(crate) fn content(
        &self,
        state: &State,
        kind: FileKind,
        name: &str,
    ) -> Result<Vec<u8>, String> {
        let (pin, sealed) = state
            .file_named(kind, name)
            .and_then(|file| Some((file.newest_pin(), file.revisions.get(&file.newest())?)))
            .ok_or_else(|| routing::missing_file(kind, name).to_string())?;
        muster_ca::files::open(&self.cluster_key, pin, sealed).map_err(|error| error.to_string())
    }

    /// Returns `None` if the secret is missing, and an empty string if it cannot be a URL.
    pub(crate) fn sink_url(&self, state: &State, address: &SinkAddress) -> Option<String> {
        match address {
            SinkAddress::Url(url) => Some(url.clone()),
            SinkAddress::Secret(name) => {
                let content = self.content(state, FileKind::Secret, name).ok()?;
                let text = muster_types::parse::decode(&content).unwrap_or_default();
                // Other content must not reach every node.
                Some(if text.trim().parse::<SinkUrl>().is_ok() {
                    text.trim().to_owned()
                } else {
                    String::new()
                })
            }
        }
    }
}

pub(crate) fn read_page(content: &[u8]) -> Result<String, String> {
    let page = muster_types::parse::decode(content)
        .ok()
        .filter(|page| page.len() <= ERROR_PAGE_BYTES_MAX);
    Ok(page
        .ok_or("it is not a text of up to 64KiB; save a smaller page in UTF-8")?
        .to_string())
}
