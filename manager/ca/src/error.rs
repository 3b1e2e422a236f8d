//! Reasons for which a certificate or a key cannot be made or read.

#[derive(Debug, thiserror::Error)]
pub enum CaError {
    #[error("the certificate could not be made")]
    Issue(#[source] rcgen::Error),
    #[error("the cluster's CA certificate or key cannot be read; restore them from a backup")]
    Read(#[source] rcgen::Error),
    #[error("the CA's key does not match its certificate; restore both from a backup")]
    AnotherKey,
    #[error("the CA certificate does not name a cluster; restore it from a backup")]
    NoCluster,
    #[error("the node's public key cannot be read; run the same version of muster on both nodes")]
    PublicKey(#[source] rcgen::Error),
    #[error("the node's key cannot be read; restore it from a copy")]
    NodeKey(#[source] rcgen::Error),
    #[error("a certificate cannot be read; restore it from a copy")]
    NoCertificate,
    #[error("the node's key cannot be read; restore it from a copy")]
    NoKey,
    #[error("the certificate names no node of a cluster; restore it from a copy")]
    NoNode,
    #[error(
        "the certificate is that of another node or cluster; give each node its own data directory"
    )]
    AnotherNode,
    #[error(
        "none of the root certificates stored with the certificate has signed it; restore both from the same copy"
    )]
    NoRoot,
    #[error(
        "the file has {found} root certificates instead of 1 to 4; restore the file from a copy"
    )]
    RootCount { found: usize },
    #[error("the key does not match the certificate; restore both from the same copy")]
    Mismatch(#[source] rustls::Error),
    #[error("TLS cannot be set up")]
    Tls(#[source] rustls::Error),
}
