//! Proxy to the manager's services, on this host's port and on its local socket. The proxy is always
//! there. It forwards calls to this host's manager while there is one, and otherwise responds to them
//! with advice on what to do.

use std::{
    collections::BTreeSet,
    convert::Infallible,
    fmt,
    marker::PhantomData,
    net::IpAddr,
    sync::Arc,
    task::{Context, Poll},
};

use futures_util::future::BoxFuture;
use muster_ca::{PeerIdentity, PresentedCertificate};
use muster_manager::api::authorization::{MemberList, NodeMembership};
use muster_proto::{
    metadata::{NEXT_MANAGER_METADATA, NO_MANAGER_METADATA, UNTOUCHED_METADATA},
    rejection::RejectionReason,
};
use muster_raft::replica::Replica;
use muster_types::{
    id::NodeId,
    node::{NodeOrders, Role},
    time::Timestamp,
};
use tokio::sync::watch;
use tonic::{Status, body::Body, metadata::MetadataValue, server::NamedService};
use tower::Service;

use crate::{
    settings::HttpService,
    transport::{access::AccessGateway, manager_addresses::ManagerAddresses},
};

const NO_CLUSTER: &str = "this host is in no cluster; start one with `muster init`, or join one with \
                          `muster join --token TOKEN HOST:PORT`";
const BETWEEN: &str = "this node's manager is stopping; repeat the command in a moment";

#[derive(Clone)]
enum ProxyTarget {
    Open {
        service: HttpService,
        roll: Arc<dyn MemberList>,
    },
    /// The managers run on other nodes.
    Elsewhere(ManagerAddresses),
    /// The manager is stopping. Another state follows within seconds.
    Between,
    /// There is no manager. The message says why, and what to do.
    Closed(Arc<str>, Option<RejectionReason>),
}

#[derive(Clone)]
pub(crate) struct ManagerProxy {
    behind: watch::Sender<ProxyTarget>,
    /// Ids of the removed nodes, as the managers have reported them to this host's agent.
    removed: watch::Sender<Removed>,
    orders: watch::Sender<watch::Receiver<Option<NodeOrders>>>,
    /// The gateway of the manager behind the proxy.
    gateway: watch::Sender<Option<Arc<AccessGateway>>>,
}

type Removed = watch::Receiver<BTreeSet<NodeId>>;

impl Default for ManagerProxy {
    fn default() -> Self {
        let (_, nobody) = watch::channel(BTreeSet::new());
        Self {
            behind: watch::Sender::new(ProxyTarget::Closed(NO_CLUSTER.into(), None)),
            removed: watch::Sender::new(nobody),
            orders: watch::Sender::new(watch::channel(None).1),
            gateway: watch::Sender::new(None),
        }
    }
}

impl fmt::Debug for ManagerProxy {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("ManagerProxy").finish_non_exhaustive()
    }
}

impl ManagerProxy {
    /// Forwards calls to `service`. `roll` is the list of members that this host's manager has.
    pub(crate) fn open(&self, service: HttpService, roll: Arc<dyn MemberList>) {
        self.put(ProxyTarget::Open { service, roll });
    }

    /// Responds that this host is in no cluster.
    pub(crate) fn close(&self) {
        self.put(ProxyTarget::Closed(NO_CLUSTER.into(), None));
    }

    /// Refers callers to `managers`, because this host is in a cluster and has no manager.
    pub(crate) fn point_to(&self, managers: ManagerAddresses) {
        self.put(ProxyTarget::Elsewhere(managers));
    }

    /// Responds that this host's manager is stopping. The caller sets another state soon.
    pub(crate) fn pause(&self) {
        self.put(ProxyTarget::Between);
    }

    /// Rejects every call with `why`. This is for a member whose manager is absent for a special
    /// reason, for example because it was removed or because the daemon is stopping.
    pub(crate) fn reject(&self, why: &str, reason: Option<RejectionReason>) {
        self.put(ProxyTarget::Closed(why.into(), reason));
    }

    /// Sets what the agent knows of the members. It counts while this host has no manager, which would know more.
    pub(crate) fn heed(&self, removed: Removed, orders: watch::Receiver<Option<NodeOrders>>) {
        self.orders.send_replace(orders);
        self.removed.send_replace(removed);
    }

