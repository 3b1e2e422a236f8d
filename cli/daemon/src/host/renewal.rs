//! Keeps this node's certificate, role and trusted roots as the cluster wants them. Requests a new
//! grant when the certificate grows old, when the cluster has another role for the node, and when
//! the cluster trusts other roots.
//!
//! This is one task beside the parts of the member. It decides from the node's record and from the
//! orders of its last session. [`Host`] adopts what the cluster grants.

use std::{sync::Arc, time::Duration};

use muster_ca::NodeKey;
use muster_core::formats::LOG_FORMAT;
use muster_proto::{rejection::RejectionReason, v1};
use muster_raft::consensus::peer_authorization::Dismissal;
use muster_types::{id::NodeId, node::Role, time::Timestamp, version::RaftId};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::{
    host::{Host, MembershipView},
    transport::managers::ManagerCallError,
};

/// Limits of the backoff between attempts. It doubles with each attempt.
const RETRY_MIN: Duration = Duration::from_millis(250);
const RETRY_MAX: Duration = Duration::from_secs(30);
/// Maximum sleep before the clock is read again. The clock may have been changed in the meantime.
const SLEEP_MAX: Duration = Duration::from_secs(15);

/// Reasons for a new grant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RenewalDue {
    /// The managers have ordered another role or other roots, or have not seen the certificate that
    /// they granted. Also applies if the manager in the record does not run here.
    Ordered,
    /// This node's manager signed the present certificate itself, and the cluster has not recorded
    /// it.
    Unrecorded,
    /// This muster reads another log format than the cluster has recorded for the node. The other
    /// managers wait for the update.
    Upgraded,
    /// More than half of the certificate's lifetime has passed, or its time has not begun.
    Aged,
    /// No grant is due for this time.
    In(Duration),
}

/// Returns whether a grant is due, and why. Marks the orders as seen so that only newer ones wake
/// the task.
fn due(membership: &mut MembershipView, now: Timestamp) -> RenewalDue {
    let ordered = membership
        .orders
        .borrow_and_update()
        .as_ref()
        .is_some_and(|orders| {
            orders.role != membership.record.role
                || orders.roots_digest != muster_ca::digests(&membership.credentials.ca_pem)
                || orders.show_certificate
        });
    if ordered || membership.record.raft_id != membership.serving {
        return RenewalDue::Ordered;
    }
    if membership.record.is_self_signed {
        return RenewalDue::Unrecorded;
    }
    if membership
        .log_format
        .is_some_and(|known| known != LOG_FORMAT)
    {
        return RenewalDue::Upgraded;
    }
    // A certificate that cannot be read is renewed immediately.
    let renew_at = membership
        .credentials
        .renew_at()
        .unwrap_or(Timestamp::EPOCH);
    if renew_at <= now || membership.credentials.is_premature(now) {
        RenewalDue::Aged
    } else {
        RenewalDue::In(renew_at.since(now))
    }
}

/// Runs until `shutdown`.
pub(crate) async fn run(host: Arc<Host>, shutdown: CancellationToken) {
    let mut retry = RETRY_MIN;
    let mut changes = host.changes();
    loop {
        changes.mark_unchanged();
        let Some(mut membership) = host.membership().await else {
            tokio::select! {
                () = shutdown.cancelled() => return,
                _ = changes.changed() => continue,
            }
        };
        let delay = match due(&mut membership, crate::clock::now()) {
            RenewalDue::In(span) => {
                retry = RETRY_MIN;
                span.min(SLEEP_MAX)
            }
            why @ (RenewalDue::Ordered
            | RenewalDue::Unrecorded
            | RenewalDue::Upgraded
            | RenewalDue::Aged) => {
                match renew(&host, &membership, why, &shutdown).await {
                    Ok(()) => {
                        // A grant changes the membership. If an order is still not fulfilled, that
                        // change must not trigger the next request immediately, which would be a
                        // busy loop.
                        changes.mark_unchanged();
                        let delay = retry;
                        retry = (retry * 2).min(RETRY_MAX);
                        delay
                    }
                    Err(error) => {
                        tracing::warn!("the next certificate was not granted: {error:#}");
                        let seen_to = async {
                            if says_removed(&error, membership.record.node_id) {
                                host.say_removed(membership.record.node_id).await;
                            }
                            // If no other manager responds, this host's own manager may be able to
                            // sign a certificate.
                            host.heal().await
                        };
                        tokio::select! {
                            () = shutdown.cancelled() => return,
                            healed = seen_to => if let Err(error) = healed { tracing::error!("{error:#}") },
                        }
                        retry = (retry * 2).min(RETRY_MAX);
                        retry
                    }
                }
            }
        };
        tokio::select! {
            () = shutdown.cancelled() => return,
            _ = changes.changed() => {}
            _ = membership.orders.changed() => retry = RETRY_MIN,
            () = let_go(membership.dismissed) => retry = RETRY_MIN,
            () = tokio::time::sleep(delay) => {}
        }
    }
}

