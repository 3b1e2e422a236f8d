//! Collects what the applied entries touched, for readers that poll later: the leader loop and the
//! dispatcher.
//!
//! Level-triggered: a watcher that sleeps through a thousand entries wakes once and finds them
//! merged into one set of places to check. There is no queue that could overflow.

pub mod debounce;

use std::sync::{Arc, Mutex, Weak};

use muster_core::apply::TouchedObjects;
use muster_types::lock::MutexExt;
use tokio::sync::Notify;

/// Places to check since the last poll.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChangeScope {
    /// The state was replaced by a snapshot, or this is the watcher's first poll.
    Everything,
    Some(TouchedObjects),
}

/// What a reader wants to know about changes.
enum Interest {
    /// The touched objects, without the hints for plans, which can be long lists.
    Objects,
    Plans,
    /// Only that a change has matched. Each session is such a reader, so nothing is copied for it.
    Matching(Box<dyn Fn(&TouchedObjects) -> bool + Send + Sync>),
}

impl std::fmt::Debug for PendingChanges {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("PendingChanges")
            .field("changed", &self.changed)
            .finish_non_exhaustive()
    }
}

struct PendingChanges {
    interest: Interest,
    changed: Mutex<Option<ChangeScope>>,
    wake: Notify,
}

/// Sending side, held by the state machine.
#[derive(Debug, Default)]
pub(crate) struct Publisher {
    watchers: Mutex<Vec<Weak<PendingChanges>>>,
}

/// Changes collected for one reader.
#[derive(Debug)]
pub struct Watcher(Arc<PendingChanges>);

impl Publisher {
    pub(crate) fn watch(&self) -> Watcher {
        self.add_watcher(Interest::Objects)
    }

    /// Returns a watcher that also collects [`TouchedObjects::dirty`].
    pub(crate) fn watch_to_plan(&self) -> Watcher {
        self.add_watcher(Interest::Plans)
    }

    /// Returns a watcher that only matching changes wake, each as [`ChangeScope::Everything`].
    pub(crate) fn watch_for(
        &self,
        matches: impl Fn(&TouchedObjects) -> bool + Send + Sync + 'static,
    ) -> Watcher {
        self.add_watcher(Interest::Matching(Box::new(matches)))
    }

    fn add_watcher(&self, interest: Interest) -> Watcher {
        let gathered = Arc::new(PendingChanges {
            interest,
            changed: Mutex::new(Some(ChangeScope::Everything)),
            wake: Notify::new(),
        });
        let mut watchers = self.watchers.locked();
        watchers.retain(|watcher| watcher.strong_count() > 0);
        watchers.push(Arc::downgrade(&gathered));
        Watcher(gathered)
    }

    pub(crate) fn publish(&self, changed: &ChangeScope) {
        let watchers = self.watchers.locked();
        for watcher in watchers.iter().filter_map(Weak::upgrade) {
            let mut held = watcher.changed.locked();
            *held = Some(match (&watcher.interest, changed) {
                (Interest::Objects, _) => merge(held.take(), changed, false),
                (Interest::Plans, _) => merge(held.take(), changed, true),
                (Interest::Matching(matches), ChangeScope::Some(touched))
                    if held.is_some() || !matches(touched) =>
                {
                    continue;
                }
                (Interest::Matching(_), _) => ChangeScope::Everything,
            });
            watcher.wake.notify_one();
        }
    }
}

impl Watcher {
    /// Returns the changes since the last call. The first call returns [`ChangeScope::Everything`].
    /// Cancel-safe: changes that were not returned are kept.
    pub async fn changed(&self) -> ChangeScope {
        loop {
            let taken = self.0.changed.locked().take();
            match taken {
                Some(changed) => return changed,
                None => self.0.wake.notified().await,
            }
        }
    }
}

fn merge(held: Option<ChangeScope>, new: &ChangeScope, plans: bool) -> ChangeScope {
    let (mut held, new) = match (held, new) {
        (Some(ChangeScope::Everything), _) | (_, ChangeScope::Everything) => {
            return ChangeScope::Everything;
        }
        (None, ChangeScope::Some(new)) => (TouchedObjects::default(), new),
        (Some(ChangeScope::Some(held)), ChangeScope::Some(new)) => (held, new),
    };
    merge_touched(&mut held, new, plans);
    ChangeScope::Some(held)
}

/// Adds `new` to `held`, with the hints for plans only if the reader plans.
pub(crate) fn merge_touched(held: &mut TouchedObjects, new: &TouchedObjects, plans: bool) {
    // Destructured so that a field added later is not forgotten here.
    let TouchedObjects {
        services,
        dirty,
        nodes,
        capacity,
        ingress,
        backends,
        networks,
        orders,
        stacks,
        backup_labels: _,
        stop_timeouts: _,
        events: _,
    } = new;
    held.services.extend(services);
    if plans {
        held.dirty.add(dirty.clone());
    }
    held.nodes.extend(nodes);
    held.capacity |= capacity;
    held.ingress |= ingress;
    held.backends |= backends;
    held.networks |= networks;
    held.orders |= orders;
    held.stacks |= stacks;
}

#[cfg(test)]
mod tests {
    use muster_types::id::ServiceId;

    use super::*;

    fn service(bits: u128) -> ChangeScope {
        ChangeScope::Some(TouchedObjects {
            services: [ServiceId::from_bits(bits)].into(),
            ..TouchedObjects::default()
        })
    }

    #[tokio::test]
    async fn a_late_watcher_finds_one_merged_set() {
        let publisher = Publisher::default();
        let watcher = publisher.watch();
        assert_eq!(watcher.changed().await, ChangeScope::Everything);
        publisher.publish(&service(1));
        publisher.publish(&service(2));
        let both = [ServiceId::from_bits(1), ServiceId::from_bits(2)].into();
        assert_eq!(
            watcher.changed().await,
            ChangeScope::Some(TouchedObjects {
                services: both,
                ..TouchedObjects::default()
            })
        );
    }

    #[tokio::test]
    async fn a_replaced_state_outweighs_single_touches() {
        let publisher = Publisher::default();
        let watcher = publisher.watch();
        watcher.changed().await;
        publisher.publish(&service(1));
        publisher.publish(&ChangeScope::Everything);
        publisher.publish(&service(2));
        assert_eq!(watcher.changed().await, ChangeScope::Everything);
    }
}