    /// Makes the open manager available to this node's other services, until it stops.
    pub(crate) fn share(&self, gateway: Arc<AccessGateway>) {
        self.gateway.send_replace(Some(gateway));
    }

    pub(crate) fn replica(&self) -> Option<Replica> {
        Some(self.gateway()?.manager.replica().clone())
    }

    pub(crate) fn gateway(&self) -> Option<Arc<AccessGateway>> {
        self.gateway.borrow().clone()
    }

    /// Returns the list of members that this host's manager has.
    fn roll(&self) -> Option<Arc<dyn MemberList>> {
        match &*self.behind.borrow() {
            ProxyTarget::Open { roll, .. } => Some(Arc::clone(roll)),
            ProxyTarget::Elsewhere(_) | ProxyTarget::Between | ProxyTarget::Closed(..) => None,
        }
    }

    fn put(&self, behind: ProxyTarget) {
        self.gateway.send_replace(None);
        self.behind.send_replace(behind);
    }
}

/// With a manager behind the proxy, the manager's list of members counts. Without one, this host
/// knows only which nodes were removed.
impl MemberList for ManagerProxy {
    fn membership(&self, node: NodeId) -> NodeMembership {
        match &*self.behind.borrow() {
            ProxyTarget::Open { roll, .. } => roll.membership(node),
            ProxyTarget::Elsewhere(_) | ProxyTarget::Between | ProxyTarget::Closed(..)
                if self.removed.borrow().borrow().contains(&node) =>
            {
                NodeMembership::Removed
            }
            // Without a list of members, a valid certificate is sufficient.
            ProxyTarget::Elsewhere(_) | ProxyTarget::Between | ProxyTarget::Closed(..) => {
                NodeMembership::Unlisted
            }
        }
    }

    fn may_be_forged(&self, identity: &PeerIdentity) -> bool {
        if let ProxyTarget::Open { roll, .. } = &*self.behind.borrow() {
            return roll.may_be_forged(identity);
        }
        identity.role == Role::Manager
            && self
                .orders
                .borrow()
                .borrow()
                .as_ref()
                .is_some_and(|orders| {
                    !orders.manager_keys.is_empty()
                        && identity
                            .key
                            .is_none_or(|key| !orders.manager_keys.contains(&key))
                })
    }

    fn has_renewable_certificate(&self, identity: &PeerIdentity, now: Timestamp) -> bool {
        self.roll()
            .is_some_and(|roll| roll.has_renewable_certificate(identity, now))
    }

    fn note_rejected(&self, presented: PresentedCertificate) {
        if let Some(roll) = self.roll() {
            roll.note_rejected(presented);
        }
    }

    fn note_rejected_by(&self, host: IpAddr) {
        if let Some(roll) = self.roll() {
            roll.note_rejected_by(host);
        }
    }

    fn changed(&self) -> BoxFuture<'static, ()> {
        let mut exchanged = self.behind.subscribe();
        let mut heeded = self.removed.subscribe();
        let mut removed = heeded.borrow_and_update().clone();
        removed.mark_unchanged();
        let state = match &*exchanged.borrow_and_update() {
            ProxyTarget::Open { roll, .. } => roll.changed(),
            ProxyTarget::Elsewhere(_) | ProxyTarget::Between | ProxyTarget::Closed(..) => {
                Box::pin(std::future::pending())
            }
        };
        Box::pin(async move {
            tokio::select! {
                // The proxy has been dropped, so no further change can follow.
                finished = exchanged.changed() => if finished.is_err() {
                    std::future::pending::<()>().await;
                },
                Ok(()) = heeded.changed() => {}
                Ok(()) = removed.changed() => {}
                () = state => {}
            }
        })
    }
}

/// The proxy for calls of a service of the manager other than `Control`. `S` is that service's type.
pub(crate) struct ServiceProxy<S>(ManagerProxy, PhantomData<fn() -> S>);

impl<S> ServiceProxy<S> {
    pub(crate) fn new(proxy: ManagerProxy) -> Self {
        Self(proxy, PhantomData)
    }
}

impl<S> Clone for ServiceProxy<S> {
    fn clone(&self) -> Self {
        Self::new(self.0.clone())
    }
}

impl<S> fmt::Debug for ServiceProxy<S> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_tuple("ServiceProxy").field(&self.0).finish()
    }
}

