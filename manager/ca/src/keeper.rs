//! This node's current identity, and the TLS configuration that belongs to it. The node's port and
//! every connection to another node use it.
//!
//! Certificates and roots can be replaced at any time without a restart. Each new connection, in
//! either direction, requests the configuration and gets the newest one. Sessions are resumed only
//! under the identity with which they began, because the session tickets live in that
//! configuration. TLS 1.3 only.
//!
//! A handshake on the server's side proves that the caller holds the key of the certificate that it
//! presents. [`IdentityKeeper::presented`] judges the certificate afterwards so that a rejected caller can
//! be sent the reason. Deliberately does not know what a caller may do, or where credentials are
//! stored.

use std::{
    fmt,
    sync::{Arc, Mutex},
    time::Duration,
};

use muster_proto::digest::digest_of;
use muster_types::{
    id::{ClusterId, NodeId},
    lock::MutexExt,
    time::Timestamp,
    trust::Digest,
};
use rustls::{
    ClientConfig, RootCertStore, ServerConfig,
    client::WebPkiServerVerifier,
    crypto::CryptoProvider,
    pki_types::{CertificateDer, PrivateKeyDer, UnixTime, pem::PemObject},
    server::{WebPkiClientVerifier, danger::ClientCertVerifier},
    sign::CertifiedKey,
};
use tokio::sync::watch;

use super::{
    credentials::Credentials,
    error::CaError,
    handshake::{Alpn, AnyCaller, NoCaller, SingleCertResolver, TLS_VERSIONS, provider},
    peer::{self, PeerIdentity},
    verified::VerificationCache,
};

/// Maximum number of sessions of other nodes that are kept for resumption. Each takes about a
/// kilobyte.
const SESSIONS_MAX: usize = 1_024;
/// Maximum number of roots that a node trusts at once: the current one, the next one, and room for
/// a change that is begun again.
const ROOTS_MAX: usize = 4;
/// Minimum grace period, in which an expired certificate still lets its node renew. The grace
/// period is otherwise as long as the certificate was valid.
const GRACE_MIN: Duration = Duration::from_secs(24 * 60 * 60);

/// The certificate that the other end of a connection presented, and its value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PresentedCertificate {
    Nothing,
    Invalid(InvalidCertificate),
    /// A certificate of this cluster's CA. It may have expired, which the time of its use decides.
    Certificate(PeerIdentity),
    /// A certificate of this cluster's CA whose time has not begun. Either this host's clock is behind, or the issuer's
    /// was ahead.
    NotYetValid(PeerIdentity),
    /// A certificate of this cluster's CA whose grace period is over.
    LongExpired(PeerIdentity),
}

/// Reasons for which a certificate is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InvalidCertificate {
    /// From another cluster, or from a root that this cluster has given up.
    OtherAuthority,
    NotYetValid,
    LongExpired,
    /// It has expired by this host's clock, but so has this host's own certificate.
    WrongClock,
    /// Its key is not that of a member, and the key of its CA may be stolen.
    UnknownKey,
}

/// Cheap to clone. All clones share one identity.
#[derive(Clone)]
pub struct IdentityKeeper(Arc<watch::Sender<Arc<TlsConfigs>>>);

/// Never modified, only replaced as a whole.
struct TlsConfigs {
    credentials: Credentials,
    identity: PeerIdentity,
    callers: Arc<dyn ClientCertVerifier>,
    servers: Arc<WebPkiServerVerifier>,
    certified: Arc<CertifiedKey>,
    /// One configuration for each protocol so that its connections share their resumption data.
    configs: Mutex<Vec<(Alpn, Arc<ClientConfig>)>>,
    roots: Vec<CertificateDer<'static>>,
    server_config: Arc<ServerConfig>,
    verified: VerificationCache,
}

impl fmt::Debug for IdentityKeeper {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Keeper")
            .field("identity", &self.current().identity)
            .finish_non_exhaustive()
    }
}

