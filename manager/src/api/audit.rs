//! Records the calls that have no command of their own, and serves the audit log.
//!
//! A record goes through the Raft log, so every manager has it. Without a leader it stays on the manager that saw the
//! call. A reader gets the union of all managers' files, which also fills the gaps that snapshots leave.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures_util::future::join_all;
use muster_core::{command::Command, volumes::node_name};
use muster_proto::v1::{
    self,
    audit_client::AuditClient,
    audit_server::{Audit, AuditServer},
};
use muster_raft::{
    consensus::leadership::Leadership,
    platform::{
        Peer,
        connect::{self, Connect, SHORT_PING_MAX},
    },
    replica::current_call,
    storage::audit::AuditQuery,
};
use muster_types::{
    audit::{AuditRecord, AuditResult, AuditedCall, RECORDS_MAX},
    id::{NodeId, RequestId},
    lock::MutexExt,
    time::Timestamp,
};
use tokio::time::{sleep, timeout};
use tonic::{Request, Response, Status, transport::Channel};

use super::authorization::Caller;
use crate::{handle::Handle, status};

/// The caller of a call without a valid token.
pub const UNKNOWN_CALLER: &str = "(unknown)";
/// Maximum time for which a call waits for the commit of its record.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum time for which another manager may search its files.
const READ_TIMEOUT: Duration = Duration::from_secs(10);
/// Further denials of one caller within [`DENIAL_PERIOD`] are only counted.
const DENIALS_MAX: u32 = 100;
const DENIAL_PERIOD: Duration = Duration::from_secs(60);
const FILTERS_MAX: usize = 32;

#[derive(Clone, Debug)]
pub struct Auditor {
    pub(super) handle: Handle,
    pub(super) connect: Arc<dyn Connect>,
}

impl Handle {
    #[must_use]
    pub fn auditor(&self, connect: Arc<dyn Connect>) -> Arc<Auditor> {
        let connect = self.platform.slowdown.adapt(connect);
        Arc::new(Auditor {
            handle: self.clone(),
            connect,
        })
    }

    #[must_use]
    pub fn new_call(&self, by: &str, action: &str) -> AuditedCall {
        AuditedCall::new(
            RequestId::from_bits(self.platform.random.wide_bits()),
            by,
            action,
        )
    }

    /// A node speaks only for its own users.
    pub(super) fn user_on(&self, node: NodeId, claimed: &str) -> String {
        let user: String = claimed
            .chars()
            .take_while(|letter| *letter != '@')
            .take(muster_types::name::NAME_BYTES_MAX)
            .collect();
        format!(
            "{}@{}",
            if user.is_empty() { "daemon" } else { &user },
            self.replica.read(|state| node_name(state, node))
        )
    }
}

impl Auditor {
    #[must_use]
    pub fn server(self: &Arc<Self>) -> AuditServer<Self> {
        AuditServer::from_arc(Arc::clone(self))
    }

    fn client(&self, peer: &Peer) -> AuditClient<Channel> {
        AuditClient::new(connect::channel(&self.connect, peer, SHORT_PING_MAX))
            .max_decoding_message_size(usize::MAX)
    }

    async fn propose(&self, call: AuditedCall) -> Result<(), Status> {
        let proposed = self.handle.replica.propose_as(call.id, Command::NOTHING);
        current_call::scope(call, None, proposed)
            .await
            .0
            .map(drop)
            .map_err(|error| status::unproposed(&error))
    }

    pub(super) async fn record(&self, call: AuditedCall) {
        let call = call.bounded();
        let leadership = self.handle.replica.leadership().borrow().clone();
        let committed = async {
            match leadership {
                Leadership::Me { .. } => self.propose(call.clone()).await.is_ok(),
                Leadership::Other { leader, .. } => self
                    .client(&leader)
                    .note_call(v1::AuditRecord::from(&call))
                    .await
                    .is_ok(),
                Leadership::Nobody => false,
            }
        };
        if timeout(COMMIT_TIMEOUT, committed).await != Ok(true) {
            self.handle.audit.append(AuditRecord {
                at: self.handle.platform.clock.now(),
                index: 0,
                call,
            });
        }
    }

    pub async fn deny(&self, mut call: AuditedCall, reason: &str) {
        call.result = AuditResult::Denied;
        call.detail = reason.to_owned();
        self.record_limited(call).await;
    }

    async fn record_limited(&self, call: AuditedCall) {
        // A node could invent any number of users.
        let caller = call
            .by
            .rfind('@')
            .map_or(&call.by[..], |at| &call.by[at..])
            .to_owned();
        let count = *self
            .handle
            .access
            .denials
            .locked()
            .entry(caller.clone())
            .and_modify(|count| *count = count.saturating_add(1))
            .or_insert(1);
        if count == 1 {
            let this = self.clone();
            self.handle.streams.spawn(async move {
                this.handle
                    .streams
                    .stop()
                    .run_until_cancelled(sleep(DENIAL_PERIOD))
                    .await;
                let count = this
                    .handle
                    .access
                    .denials
                    .locked()
                    .remove(&caller)
                    .unwrap_or_default();
                if count > DENIALS_MAX {
                    let detail = format!(
                        "{} further calls were denied within a minute",
                        count - DENIALS_MAX
                    );
                    this.record(AuditedCall {
                        result: AuditResult::Denied,
                        detail,
                        ..this.handle.new_call(&caller, "various")
                    })
                    .await;
                }
            });
        }
        if count <= DENIALS_MAX {
            self.record(call).await;
        }
    }
}

