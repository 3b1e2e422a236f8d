//! The server's side of TLS 1.2 and 1.3, with the certificates of the latest table.

use std::{
    net::IpAddr,
    sync::{Arc, Mutex},
};

use muster_types::{lock::MutexExt, route::table::ServedCertificate};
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
    /// The address that the client of a handshake has connected to. TLS has no server name for it.
    pub(super) static LOCAL_ADDRESS: IpAddr;
}

#[derive(Debug)]
struct CertificateResolver(Arc<Mutex<Arc<RouteIndex>>>);

impl ResolvesServerCert for CertificateResolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let index = self.0.locked().clone();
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
                .key_for(&LOCAL_ADDRESS.try_with(IpAddr::to_string).ok()?)
                .or_else(|| index.key_for(any_address()?));
        };
        if hello
            .alpn()
            .is_some_and(|protocols| protocols.eq([ACME_ALPN]))
        {
            return certified_key(index.table.challenges.get(name)?.certificate.as_ref()?);
        }
        index.key_for(name)
    }
}

pub(super) fn config(
    index: Arc<Mutex<Arc<RouteIndex>>>,
) -> Result<Arc<ServerConfig>, rustls::Error> {
    let mut config = ServerConfig::builder_with_provider(Arc::new(ring::default_provider()))
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(CertificateResolver(index)));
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
