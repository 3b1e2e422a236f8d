//! Permits for connections without a valid certificate. This module limits their number and decides
//! which one must go when there are too many.
//!
//! The oldest connection goes, preferably one from the same host. A legitimate peer needs only
//! milliseconds, so it is done before its turn comes, even if a thousand silent connections arrive
//! at the same time. This module is pure except for its lock. The port adds and removes the
//! connections.

use std::{
    collections::BTreeMap,
    net::IpAddr,
    sync::{Arc, Mutex, MutexGuard},
};

use muster_types::lock::MutexExt;
use tokio_util::sync::CancellationToken;

/// Maximum number of connections from one address. Hosts behind one NAT address can join at the
/// same time without losing a permit.
const OF_ONE_MAX: usize = 64;
/// Maximum number of connections from all addresses. A handshake in progress takes about 20 KiB.
const ALL_MAX: usize = 512;

#[derive(Clone, Debug, Default)]
pub(crate) struct UnauthenticatedConnections(Arc<Mutex<Table>>);

#[derive(Debug, Default)]
struct Table {
    /// By sequence number, so the first entry is the oldest.
    waiting: BTreeMap<u64, (IpAddr, CancellationToken)>,
    numbers_given: u64,
}

/// A permit for one unauthenticated connection. Released when dropped.
#[derive(Debug)]
pub(crate) struct UnauthenticatedPermit {
    unauthenticated: UnauthenticatedConnections,
    number: u64,
    /// Cancelled when another connection needs the permit.
    pub(crate) taken: CancellationToken,
}

impl UnauthenticatedConnections {
    pub(crate) fn enter(&self, from: IpAddr) -> UnauthenticatedPermit {
        let taken = CancellationToken::new();
        let number = self.table().enter(from, taken.clone());
        UnauthenticatedPermit {
            unauthenticated: self.clone(),
            number,
            taken,
        }
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        self.0.locked()
    }
}

impl Drop for UnauthenticatedPermit {
    fn drop(&mut self) {
        self.unauthenticated.table().waiting.remove(&self.number);
    }
}

impl Table {
    fn enter(&mut self, from: IpAddr, taken: CancellationToken) -> u64 {
        if let Some(number) = self.must_go(from)
            && let Some((_, token)) = self.waiting.remove(&number)
        {
            token.cancel();
        }
        self.numbers_given += 1;
        self.waiting.insert(self.numbers_given, (from, taken));
        self.numbers_given
    }

    fn must_go(&self, from: IpAddr) -> Option<u64> {
        let of = |ip: IpAddr| {
            self.waiting
                .iter()
                .filter(move |(_, (waiting, _))| *waiting == ip)
        };
        if of(from).count() >= OF_ONE_MAX {
            return of(from).next().map(|(number, _)| *number);
        }
        if self.waiting.len() < ALL_MAX {
            return None;
        }
        let mut counts: BTreeMap<IpAddr, usize> = BTreeMap::new();
        self.waiting
            .values()
            .for_each(|(ip, _)| *counts.entry(*ip).or_default() += 1);
        let (most, _) = counts.into_iter().max_by_key(|(ip, count)| (*count, *ip))?;
        of(most).next().map(|(number, _)| *number)
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    fn ip(last: usize) -> IpAddr {
        let [high, low] = u16::try_from(last).unwrap().to_be_bytes();
        Ipv4Addr::new(10, 0, high, low).into()
    }

    fn staying(permits: &[UnauthenticatedPermit]) -> usize {
        permits
            .iter()
            .filter(|permit| !permit.taken.is_cancelled())
            .count()
    }

    #[test]
    fn the_oldest_of_the_same_host_makes_room() {
        let unauthenticated = UnauthenticatedConnections::default();
        let other = unauthenticated.enter(ip(9));
        let permits: Vec<UnauthenticatedPermit> = (0..OF_ONE_MAX + 3)
            .map(|_| unauthenticated.enter(ip(1)))
            .collect();
        assert_eq!(staying(&permits), OF_ONE_MAX);
        assert!(
            permits[..3]
                .iter()
                .all(|permit| permit.taken.is_cancelled())
        );
        assert!(!other.taken.is_cancelled());
    }

    #[test]
    fn at_the_limit_the_host_with_the_most_connections_loses_one() {
        let unauthenticated = UnauthenticatedConnections::default();
        let greedy: Vec<UnauthenticatedPermit> = (0..OF_ONE_MAX)
            .map(|_| unauthenticated.enter(ip(1)))
            .collect();
        let modest: Vec<UnauthenticatedPermit> = (2..2 + ALL_MAX - OF_ONE_MAX)
            .map(|last| unauthenticated.enter(ip(last)))
            .collect();
        assert_eq!(staying(&greedy) + staying(&modest), ALL_MAX);
        let newcomer = unauthenticated.enter(ip(60_000));
        assert!(greedy[0].taken.is_cancelled());
        assert_eq!(
            (staying(&greedy), staying(&modest)),
            (OF_ONE_MAX - 1, modest.len())
        );
        assert!(!newcomer.taken.is_cancelled());
    }

    #[test]
    fn a_place_is_given_back() {
        let unauthenticated = UnauthenticatedConnections::default();
        drop(
            (0..3 * OF_ONE_MAX)
                .map(|_| unauthenticated.enter(ip(1)))
                .collect::<Vec<_>>(),
        );
        assert!(unauthenticated.table().waiting.is_empty());
        for _ in 0..3 * OF_ONE_MAX {
            let permit = unauthenticated.enter(ip(1));
            assert!(!permit.taken.is_cancelled());
        }
    }
}
