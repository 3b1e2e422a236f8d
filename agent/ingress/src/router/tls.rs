//! The server's side of TLS 1.2 and 1.3, with the certificates of the latest table.

use std::{
    net::IpAddr,
    sync::{Arc, Mutex},
};

use muster_types::{
    lock::MutexExt,
    route::{
        AddressRange,
        table::{SecretString, ServedCertificate},
    },
};
use rustls::{
    ServerConfig,
    crypto::ring,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
    server::{ClientHello, ResolvesServerCert},
    sign::CertifiedKey,
};

use super::index::RouteIndex;

pub(super) const ACME_ALPN: &[u8] = b"acme-tls/1";

tokio::task_local! {
    /// The client of a handshake, and the address that it has connected to. TLS has no server name for that.
    pub(super) static ADDRESSES: (IpAddr, IpAddr);
}

#[derive(Debug)]
struct CertificateResolver {
    index: Arc<Mutex<Arc<RouteIndex>>>,
    /// For load balancers and their health checks, which send no name of a route and verify nothing.
    nameless: Option<Arc<CertifiedKey>>,
}

fn nameless() -> Option<Arc<CertifiedKey>> {
    let made = rcgen::generate_simple_self_signed(["muster.invalid".to_owned()]).ok()?;
    certified_key(&ServedCertificate {
        chain: made.cert.pem(),
        key: SecretString(made.signing_key.serialize_pem()),
        successor: None,
    })
}

impl ResolvesServerCert for CertificateResolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let index = self.index.locked().clone();
        let (peer, local) = ADDRESSES.try_with(|both| *both).ok()?;
        let Some(name) = hello.server_name() else {
            // Behind NAT, the client knows another address.
            let any_address = || {
                index
                    .table
                    .certificates
                    .keys()
                    .find(|name| name.parse::<IpAddr>().is_ok())
            };
            return index
                .key_for(&local.to_string())
                .or_else(|| index.key_for(any_address()?))
                .or_else(|| self.nameless.clone());
        };
        if hello
            .alpn()
            .is_some_and(|protocols| protocols.eq([ACME_ALPN]))
        {
            return certified_key(index.table.challenges.get(name)?.certificate.as_ref()?);
        }
        let is_trusted = || AddressRange::any_contains(&index.table.settings.trusted_proxies, peer);
        index
            .key_for(name)
            .or_else(|| self.nameless.clone().filter(|_| is_trusted()))
    }
}

pub(super) fn config(
    index: Arc<Mutex<Arc<RouteIndex>>>,
) -> Result<Arc<ServerConfig>, rustls::Error> {
    let mut config = ServerConfig::builder_with_provider(Arc::new(ring::default_provider()))
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(CertificateResolver {
            index,
            nameless: nameless(),
        }));
    config.alpn_protocols = [&b"h2"[..], b"http/1.1", b"http/1.0", ACME_ALPN]
        .map(Vec::from)
        .into();
    config.ticketer = ring::Ticketer::new()?;
    Ok(Arc::new(config))
}

/// The leader has checked that the key fits.
pub(super) fn certified_key(served: &ServedCertificate) -> Option<Arc<CertifiedKey>> {
    let chain = CertificateDer::pem_slice_iter(served.chain.as_bytes())
        .collect::<Result<_, _>>()
        .ok()?;
    let key = ring::sign::any_supported_type(
        &PrivateKeyDer::from_pem_slice(served.key.0.as_bytes()).ok()?,
    )
    .ok()?;
    Some(Arc::new(CertifiedKey::new(chain, key)))
}