impl IdentityKeeper {
    pub fn new(credentials: Credentials) -> Result<Self, CaError> {
        Ok(Self(Arc::new(watch::Sender::new(Arc::new(
            TlsConfigs::new(credentials)?,
        )))))
    }

    /// Makes every new connection use these credentials. Rejects them, and changes nothing, unless
    /// they belong to the same node and match each other.
    pub fn replace(&self, credentials: Credentials) -> Result<(), CaError> {
        let next = Arc::new(TlsConfigs::new(credentials)?);
        let before = self.identity();
        if (next.identity.cluster_id, next.identity.node_id) != (before.cluster_id, before.node_id)
        {
            return Err(CaError::AnotherNode);
        }
        self.0.send_replace(next);
        Ok(())
    }

    #[must_use]
    pub fn identity(&self) -> PeerIdentity {
        self.current().identity
    }

    #[must_use]
    pub fn credentials(&self) -> Credentials {
        self.current().credentials.clone()
    }

    /// Returns all trusted roots, in PEM. The results of [`IdentityKeeper::presented`] hold as long as the
    /// roots stay the same.
    #[must_use]
    pub fn roots(&self) -> String {
        self.current().credentials.ca_pem.clone()
    }

    /// Resolves once the trusted roots differ from `roots`.
    pub async fn other_roots(&self, roots: &str) {
        let mut now = self.0.subscribe();
        if now
            .wait_for(|current| current.credentials.ca_pem != roots)
            .await
            .is_err()
        {
            // The sender is this keeper's own.
            std::future::pending().await
        }
    }

    /// Returns the configuration for the next incoming connection. It requests a client certificate
    /// but does not require one.
    #[must_use]
    pub fn server_config(&self) -> Arc<ServerConfig> {
        Arc::clone(&self.current().server_config)
    }

    /// Returns the configuration for the next outgoing connection, to a server name of this
    /// cluster.
    pub(super) fn client_config(&self, alpn: Alpn) -> Result<Arc<ClientConfig>, CaError> {
        self.current().client_config(alpn)
    }

