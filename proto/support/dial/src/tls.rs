//! The client's side of TLS: the host's roots, and the check of a server's certificate.

use std::{fmt, sync::Arc};

use rustls::{
    CertificateError, ClientConfig, ConfigBuilder, DigitallySignedStruct, Error, RootCertStore,
    SignatureScheme, WantsVerifier,
    client::{
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_cert_signed_by_trust_anchor, verify_server_name,
    },
    crypto::{self, CryptoProvider, WebPkiSupportedAlgorithms},
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::ParsedCertificate,
};

#[must_use]
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(crypto::ring::default_provider())
}

/// Reads the CA certificates of the host, or those that `SSL_CERT_FILE` and `SSL_CERT_DIR` name. Blocks.
#[must_use]
pub fn host_roots() -> RootCertStore {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    roots
}

/// Begins a client of TLS 1.2 and 1.3.
#[must_use]
pub fn client() -> ConfigBuilder<ClientConfig, WantsVerifier> {
    ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .expect("ring has cipher suites for both versions")
}

/// Returns a client without a certificate of its own.
#[must_use]
pub fn trusting(roots: RootCertStore) -> ClientConfig {
    client().with_root_certificates(roots).with_no_client_auth()
}

/// What a server presents in a handshake.
#[derive(Clone, Copy, Debug)]
pub struct ServerChain<'a> {
    pub leaf: &'a CertificateDer<'a>,
    pub intermediates: &'a [CertificateDer<'a>],
    /// The name that the client has asked for.
    pub name: &'a ServerName<'a>,
    pub now: UnixTime,
}

impl ServerChain<'_> {
    /// Checks the dates, the signatures up to one of the roots, and then the name.
    pub fn verify(&self, roots: &RootCertStore) -> Result<(), Error> {
        if roots.is_empty() {
            return Err(CertificateError::UnknownIssuer.into());
        }
        let leaf = ParsedCertificate::try_from(self.leaf)?;
        let algorithms = provider().signature_verification_algorithms.all;
        verify_server_cert_signed_by_trust_anchor(
            &leaf,
            roots,
            self.intermediates,
            self.now,
            algorithms,
        )?;
        self.verify_name()
    }

    pub fn verify_name(&self) -> Result<(), Error> {
        verify_server_name(&ParsedCertificate::try_from(self.leaf)?, self.name)
    }
}

/// Accepts a server that passes `check`, and proves that it has the key of its certificate.
pub fn verifier(
    check: impl Fn(ServerChain<'_>) -> Result<(), Error> + Send + Sync + 'static,
) -> Arc<dyn ServerCertVerifier> {
    Verifier::with(Some(Box::new(check)))
}

/// Accepts every server, also one whose certificate cannot be parsed.
#[must_use]
pub fn no_verifier() -> Arc<dyn ServerCertVerifier> {
    Verifier::with(None)
}

type Check = Box<dyn Fn(ServerChain<'_>) -> Result<(), Error> + Send + Sync>;

struct Verifier {
    check: Option<Check>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Verifier {
    fn with(check: Option<Check>) -> Arc<Self> {
        let algorithms = provider().signature_verification_algorithms;
        Arc::new(Self { check, algorithms })
    }
}

impl fmt::Debug for Verifier {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Verifier").finish_non_exhaustive()
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if let Some(check) = &self.check {
            check(ServerChain {
                leaf,
                intermediates,
                name,
                now,
            })?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        match self.check {
            Some(_) => crypto::verify_tls12_signature(message, leaf, signature, &self.algorithms),
            None => Ok(HandshakeSignatureValid::assertion()),
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        match self.check {
            Some(_) => crypto::verify_tls13_signature(message, leaf, signature, &self.algorithms),
            None => Ok(HandshakeSignatureValid::assertion()),
        }
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
