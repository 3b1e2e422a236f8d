//! Creates the cluster's CA and signs its nodes' certificates.

use std::time::Duration;

use muster_types::{
    id::{ClusterId, NodeId},
    time::Timestamp,
};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, PublicKeyData, SerialNumber,
    SubjectPublicKeyInfo,
};
use ring::rand::{SecureRandom, SystemRandom};
use x509_parser::pem::parse_x509_pem;

use super::{
    error::CaError,
    names::{manager_name, node_name},
    peer::{CertifiedRole, RAFT_ID, only},
};
use crate::validity::{CA_VALIDITY, CLOCK_SKEW};

/// RFC 5280 requires a positive number of at most 20 bytes. 128 random bits never repeat.
const SERIAL_BYTES: usize = 16;

/// The CA of one cluster. Anyone who holds it can create nodes.
pub struct Authority {
    cluster: ClusterId,
    cert_pem: String,
    key_pem: String,
    issuer: Issuer<'static, KeyPair>,
}

/// Omits the key.
impl std::fmt::Debug for Authority {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("Authority")
            .field("cluster", &self.cluster)
            .finish_non_exhaustive()
    }
}

impl Authority {
    /// Creates a CA, for a new cluster or as the next root of an existing one.
    pub fn create(cluster: ClusterId, now: Timestamp) -> Result<Self, CaError> {
        let params = root_params(cluster, now);
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(CaError::Issue)?;
        let cert_pem = params.self_signed(&key).map_err(CaError::Issue)?.pem();
        let key_pem = key.serialize_pem();
        Ok(Self {
            cluster,
            cert_pem,
            key_pem,
            issuer: Issuer::new(params, key),
        })
    }

    /// Restores the CA from the output of [`Authority::cert_pem`] and [`Authority::key_pem`].
    pub fn from_pem(cert_pem: &str, key_pem: &str) -> Result<Self, CaError> {
        let key = KeyPair::from_pem(key_pem).map_err(CaError::Read)?;
        let (cluster, certified) = read_ca(cert_pem)?;
        // No node would trust a signature by the key of another CA.
        if certified != key.subject_public_key_info() {
            return Err(CaError::AnotherKey);
        }
        let issuer = Issuer::from_ca_cert_pem(cert_pem, key).map_err(CaError::Read)?;
        Ok(Self {
            cluster,
            cert_pem: cert_pem.to_owned(),
            key_pem: key_pem.to_owned(),
            issuer,
        })
    }

    #[must_use]
    pub fn cluster(&self) -> ClusterId {
        self.cluster
    }

    #[must_use]
    pub fn cert_pem(&self) -> &str {
        &self.cert_pem
    }

    /// Returns the private key. Secret.
    #[must_use]
    pub fn key_pem(&self) -> &str {
        &self.key_pem
    }

    /// Cross-signs the key of another root of the cluster. Returns the certificate in PEM. A node
    /// that trusts this root then also trusts what the other root signs.
    pub fn certify(&self, next: &Self, now: Timestamp) -> Result<String, CaError> {
        let (_, key) = read_ca(&next.cert_pem)?;
        let key = SubjectPublicKeyInfo::from_der(&key).map_err(CaError::Read)?;
        let mut params = root_params(next.cluster, now);
        params.use_authority_key_identifier_extension = true;
        params.serial_number = Some(serial()?);
        Ok(params
            .signed_by(&key, &self.issuer)
            .map_err(CaError::Issue)?
            .pem())
    }

    /// Issues a certificate for one node as a worker or as a manager, in PEM. The key belongs to
    /// the node: `public_key_der` is its [`super::NodeKey::public_der`], as received from the
    /// network.
    pub fn sign(
        &self,
        node: NodeId,
        part: CertifiedRole,
        public_key_der: &[u8],
        now: Timestamp,
        validity: Duration,
    ) -> Result<String, CaError> {
        let key = public_key(public_key_der)?;
        let mut params = CertificateParams::new(server_names(self.cluster, node, part))
            .map_err(CaError::Issue)?;
        params.distinguished_name = subject(&node.to_string(), self.cluster);
        params
            .distinguished_name
            .push(DnType::OrganizationalUnitName, part.role().to_string());
        if let Some(raft_id) = part.raft_id() {
            params
                .distinguished_name
                .push(DnType::CustomDnType(RAFT_ID.to_vec()), raft_id.to_string());
        }
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![
            ExtendedKeyUsagePurpose::ServerAuth,
            ExtendedKeyUsagePurpose::ClientAuth,
        ];
        params.use_authority_key_identifier_extension = true;
        params.serial_number = Some(serial()?);
        valid_for(&mut params, now, validity);
        Ok(params
            .signed_by(&key, &self.issuer)
            .map_err(CaError::Issue)?
            .pem())
    }
}

