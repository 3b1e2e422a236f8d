//! Connects to an access port, whose certificate the token pins, or to the access host, which has a route's.

use std::{io, sync::Arc};

use muster_proto::{
    access_token::{ALPN_NEEDS_LEADER, alpn_of},
    digest::digest_of,
};
use muster_types::trust::Digest;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
    client::{
        WebPkiServerVerifier,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    },
    crypto::{self, CryptoProvider},
    pki_types::{CertificateDer, ServerName, UnixTime},
};
use tokio::{net::TcpStream, time::timeout};

use super::{
    host::RemoteHost,
    remote::{CONNECT_TIMEOUT, Duplex},
};

const HTTPS_PORT: u16 = 443;

#[derive(Debug)]
struct PinVerifier {
    pinned: Digest,
    trusts_system_roots: bool,
    provider: Arc<CryptoProvider>,
}

pub(super) fn may_be_routed(remote: &RemoteHost) -> bool {
    !remote.is_ssh && remote.port.is_none_or(|port| port == HTTPS_PORT)
}

pub(super) async fn dial(
    remote: &RemoteHost,
    pinned: Digest,
    needs_leader: bool,
) -> Result<Box<dyn Duplex>, String> {
    let secured = async {
        let provider = Arc::new(crypto::ring::default_provider());
        let verifier = Arc::new(PinVerifier {
            pinned,
            trusts_system_roots: may_be_routed(remote),
            provider: Arc::clone(&provider),
        });
        let builder = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&rustls::version::TLS13])
            .map_err(io::Error::other)?;
        let mut config = builder
            .dangerous()
            .with_custom_certificate_verifier(verifier)
            .with_no_client_auth();
        config.alpn_protocols = vec![b"h2".to_vec(), alpn_of(pinned)];
        config
            .alpn_protocols
            .extend(needs_leader.then(|| ALPN_NEEDS_LEADER.to_vec()));
        let name = ServerName::try_from(remote.name.clone()).map_err(io::Error::other)?;
        let stream =
            TcpStream::connect((remote.name.as_str(), remote.port.unwrap_or(HTTPS_PORT))).await?;
        stream.set_nodelay(true)?;
        tokio_rustls::TlsConnector::from(Arc::new(config))
            .connect(name, stream)
            .await
    };
    let error = match timeout(CONNECT_TIMEOUT, secured).await {
        Ok(Ok(stream)) => return Ok(Box::new(stream)),
        Ok(Err(error)) => error,
        Err(_) => io::ErrorKind::TimedOut.into(),
    };
    Err(
        match error.get_ref().and_then(|cause| cause.downcast_ref()) {
            Some(Error::InvalidCertificate(_)) if may_be_routed(remote) => {
                "its certificate is not trusted; check the name, or set SSL_CERT_FILE to a file \
                 from `muster cert root`"
                    .to_owned()
            }
            Some(Error::AlertReceived(_)) if needs_leader => {
                "it has no leader, or is not of the token's cluster; run `muster status` there"
                    .to_owned()
            }
            Some(_) => "this is not the access port of the token's cluster, so the token was not \
                        sent; check the address and the token"
                .to_owned(),
            None => format!(
                "cannot connect: {error}; check that the manager runs, and that \
                 `muster cluster update --access-port` has opened this port"
            ),
        },
    )
}

impl ServerCertVerifier for PinVerifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if digest_of(leaf) == self.pinned {
            return Ok(ServerCertVerified::assertion());
        }
        let mut roots = RootCertStore::empty();
        if self.trusts_system_roots {
            roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        }
        let verifier = WebPkiServerVerifier::builder_with_provider(
            Arc::new(roots),
            Arc::clone(&self.provider),
        )
        .build();
        verifier
            .map_err(|_no_roots| CertificateError::UnknownIssuer)?
            .verify_server_cert(leaf, chain, name, ocsp, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls12_signature(
            message,
            leaf,
            signature,
            &self.provider.signature_verification_algorithms,
        )
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls13_signature(
            message,
            leaf,
            signature,
            &self.provider.signature_verification_algorithms,
        )
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider
            .signature_verification_algorithms
            .supported_schemes()
    }
}