#[tonic::async_trait]
impl Audit for Auditor {
    async fn list_audit(
        &self,
        request: Request<v1::ListAuditRequest>,
    ) -> Result<Response<v1::ListAuditResponse>, Status> {
        let request = request.into_inner();
        let filters: Option<Vec<_>> = request
            .filters
            .iter()
            .map(|filter| {
                filter
                    .split_once('=')
                    .map(|(key, value)| (key.to_owned(), value.to_owned()))
            })
            .collect();
        let Some(filters) =
            filters.filter(|filters| filters.len() <= FILTERS_MAX && request.limit <= RECORDS_MAX)
        else {
            return Err(Status::invalid_argument(format!(
                "the query is invalid; send up to {FILTERS_MAX} filters as KEY=VALUE, for up to \
                 {RECORDS_MAX} records"
            )));
        };
        let limit = request.limit as usize;
        let query = AuditQuery {
            since: Timestamp::from_millis(request.since),
            until: request.until.map_or(Timestamp::MAX, Timestamp::from_millis),
            filters,
            limit,
        };
        let others: Vec<_> = self.handle.replica.read(|state| {
            let others = state
                .managers()
                .filter(|node| !request.only_local && node.id != self.handle.config.node_id);
            others
                .map(|node| {
                    (
                        node_name(state, node.id),
                        Peer {
                            node_id: node.id,
                            address: node.address.clone(),
                        },
                    )
                })
                .collect()
        });
        let request = v1::ListAuditRequest {
            only_local: true,
            ..request
        };
        let reads = others.iter().map(|(_, peer)| {
            let mut client = self.client(peer);
            let request = request.clone();
            async move {
                timeout(READ_TIMEOUT, client.list_audit(request))
                    .await
                    .ok()?
                    .ok()
            }
        });
        let (own, of_others) = tokio::join!(self.handle.audit.read(query), join_all(reads));
        let own = own.map_err(|error| {
            Status::internal(format!(
                "cannot read the audit log: {error}; check this manager's disk, or use another \
                 manager"
            ))
        })?;
        let mut records: Vec<_> = own
            .iter()
            .map(|record| v1::AuditRecord {
                at: record.at.millis(),
                index: record.index,
                ..(&record.call).into()
            })
            .collect();
        let mut unreachable_managers = Vec::new();
        for ((name, _), response) in others.into_iter().zip(of_others) {
            match response {
                Some(response) => records.extend(response.into_inner().records),
                None => unreachable_managers.push(name),
            }
        }
        let mut records = one_for_each_call(records);
        records.sort_by_key(|record| (record.at, record.index));
        records.drain(..records.len().saturating_sub(limit));
        Ok(Response::new(v1::ListAuditResponse {
            records,
            unreachable_managers,
        }))
    }

    async fn note_call(
        &self,
        request: Request<v1::AuditRecord>,
    ) -> Result<Response<v1::AccessChanged>, Status> {
        let node = muster_ca::peer(&request)?.node_id;
        let is_manager = matches!(request.extensions().get(), Some(Caller::Manager(_)));
        let record = request.into_inner();
        // A record without an id is of a call at a node's socket.
        if is_manager && !record.id.is_empty() {
            self.propose(
                record
                    .try_into()
                    .map_err(|error| status::malformed(&error))?,
            )
            .await?;
        } else {
            let call = self
                .handle
                .new_call(&self.handle.user_on(node, &record.by), &record.action);
            let result = record.result().try_into().unwrap_or(AuditResult::Denied);
            self.record_limited(AuditedCall {
                result,
                object: record.object,
                detail: record.detail,
                ..call
            })
            .await;
        }
        Ok(Response::new(v1::AccessChanged {}))
    }
}

/// Joins the records of each call. Every manager has one for each of its commands.
fn one_for_each_call(records: Vec<v1::AuditRecord>) -> Vec<v1::AuditRecord> {
    let mut calls: BTreeMap<String, BTreeMap<u64, v1::AuditRecord>> = BTreeMap::new();
    for record in records {
        let commands = calls.entry(record.id.clone()).or_default();
        // A manager of the previous release records fewer details.
        let known = commands.get(&record.index);
        if known.is_none_or(|known| known.detail.len() <= record.detail.len()) {
            commands.insert(record.index, record);
        }
    }
    let mut joined = Vec::new();
    for commands in calls.into_values() {
        let mut details: Vec<String> = Vec::new();
        for record in commands.values() {
            if !record.detail.is_empty() && !details.contains(&record.detail) {
                details.push(record.detail.clone());
            }
        }
        if let Some(last) = commands.into_values().next_back() {
            let detail = details.join("; ");
            joined.push(v1::AuditRecord { detail, ..last });
        }
    }
    joined
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_of_several_commands_has_one_record_with_all_changes() {
        let record = |index, detail: &str| v1::AuditRecord {
            id: "call".to_owned(),
            index,
            detail: detail.to_owned(),
            ..v1::AuditRecord::default()
        };
        let role = record(4, "role worker -> manager");
        let label = record(5, "label zone none -> a");
        let records = vec![role.clone(), label, role, record(5, "")];
        assert_eq!(
            one_for_each_call(records),
            [record(5, "role worker -> manager; label zone none -> a")]
        );
    }
}