/// Reads a public key. Only keys of the kind that this CA signs are accepted.
fn public_key(der: &[u8]) -> Result<SubjectPublicKeyInfo, CaError> {
    let key = SubjectPublicKeyInfo::from_der(der).map_err(CaError::PublicKey)?;
    if key.algorithm() != &PKCS_ECDSA_P256_SHA256 {
        return Err(CaError::PublicKey(
            rcgen::Error::UnsupportedSignatureAlgorithm,
        ));
    }
    Ok(key)
}

/// Returns the parameters of a root. All roots of a cluster have the same name, so either
/// certificate of a root's key can represent that root.
fn root_params(cluster: ClusterId, now: Timestamp) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = subject(&format!("muster {cluster}"), cluster);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    valid_as_root(&mut params, now);
    params
}

/// Returns the error that [`Authority::sign`] would return for this key, before anything is signed.
pub fn check_public_key(der: &[u8]) -> Result<(), CaError> {
    public_key(der).map(drop)
}

fn server_names(cluster: ClusterId, node: NodeId, part: CertifiedRole) -> Vec<String> {
    match part {
        CertifiedRole::Worker => vec![node_name(cluster, node)],
        CertifiedRole::Manager(_) => vec![manager_name(cluster), node_name(cluster, node)],
    }
}

fn subject(common_name: &str, cluster: ClusterId) -> DistinguishedName {
    let mut name = DistinguishedName::new();
    name.push(DnType::CommonName, common_name);
    name.push(DnType::OrganizationName, cluster.to_string());
    name
}

pub(super) fn serial() -> Result<SerialNumber, CaError> {
    let mut bytes = [0; SERIAL_BYTES];
    SystemRandom::new()
        .fill(&mut bytes)
        .map_err(|_| CaError::Issue(rcgen::Error::RingUnspecified))?;
    bytes[0] &= 0x7f;
    Ok(SerialNumber::from_slice(&bytes))
}

pub(super) fn valid_for(params: &mut CertificateParams, now: Timestamp, span: Duration) {
    let epoch = rcgen::date_time_ymd(1970, 1, 1);
    let now = now.since(Timestamp::EPOCH);
    params.not_before = epoch + now.saturating_sub(CLOCK_SKEW);
    params.not_after = epoch + now + span;
}

/// A root is not renewed, so its time begins early enough whatever the clock shows.
pub(super) fn valid_as_root(params: &mut CertificateParams, now: Timestamp) {
    let begin = now.min(Timestamp::EARLIEST_PLAUSIBLE);
    let end = now.max(Timestamp::EARLIEST_PLAUSIBLE) + CA_VALIDITY;
    valid_for(params, begin, end.since(begin));
}

/// Returns the cluster of a CA certificate, and the certified key as a SubjectPublicKeyInfo.
fn read_ca(cert_pem: &str) -> Result<(ClusterId, Vec<u8>), CaError> {
    let (_, pem) = parse_x509_pem(cert_pem.as_bytes()).map_err(|_| CaError::NoCertificate)?;
    let certificate = pem.parse_x509().map_err(|_| CaError::NoCertificate)?;
    let cluster =
        only(certificate.subject().iter_organization()).and_then(|name| name.parse().ok());
    Ok((
        cluster.ok_or(CaError::NoCluster)?,
        certificate.public_key().raw.to_vec(),
    ))
}

pub(super) fn cluster_of(cert_pem: &str) -> Result<ClusterId, CaError> {
    read_ca(cert_pem).map(|(cluster, _)| cluster)
}
