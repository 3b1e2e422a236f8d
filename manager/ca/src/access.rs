//! The self-signed certificate of the access port. Tokens pin it by its digest, so it has no host
//! name and does not expire.

use muster_core::state::AccessCertificate;
use rustls::{
    pki_types::{PrivateKeyDer, pem::PemObject},
    sign::CertifiedKey,
};

use super::{
    ClusterKey, digest_of,
    handshake::provider,
    routes::{self, CertificateError},
};

pub fn create(cluster_key: &ClusterKey) -> Result<AccessCertificate, CertificateError> {
    let key = rcgen::KeyPair::generate()?;
    let mut params = routes::params_for("access.muster")?;
    params
        .distinguished_name
        .push(rcgen::DnType::CommonName, "Muster access port");
    let certificate = params.self_signed(&key)?;
    Ok(AccessCertificate {
        pem: certificate.pem(),
        digest: digest_of(certificate.der()),
        key: routes::seal(cluster_key, &key.serialize_pem())?,
    })
}

pub fn open(
    cluster_key: &ClusterKey,
    stored: &AccessCertificate,
) -> Result<CertifiedKey, CertificateError> {
    let key = PrivateKeyDer::from_pem_slice(routes::open(cluster_key, &stored.key)?.as_bytes())?;
    Ok(CertifiedKey::from_der(
        routes::certificates_in(&stored.pem)?,
        key,
        &provider(),
    )?)
}