    /// Judges the certificates of a connection under the current roots. Must be called once a
    /// connection is secured, even if it was resumed, because a session outlives the roots under
    /// which it began.
    #[must_use]
    pub fn presented(
        &self,
        certificates: Option<&[CertificateDer<'_>]>,
        now: Timestamp,
    ) -> PresentedCertificate {
        // The rest may contain the key of a root that is still unknown to this node, cross-signed
        // by the former root.
        let chain = certificates.unwrap_or_default();
        let chain = &chain[..chain.len().min(1 + ROOTS_MAX)];
        let Some((leaf, rest)) = chain.split_first() else {
            return PresentedCertificate::Nothing;
        };
        let current = self.current();
        let unix = UnixTime::since_unix_epoch(Duration::from_millis(now.millis()));
        if let Some(identity) = current.verified.get(chain, unix) {
            return PresentedCertificate::Certificate(identity);
        }
        let mut classify: fn(PeerIdentity) -> PresentedCertificate =
            PresentedCertificate::Certificate;
        // Outside of the certificate's time, all other conditions must still hold.
        let verdict = match current.callers.verify_client_cert(leaf, rest, unix) {
            Err(rustls::Error::InvalidCertificate(rustls::CertificateError::ExpiredContext {
                not_after,
                ..
            })) => {
                let grace = peer::life(leaf).unwrap_or_default().max(GRACE_MIN);
                if unix.as_secs().saturating_sub(not_after.as_secs()) > grace.as_secs() {
                    if current.identity.expires_at < now {
                        return PresentedCertificate::Invalid(InvalidCertificate::WrongClock);
                    }
                    classify = PresentedCertificate::LongExpired;
                }
                current.callers.verify_client_cert(leaf, rest, not_after)
            }
            Err(rustls::Error::InvalidCertificate(
                rustls::CertificateError::NotValidYetContext { not_before, .. },
            )) => {
                classify = PresentedCertificate::NotYetValid;
                current.callers.verify_client_cert(leaf, rest, not_before)
            }
            verdict => verdict,
        };
        match verdict {
            Ok(_) => match peer::identity(leaf) {
                Some(identity) if identity.cluster_id == current.identity.cluster_id => {
                    let identity = PeerIdentity {
                        root: current.root_of(leaf, identity.expires_at),
                        ..identity
                    };
                    let presented = classify(identity);
                    if presented == PresentedCertificate::Certificate(identity) {
                        current.verified.insert(chain, unix, identity);
                    }
                    presented
                }
                Some(_) | None => PresentedCertificate::Invalid(InvalidCertificate::OtherAuthority),
            },
            Err(rustls::Error::InvalidCertificate(
                rustls::CertificateError::NotValidYet
                | rustls::CertificateError::NotValidYetContext { .. },
            )) => PresentedCertificate::Invalid(InvalidCertificate::NotYetValid),
            Err(_) => PresentedCertificate::Invalid(InvalidCertificate::OtherAuthority),
        }
    }

    pub(super) fn cluster(&self) -> ClusterId {
        self.identity().cluster_id
    }

    #[must_use]
    pub fn node(&self) -> NodeId {
        self.identity().node_id
    }

    fn current(&self) -> Arc<TlsConfigs> {
        Arc::clone(&self.0.borrow())
    }
}

impl TlsConfigs {
    fn new(credentials: Credentials) -> Result<Self, CaError> {
        let provider = provider();
        let (roots, root_ders) = read_roots(&credentials.ca_pem)?;
        let identity = credentials.identity()?;
        if identity.cluster_id != credentials.cluster {
            return Err(CaError::AnotherNode);
        }
        let mut chain: Vec<CertificateDer<'static>> =
            CertificateDer::pem_slice_iter(credentials.cert_pem.as_bytes())
                .collect::<Result<_, _>>()
                .map_err(|_| CaError::NoCertificate)?;
        let leaf = chain.first().ok_or(CaError::NoCertificate)?;
        let (callers, servers) = verifiers(&roots, &provider)?;
        // An expired certificate can still renew. A certificate that none of the roots has signed
        // is useless.
        let root =
            issuer_of(leaf, &root_ders, identity.expires_at, &provider)?.ok_or(CaError::NoRoot)?;
        let key = PrivateKeyDer::from_pem_slice(credentials.key_pem.as_bytes())
            .map_err(|_| CaError::NoKey)?;
        // The root is sent as well so that a joining host can recognize it by its digest.
        chain.push(root);
        let certified = CertifiedKey::from_der(chain, key, &provider).map_err(CaError::Mismatch)?;
        let certified = Arc::new(certified);
        let server_config = Arc::new(server_config(&certified, provider)?);
        let configs = Mutex::default();
        Ok(Self {
            credentials,
            identity,
            callers,
            servers,
            certified,
            configs,
            roots: root_ders,
            server_config,
            verified: VerificationCache::default(),
        })
    }

    fn root_of(&self, leaf: &CertificateDer<'_>, at: Timestamp) -> Option<Digest> {
        issuer_of(leaf, &self.roots, at, &provider())
            .ok()
            .flatten()
            .map(|root| digest_of(&root))
    }

