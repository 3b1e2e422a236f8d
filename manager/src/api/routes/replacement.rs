//! Finds out what hosts lose when a user adds or removes a certificate.

use std::time::Duration;

use muster_ca::routes::certificates_in;
use muster_core::{
    routing::certificates,
    state::{CertificateIssuer, Routing, StoredCertificate},
};
use muster_dial::tls::ServerChain;
use muster_types::{route::table::RouteTable, time::Timestamp};
use rustls::{CertificateError, Error, RootCertStore, pki_types::UnixTime};

/// MD5 and SHA-1 with RSA, and SHA-1 with ECDSA.
const WEAK_SIGNATURES: [&str; 3] = [
    "1.2.840.113549.1.1.4",
    "1.2.840.113549.1.1.5",
    "1.2.840.10045.4.1",
];

/// Why clients would reject a certificate, from the mildest reason on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub(super) enum ChainFlaw {
    #[error("the leader's host does not trust the certificate's authority")]
    UnknownRoot,
    #[error(
        "the certificate of its issuer is neither in the files nor trusted by the leader's host"
    )]
    MissingIssuer,
    #[error(
        "a certificate of the chain has expired, is signed with SHA-1 or MD5, or is not for TLS servers"
    )]
    Unusable,
}

pub(super) fn flaw(
    certificate: &StoredCertificate,
    roots: &RootCertStore,
    now: Timestamp,
) -> Option<ChainFlaw> {
    match certificate.issuer {
        _ if certificate.not_after <= now => return Some(ChainFlaw::Unusable),
        CertificateIssuer::Acme { .. } => return None,
        // Nodes send it without its root.
        CertificateIssuer::Local => return Some(ChainFlaw::MissingIssuer),
        CertificateIssuer::Own => {}
    }
    let chain = certificates_in(&certificate.chain).ok()?;
    let parsed: Vec<_> = chain
        .iter()
        .filter_map(|der| Some(x509_parser::parse_x509_certificate(der).ok()?.1))
        .collect();
    let leaf = parsed.first()?;
    let verified = ServerChain {
        leaf: &chain[0],
        intermediates: &chain[1..],
        name: &certificate
            .names
            .first()?
            .replace('*', "a")
            .try_into()
            .ok()?,
        now: UnixTime::since_unix_epoch(Duration::from_millis(now.millis())),
    }
    .verify(roots);
    let is_for_servers = leaf
        .extended_key_usage()
        .is_ok_and(|usage| usage.is_none_or(|usage| usage.value.server_auth));
    // Clients ignore the signature of a root.
    let mut issued = parsed
        .iter()
        .filter(|one| one.subject().as_raw() != one.issuer().as_raw());
    let is_weak = issued
        .any(|one| WEAK_SIGNATURES.contains(&&*one.signature_algorithm.algorithm.to_id_string()));
    Some(match verified.err()? {
        Error::InvalidCertificate(
            CertificateError::Expired | CertificateError::ExpiredContext { .. },
        ) => ChainFlaw::Unusable,
        _ if !is_for_servers || is_weak => ChainFlaw::Unusable,
        _ if parsed
            .iter()
            .any(|one| one.subject().as_raw() == leaf.issuer().as_raw()) =>
        {
            ChainFlaw::UnknownRoot
        }
        _ => ChainFlaw::MissingIssuer,
    })
}

/// Returns the hosts whose certificate fewer clients accept after the change.
pub(super) fn harmed_hosts(
    [before, after]: [&Routing; 2],
    table: &RouteTable,
    roots: &RootCertStore,
    now: Timestamp,
) -> Vec<String> {
    let mut known = std::collections::BTreeMap::new();
    let [old, new] = [before, after].map(|routing| {
        let needs = certificates::needs(routing, table).into_iter();
        needs
            .map(|(host, need)| {
                let served = need.served_at(now);
                let flaw = served.map_or(Some(ChainFlaw::Unusable), |one| {
                    *known
                        .entry(&one.chain)
                        .or_insert_with(|| flaw(one, roots, now))
                });
                (host, flaw)
            })
            .collect::<Vec<_>>()
    });
    let harmed = old.into_iter().zip(new).filter(|(old, new)| old.1 < new.1);
    harmed.map(|((host, _), _)| host.to_owned()).collect()
}
