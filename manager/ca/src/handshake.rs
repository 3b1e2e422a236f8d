//! Settings of rustls for a handshake: cryptography, protocol version, and the certificates that
//! each side presents.

use std::{fmt, sync::Arc};

pub(super) use muster_dial::tls::provider;
use rustls::{
    DigitallySignedStruct, DistinguishedName, Error, SignatureScheme, SupportedProtocolVersion,
    client::{ResolvesClientCert, danger::HandshakeSignatureValid},
    crypto::verify_tls13_signature,
    pki_types::{CertificateDer, UnixTime},
    server::{
        ClientHello, ResolvesServerCert,
        danger::{ClientCertVerified, ClientCertVerifier},
    },
    sign::CertifiedKey,
};

/// Both ends are muster, so no older version is needed.
pub(super) const TLS_VERSIONS: &[&SupportedProtocolVersion] = &[&rustls::version::TLS13];

/// Protocols inside a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Alpn {
    Grpc,
    /// The bytes of one connection, forwarded by a node's agent.
    Relay,
    /// Frames between the containers of two nodes.
    Network,
    /// The files of volumes that move.
    Volume,
    /// HTTP requests for the access host, from a node's router.
    Access,
}

/// First byte of a connection for [`Alpn::Network`], before its handshake. A handshake begins with
/// another one. The port passes such a connection to the network process unopened.
pub const NETWORK_PREFACE: u8 = b'N';

impl Alpn {
    pub(super) const ALL: [Self; 5] = [
        Self::Grpc,
        Self::Relay,
        Self::Network,
        Self::Volume,
        Self::Access,
    ];

    /// Returns the name of the protocol in the handshake.
    #[must_use]
    pub const fn name(self) -> &'static [u8] {
        match self {
            Self::Grpc => b"h2",
            Self::Relay => b"muster-relay",
            Self::Network => b"muster-network",
            Self::Volume => b"muster-volume",
            Self::Access => b"muster-access",
        }
    }

    #[must_use]
    pub fn of(name: Option<&[u8]>) -> Option<Self> {
        Self::ALL.into_iter().find(|alpn| Some(alpn.name()) == name)
    }
}

/// Presents the same certificate in every handshake.
#[derive(Debug)]
pub(super) struct SingleCertResolver(pub(super) Arc<CertifiedKey>);

impl ResolvesServerCert for SingleCertResolver {
    fn resolve(&self, _hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(&self.0))
    }
}

impl ResolvesClientCert for SingleCertResolver {
    fn resolve(
        &self,
        _root_hints: &[&[u8]],
        _schemes: &[SignatureScheme],
    ) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(&self.0))
    }

    fn has_certs(&self) -> bool {
        true
    }
}

/// Presents no certificate, because a joining host has none.
#[derive(Debug)]
pub(super) struct NoCaller;

impl ResolvesClientCert for NoCaller {
    fn resolve(
        &self,
        _root_hints: &[&[u8]],
        _schemes: &[SignatureScheme],
    ) -> Option<Arc<CertifiedKey>> {
        None
    }

    fn has_certs(&self) -> bool {
        false
    }
}

/// Checks that the peer holds the key of its certificate.
fn verify_signature(
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signature: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    let algorithms = provider().signature_verification_algorithms;
    verify_tls13_signature(message, certificate, signature, &algorithms)
}

/// Rejects a signature of TLS 1.2, which [`TLS_VERSIONS`] rules out.
fn reject_tls12() -> Result<HandshakeSignatureValid, Error> {
    Err(Error::General("TLS 1.2 is not spoken".to_owned()))
}

fn signature_schemes() -> Vec<SignatureScheme> {
    provider()
        .signature_verification_algorithms
        .supported_schemes()
}

/// Accepts callers without a certificate, and any certificate whose key the caller can prove to
/// hold. Users of this verifier must call [`super::IdentityKeeper::presented`] afterwards for the value of
/// the certificate. So a caller with a worthless certificate gets advice instead of a TLS alert,
/// and has the same rights as a caller without one.
pub(super) struct AnyCaller;

impl fmt::Debug for AnyCaller {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("AnyCaller")
    }
}

impl ClientCertVerifier for AnyCaller {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        _end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _cert: &CertificateDer<'_>,
        _dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        reject_tls12()
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        signature_schemes()
    }
}