impl<S: NamedService> NamedService for ServiceProxy<S> {
    const NAME: &'static str = S::NAME;
}

impl<S> Service<http::Request<Body>> for ServiceProxy<S> {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.0.poll_ready(context)
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        self.0.call(request)
    }
}

/// Name for the local socket, where the proxy is one of several services.
impl NamedService for ManagerProxy {
    const NAME: &'static str = "muster.v1.Control";
}

impl Service<http::Request<Body>> for ManagerProxy {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let behind = self.behind.borrow().clone();
        Box::pin(async move {
            match behind {
                ProxyTarget::Open { mut service, .. } => service.call(request).await,
                ProxyTarget::Elsewhere(managers) => {
                    Ok(no_manager(&elsewhere(&managers.latest())).into_http())
                }
                ProxyTarget::Between => Ok(between().into_http()),
                ProxyTarget::Closed(why, reason) => {
                    let mut rejection = no_manager(&why);
                    if let Some(reason) = reason {
                        reason.mark(&mut rejection);
                    }
                    Ok(rejection.into_http())
                }
            }
        })
    }
}

fn elsewhere(managers: &[String]) -> String {
    let where_to = match managers {
        [] => "one of its managers".to_owned(),
        [only] => format!("its manager, {only}"),
        several => format!("one of its managers: {}", several.join(", ")),
    };
    format!("this node is a worker of its cluster; run the command on {where_to}")
}

fn no_manager(why: &str) -> Status {
    let mut status = Status::failed_precondition(why);
    status
        .metadata_mut()
        .insert(NO_MANAGER_METADATA, MetadataValue::from_static("1"));
    status
}

/// Marks the call as not begun so that the command line repeats it.
fn between() -> Status {
    let mut status = no_manager(BETWEEN);
    for mark in [UNTOUCHED_METADATA, NEXT_MANAGER_METADATA] {
        status
            .metadata_mut()
            .insert(mark, MetadataValue::from_static("1"));
    }
    status
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn users_of_a_worker_are_sent_to_the_current_managers() {
        let (sender, received) = watch::channel(Vec::new());
        let mut proxy = ManagerProxy::default();
        proxy.point_to(ManagerAddresses::new(received, &["a:1"]));
        let mut said = async || {
            let response = proxy.call(http::Request::new(Body::empty())).await.unwrap();
            Status::from_header_map(response.headers())
                .expect("a rejection")
                .message()
                .to_owned()
        };
        assert_eq!(
            said().await,
            "this node is a worker of its cluster; run the command on its manager, a:1"
        );
        sender.send_replace(vec!["b:1".to_owned(), "c:1".to_owned()]);
        let now = "this node is a worker of its cluster; run the command on one of its managers: b:1, c:1";
        assert_eq!(said().await, now);
    }

    /// The command line repeats a call if the response has both marks.
    #[tokio::test]
    async fn between_two_managers_a_call_is_marked_as_not_begun() {
        let mut proxy = ManagerProxy::default();
        for is_between in [false, true] {
            if is_between {
                proxy.pause();
            }
            let response = proxy.call(http::Request::new(Body::empty())).await.unwrap();
            for mark in [UNTOUCHED_METADATA, NEXT_MANAGER_METADATA] {
                assert_eq!(response.headers().contains_key(mark), is_between, "{mark}");
            }
        }
    }

    #[tokio::test]
    async fn a_host_without_a_manager_knows_who_was_removed() {
        let proxy = ManagerProxy::default();
        let node = NodeId::from_bits(7);
        proxy.point_to(ManagerAddresses::new(watch::channel(Vec::new()).1, &[]));
        assert_eq!(proxy.membership(node), NodeMembership::Unlisted);
        let changed = proxy.changed();
        let (sender, removed) = watch::channel(BTreeSet::new());
        proxy.heed(removed, watch::channel(None).1);
        changed.await;
        let changed = proxy.changed();
        sender.send_replace(BTreeSet::from([node]));
        changed.await;
        assert_eq!(proxy.membership(node), NodeMembership::Removed);
        assert_eq!(
            proxy.membership(NodeId::from_bits(8)),
            NodeMembership::Unlisted
        );
        proxy.close();
        assert_eq!(
            proxy.membership(node),
            NodeMembership::Removed,
            "until it switches to another cluster"
        );
    }
}