    fn client_config(&self, alpn: Alpn) -> Result<Arc<ClientConfig>, CaError> {
        let mut configs = self.configs.locked();
        if let Some((_, config)) = configs.iter().find(|(made, _)| *made == alpn) {
            return Ok(Arc::clone(config));
        }
        let provider = match alpn {
            Alpn::Grpc | Alpn::Relay | Alpn::Access => provider(),
            // The client's first choice counts. CPUs are fastest with it, and all traffic
            // between containers is encrypted this way.
            Alpn::Network | Alpn::Volume => {
                let mut provider = CryptoProvider::clone(&provider());
                let is_fast = |suite: &rustls::SupportedCipherSuite| {
                    suite.suite() == rustls::CipherSuite::TLS13_AES_128_GCM_SHA256
                };
                provider.cipher_suites.sort_by_key(|suite| !is_fast(suite));
                Arc::new(provider)
            }
        };
        let builder = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(TLS_VERSIONS)
            .map_err(CaError::Tls)?
            .with_webpki_verifier(Arc::clone(&self.servers));
        let mut config = builder
            .with_client_cert_resolver(Arc::new(SingleCertResolver(Arc::clone(&self.certified))));
        config.alpn_protocols = vec![alpn.name().to_vec()];
        if alpn == Alpn::Network {
            // Tunnels are opened rarely, so each one verifies the peer's certificate.
            config.resumption = rustls::client::Resumption::disabled();
        }
        let config = Arc::new(config);
        configs.push((alpn, Arc::clone(&config)));
        Ok(config)
    }
}

fn server_config(
    certified: &Arc<CertifiedKey>,
    provider: Arc<CryptoProvider>,
) -> Result<ServerConfig, CaError> {
    let mut config = ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(TLS_VERSIONS)
        .map_err(CaError::Tls)?
        .with_client_cert_verifier(Arc::new(AnyCaller))
        .with_cert_resolver(Arc::new(SingleCertResolver(Arc::clone(certified))));
    config.alpn_protocols = Alpn::ALL.iter().map(|alpn| alpn.name().to_vec()).collect();
    config.session_storage = rustls::server::ServerSessionMemoryCache::new(SESSIONS_MAX);
    Ok(config)
}

fn read_roots(ca_pem: &str) -> Result<(RootCertStore, Vec<CertificateDer<'static>>), CaError> {
    let ders: Vec<_> = CertificateDer::pem_slice_iter(ca_pem.as_bytes())
        .collect::<Result<_, _>>()
        .map_err(|_| CaError::NoCertificate)?;
    if ders.is_empty() || ders.len() > ROOTS_MAX {
        return Err(CaError::RootCount { found: ders.len() });
    }
    let mut roots = RootCertStore::empty();
    ders.iter()
        .try_for_each(|der| roots.add(der.clone()))
        .map_err(CaError::Tls)?;
    Ok((roots, ders))
}

fn verifiers(
    roots: &RootCertStore,
    provider: &Arc<CryptoProvider>,
) -> Result<(Arc<dyn ClientCertVerifier>, Arc<WebPkiServerVerifier>), CaError> {
    let roots = Arc::new(roots.clone());
    let unusable = |_| CaError::NoCertificate;
    let callers =
        WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(provider));
    let servers = WebPkiServerVerifier::builder_with_provider(roots, Arc::clone(provider));
    Ok((
        callers.build().map_err(unusable)?,
        servers.build().map_err(unusable)?,
    ))
}

/// Returns the root that signed the certificate directly, without a cross-signed one in between.
fn issuer_of(
    leaf: &CertificateDer<'_>,
    roots: &[CertificateDer<'static>],
    at: Timestamp,
    provider: &Arc<CryptoProvider>,
) -> Result<Option<CertificateDer<'static>>, CaError> {
    let at = UnixTime::since_unix_epoch(Duration::from_millis(at.millis()));
    for root in roots {
        let mut alone = RootCertStore::empty();
        alone.add(root.clone()).map_err(CaError::Tls)?;
        let (callers, _) = verifiers(&alone, provider)?;
        if callers.verify_client_cert(leaf, &[], at).is_ok() {
            return Ok(Some(root.clone()));
        }
    }
    Ok(None)
}

/// Returns a configuration that presents no certificate, and accepts only the servers that
/// `verifier` accepts.
pub(super) fn nobody(
    verifier: Arc<dyn rustls::client::danger::ServerCertVerifier>,
    alpn: Alpn,
) -> Result<ClientConfig, CaError> {
    let mut config = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(TLS_VERSIONS)
        .map_err(CaError::Tls)?
        .dangerous()
        .with_custom_certificate_verifier(verifier)
        .with_client_cert_resolver(Arc::new(NoCaller));
    config.alpn_protocols = vec![alpn.name().to_vec()];
    Ok(config)
}
