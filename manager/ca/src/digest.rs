//! SHA-256 digests that identify certificates and keys. Pure.

use muster_proto::digest::digest_of;
use muster_types::trust::Digest;
use rustls::pki_types::{CertificateDer, pem::PemObject};

use super::error::CaError;

/// Returns the digest of the certificate in this PEM, taken over its DER form. The first
/// certificate counts if there are several. Join tokens contain this digest.
pub fn digest(cert_pem: &str) -> Result<Digest, CaError> {
    let certificate =
        CertificateDer::from_pem_slice(cert_pem.as_bytes()).map_err(|_| CaError::NoCertificate)?;
    Ok(digest_of(&certificate))
}

/// Returns the digests of all certificates in this PEM, in their order and separated by commas. Two
/// nodes with equal results trust the same roots.
#[must_use]
pub fn digests(certificates_pem: &str) -> String {
    let certificates =
        CertificateDer::pem_slice_iter(certificates_pem.as_bytes()).filter_map(Result::ok);
    certificates
        .map(|certificate| digest_of(&certificate).to_string())
        .collect::<Vec<_>>()
        .join(",")
}