/// Returns when the other managers remove this node's manager. Waits forever if they already have.
async fn let_go(dismissed: Option<watch::Receiver<Option<Dismissal>>>) {
    match dismissed {
        Some(mut dismissed) if dismissed.borrow().is_none() => {
            // A manager that has exited sends no notification.
            if dismissed.wait_for(Option::is_some).await.is_err() {
                std::future::pending::<()>().await;
            }
        }
        Some(_) | None => std::future::pending().await,
    }
}

/// Returns true if a manager itself has rejected `own` as a removed node. Such a removal is final.
fn says_removed(error: &anyhow::Error, own: NodeId) -> bool {
    match error.downcast_ref() {
        Some(ManagerCallError::Rejected { reason, .. }) => {
            *reason == Some(RejectionReason::NodeRemoved(own))
        }
        Some(ManagerCallError::NoResponse(_) | ManagerCallError::Nobody) | None => false,
    }
}

/// Requests the next grant and adopts it. `shutdown` interrupts the wait for a response that may
/// never come. A grant that is lost this way is requested again.
async fn renew(
    host: &Host,
    membership: &MembershipView,
    why: RenewalDue,
    shutdown: &CancellationToken,
) -> anyhow::Result<()> {
    let request = v1::RenewRequest {
        public_key: NodeKey::from_pem(&membership.record.identity.key)?.public_der(),
        log_format: LOG_FORMAT.into(),
        cluster_keys: membership
            .record
            .cluster_key()
            .iter()
            .flat_map(muster_ca::ClusterKey::later_ids)
            .map(|id| id.0)
            .collect(),
    };
    let grant = tokio::select! {
        () = shutdown.cancelled() => return Ok(()),
        granted = membership.managers.renew(request) => granted?,
    };
    let role = v1::Role::try_from(grant.role).unwrap_or(v1::Role::Unspecified);
    let another = grant
        .raft_id
        .is_some_and(|granted| Some(RaftId(granted)) != membership.record.raft_id);
    match (why, role, membership.record.role) {
        (RenewalDue::Ordered, v1::Role::Manager, Role::Manager) if another => {
            tracing::info!("this node was demoted and is promoted to a manager again");
        }
        (RenewalDue::Ordered, v1::Role::Manager, Role::Worker) => {
            tracing::info!("this node is promoted to a manager")
        }
        (RenewalDue::Ordered, v1::Role::Worker, Role::Manager) => {
            tracing::info!("this node is no longer a manager")
        }
        (
            RenewalDue::Ordered
            | RenewalDue::Unrecorded
            | RenewalDue::Upgraded
            | RenewalDue::Aged
            | RenewalDue::In(_),
            ..,
        ) => {
            tracing::info!("the node's certificate was renewed")
        }
    }
    host.take_on(&membership.record, grant).await
}

#[cfg(test)]
mod tests {
    use muster_ca::{Authority, CertifiedRole, IdentityKeeper};
    use muster_manager::api::authorization::AccessDenied;
    use muster_types::id::ClusterId;

    use super::*;
    use crate::{
        identity::record::{Identity, Lock, Phase, Record, Store},
        settings::Settings,
        transport::managers::Managers,
    };
    use muster_ca::Credentials;
    use muster_types::node::NodeOrders;

