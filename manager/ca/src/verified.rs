//! Cache of the certificate chains that were verified in the current second.
//!
//! Each client of a published port on another node is a connection, and the signatures of a chain cost more
//! than its resumed handshake. A result depends only on the chain, the roots and the time in seconds. Each
//! set of roots has its own cache.

use std::sync::Mutex;

use muster_types::lock::MutexExt;
use rustls::pki_types::{CertificateDer, UnixTime};

use super::peer::PeerIdentity;

/// Maximum number of cached chains. Further ones are verified for each connection.
const CHAINS_MAX: usize = 64;

#[derive(Debug, Default)]
pub(super) struct VerificationCache(Mutex<Vec<CacheEntry>>);

#[derive(Debug)]
struct CacheEntry {
    at: UnixTime,
    chain: Vec<CertificateDer<'static>>,
    identity: PeerIdentity,
}

impl VerificationCache {
    pub(super) fn get(&self, chain: &[CertificateDer<'_>], at: UnixTime) -> Option<PeerIdentity> {
        let entries = self.0.locked();
        let found = (entries.iter()).find(|entry| entry.at == at && entry.chain == chain);
        found.map(|entry| entry.identity)
    }

    pub(super) fn insert(
        &self,
        chain: &[CertificateDer<'_>],
        at: UnixTime,
        identity: PeerIdentity,
    ) {
        let mut entries = self.0.locked();
        entries.retain(|entry| entry.at == at);
        if entries.len() < CHAINS_MAX {
            let chain = chain.iter().map(|one| one.clone().into_owned()).collect();
            entries.push(CacheEntry {
                at,
                chain,
                identity,
            });
        }
    }
}