    /// Returns the view of a worker that knows managers at these addresses.
    fn membership(
        addresses: Vec<String>,
    ) -> (
        MembershipView,
        NodeOrders,
        watch::Sender<Option<NodeOrders>>,
    ) {
        let cluster = ClusterId::from_bits(1);
        let node = NodeId::from_bits(2);
        let authority = Authority::create(cluster, crate::clock::now()).unwrap();
        let now = crate::clock::now();
        let validity = Duration::from_secs(3600);
        let credentials =
            Credentials::issue(&authority, node, CertifiedRole::Worker, now, validity).unwrap();
        let keeper = IdentityKeeper::new(credentials.clone()).unwrap();
        let orders = NodeOrders {
            role: Role::Worker,
            roots_digest: muster_ca::digests(&credentials.ca_pem),
            managers: Vec::new(),
            show_certificate: false,
            removed: Vec::new(),
            manager_ids: Vec::new(),
            manager_keys: Vec::new(),
        };
        let (sender, receiver) = watch::channel(None);
        sender.send_replace(Some(orders.clone()));
        let membership = MembershipView {
            record: Record {
                phase: Phase::Member,
                cluster_id: cluster,
                node_id: node,
                advertise_addr: String::new(),
                role: Role::Worker,
                raft_id: None,
                store: Store::Own,
                managers: Vec::new(),
                incarnation: 1,
                recovering: None,
                is_self_signed: false,
                address_source: None,
                families: crate::settings::IpFamilies::Both,
                engine: None,
                identity: Identity {
                    roots: String::new(),
                    certificate: String::new(),
                    key: NodeKey::generate().unwrap().key_pem(),
                    cluster_key: None,
                    lock: Lock::Open,
                },
            },
            credentials,
            managers: Managers { keeper, addresses },
            orders: receiver,
            serving: None,
            dismissed: None,
            log_format: None,
        };
        (membership, orders, sender)
    }

    #[tokio::test]
    async fn a_stopping_node_does_not_wait_for_a_manager() {
        let dir = tempfile::tempdir().unwrap();
        let host = Host::open(
            Settings::for_tests(dir.path(), "127.0.0.1:7377"),
            muster_agent::ingress::Sockets::new(),
        )
        .await
        .unwrap();
        // Accepts connections and sends nothing.
        let silent = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (membership, ..) = membership(vec![silent.local_addr().unwrap().to_string()]);
        let shutdown = CancellationToken::new();
        shutdown.cancel();
        renew(&host, &membership, RenewalDue::Aged, &shutdown)
            .await
            .expect("the request to be cancelled");
    }

    #[test]
    fn a_removal_is_believed_only_if_a_manager_reports_it() {
        let own = NodeId::from_bits(2);
        let rejected = |reason| ManagerCallError::Rejected {
            said: AccessDenied::Removed(own).to_string(),
            reason,
        };
        let cases = [
            (rejected(Some(RejectionReason::NodeRemoved(own))), true),
            (
                rejected(Some(RejectionReason::NodeRemoved(NodeId::from_bits(3)))),
                false,
            ),
            (rejected(None), false),
            (
                ManagerCallError::NoResponse(AccessDenied::Removed(own).to_string()),
                false,
            ),
            (ManagerCallError::Nobody, false),
        ];
        for (error, is_removed) in cases {
            assert_eq!(says_removed(&error.into(), own), is_removed);
        }
    }

    #[test]
    fn a_certificate_that_is_not_valid_yet_is_due() {
        let (mut membership, ..) = membership(Vec::new());
        let before_issue = crate::clock::now().minus(Duration::from_hours(48));
        assert_eq!(due(&mut membership, before_issue), RenewalDue::Aged);
    }

    /// The agent hands out a receiver whose value counts as unseen. If `due` left it unseen, the
    /// loop would spin.
    #[test]
    fn a_check_marks_the_orders_as_seen() {
        let (mut membership, orders, sender) = membership(Vec::new());
        assert!(membership.orders.has_changed().unwrap());
        assert!(matches!(
            due(&mut membership, crate::clock::now()),
            RenewalDue::In(_)
        ));
        assert!(!membership.orders.has_changed().unwrap());
        membership.record.is_self_signed = true;
        assert_eq!(
            due(&mut membership, crate::clock::now()),
            RenewalDue::Unrecorded
        );
        let others = [
            NodeOrders {
                role: Role::Manager,
                ..orders.clone()
            },
            NodeOrders {
                roots_digest: String::new(),
                ..orders.clone()
            },
            NodeOrders {
                show_certificate: true,
                ..orders
            },
        ];
        for orders in others {
            sender.send_replace(Some(orders));
            assert_eq!(
                due(&mut membership, crate::clock::now()),
                RenewalDue::Ordered
            );
        }
    }
}
