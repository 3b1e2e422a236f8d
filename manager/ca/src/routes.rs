//! Certificates of routes: reads and checks them, encrypts their keys, and signs those of the local authority.

use std::{net::IpAddr, time::Duration};

use muster_core::state::{CertificateIssuer, StoredCertificate};
use muster_types::{
    file::SealedContent, id::ClusterId, parse, route::PRIVATE_SUFFIXES, time::Timestamp,
};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose,
    GeneralSubtree, IsCa, Issuer, KeyPair, KeyUsagePurpose, NameConstraints,
};
use rustls::{
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
    sign::CertifiedKey,
};
use x509_parser::{extensions::GeneralName, time::ASN1Time};

use super::{
    ClusterKey,
    authority::{serial, valid_as_root, valid_for},
    validity::CA_VALIDITY,
};

const ABOUT: &[u8] = b"muster route key, 1";
const LOCAL_VALIDITY: Duration = Duration::from_hours(90 * 24);
/// Maximum size of a chain with its key, and of the roots of an ACME authority.
pub(crate) const PEM_BYTES_MAX: usize = 64 << 10;

/// Its message is for users.
pub type CertificateError = Box<dyn std::error::Error + Send + Sync>;
type Result<T> = std::result::Result<T, CertificateError>;

pub fn seal(cluster_key: &ClusterKey, secret: &str) -> Result<SealedContent> {
    Ok(SealedContent::new(
        cluster_key.seal(secret.as_bytes(), ABOUT)?,
    ))
}

pub fn open(cluster_key: &ClusterKey, sealed: &SealedContent) -> Result<String> {
    Ok(String::from_utf8(cluster_key.open(sealed.bytes(), ABOUT)?)?)
}

/// Returns the certificates in a PEM file, of which there is at least one.
pub fn certificates_in(text: &str) -> Result<Vec<CertificateDer<'static>>> {
    if text.len() > PEM_BYTES_MAX {
        return Err(
            "the file is larger than 64KiB; leave out the certificates that are not needed".into(),
        );
    }
    let all = CertificateDer::pem_slice_iter(text.as_bytes())
        .collect::<std::result::Result<Vec<_>, _>>()
        .unwrap_or_default();
    if all.is_empty()
        || all
            .iter()
            .any(|der| x509_parser::parse_x509_certificate(der).is_err())
    {
        return Err(
            "the certificate is damaged or not in PEM; name a file with the line -----BEGIN \
             CERTIFICATE-----"
                .into(),
        );
    }
    Ok(all)
}

pub fn to_pem(certificates: &[CertificateDer<'_>]) -> String {
    certificates
        .iter()
        .map(|der| pem::encode(&pem::Pem::new("CERTIFICATE", der.to_vec())).replace('\r', ""))
        .collect()
}

/// Reads a chain and its private key from one PEM file, in any order.
pub fn read(
    cluster_key: &ClusterKey,
    bundle: &str,
    issuer: CertificateIssuer,
    now: Timestamp,
) -> Result<StoredCertificate> {
    const NO_KEY: &str = "there is no unencrypted private key in PEM; name its file, or convert \
                          it with `openssl pkey -in KEY -out PLAIN`";
    if bundle.contains("Proc-Type: 4,ENCRYPTED") {
        return Err(NO_KEY.into());
    }
    let mut chain = certificates_in(bundle)?;
    let key = PrivateKeyDer::from_pem_slice(bundle.as_bytes()).map_err(|_| NO_KEY)?;
    let signer = rustls::crypto::ring::sign::any_supported_type(&key).map_err(|_| {
        "the kind of the key is not supported; use RSA with 2048 to 4096 bits, ECDSA with P-256 or \
         P-384, or Ed25519"
    })?;
    let leaf = chain
        .iter()
        .position(|der| {
            CertifiedKey::new(vec![der.clone()], signer.clone())
                .keys_match()
                .is_ok()
        })
        .ok_or(
            "the key does not fit the certificate, or that is not of X.509 version 3; name the \
             key with which it was requested",
        )?;
    chain[..=leaf].rotate_right(1);
    let (_, leaf) = x509_parser::parse_x509_certificate(&chain[0])?;
    let time = |time: ASN1Time| {
        Timestamp::from_millis(u64::try_from(time.timestamp()).unwrap_or_default() * 1_000)
    };
    let not_after = time(leaf.validity().not_after);
    if not_after <= now {
        return Err(format!(
            "the certificate expired at {not_after}; get a new one from its authority"
        )
        .into());
    }
    let name = |name: &GeneralName<'_>| match *name {
        GeneralName::DNSName(name) => parse::route_host(name).ok(),
        GeneralName::IPAddress(bytes) => <[u8; 4]>::try_from(bytes)
            .map(IpAddr::from)
            .or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from))
            .ok()
            .map(|address| address.to_string()),
        _ => None,
    };
    let label = match key {
        PrivateKeyDer::Pkcs1(_) => "RSA PRIVATE KEY",
        PrivateKeyDer::Sec1(_) => "EC PRIVATE KEY",
        _ => "PRIVATE KEY",
    };
    Ok(StoredCertificate {
        issuer,
        names: leaf
            .subject_alternative_name()?
            .iter()
            .flat_map(|names| &names.value.general_names)
            .filter_map(name)
            .collect(),
        chain: to_pem(&chain),
        key: seal(
            cluster_key,
            &pem::encode(&pem::Pem::new(label, key.secret_der())),
        )?,
        not_before: time(leaf.validity().not_before),
        not_after,
    })
}

/// The subject is empty, because a common name cannot hold every host.
pub fn params_for(host: &str) -> Result<CertificateParams> {
    let mut params = CertificateParams::new([host.to_owned()])?;
    params.distinguished_name = DistinguishedName::new();
    Ok(params)
}

fn root_params(cluster: ClusterId, now: Timestamp) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(
        DnType::CommonName,
        format!("Muster local authority {cluster}"),
    );
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    valid_as_root(&mut params, now);
    params
}

/// Returns another certificate for the root's key, and the names for which it counts: private ones, and `hosts`.
pub fn constrain_root<'a>(
    cluster_key: &ClusterKey,
    root: &StoredCertificate,
    cluster: ClusterId,
    hosts: impl Iterator<Item = &'a str>,
) -> Result<(String, Vec<String>)> {
    const RANGES: [&str; 6] = [
        "10.0.0.0/8",
        "172.16.0.0/12",
        "192.168.0.0/16",
        "127.0.0.0/8",
        "fc00::/7",
        "::1/128",
    ];
    let others = hosts
        .filter(|host| !PRIVATE_SUFFIXES.iter().any(|suffix| host.ends_with(suffix)))
        .map(|host| match host.parse() {
            Ok(IpAddr::V4(_)) => format!("{host}/32"),
            Ok(IpAddr::V6(_)) => format!("{host}/128"),
            Err(_) => host.trim_start_matches("*.").to_owned(),
        });
    let private = PRIVATE_SUFFIXES
        .into_iter()
        .chain(RANGES)
        .map(|name| name.trim_start_matches('.').to_owned());
    let permitted: Vec<_> = private.chain(others).collect();
    let subtree = |name: &String| {
        name.parse().map_or_else(
            |_| GeneralSubtree::DnsName(name.clone()),
            GeneralSubtree::IpAddress,
        )
    };
    // A host such as `app` must not permit the top-level domain of that name.
    let below_labels = permitted
        .iter()
        .filter(|name| !name.contains(['.', '/']))
        .map(|name| format!(".{name}"))
        .filter(|suffix| {
            !PRIVATE_SUFFIXES.contains(&suffix.as_str())
                && !permitted.iter().any(|name| name.ends_with(suffix))
        });
    let mut params = root_params(cluster, root.not_after.minus(CA_VALIDITY));
    params.serial_number = Some(serial()?);
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    params.name_constraints = Some(NameConstraints {
        permitted_subtrees: permitted.iter().map(subtree).collect(),
        excluded_subtrees: below_labels.map(GeneralSubtree::DnsName).collect(),
    });
    let key = KeyPair::from_pem(&open(cluster_key, &root.key)?)?;
    Ok((params.self_signed(&key)?.pem(), permitted))
}

pub fn create_root(
    cluster_key: &ClusterKey,
    cluster: ClusterId,
    now: Timestamp,
) -> Result<StoredCertificate> {
    let params = root_params(cluster, now);
    let key = KeyPair::generate()?;
    read(
        cluster_key,
        &(params.self_signed(&key)?.pem() + &key.serialize_pem()),
        CertificateIssuer::Local,
        now,
    )
}

pub fn sign_locally(
    cluster_key: &ClusterKey,
    root: &StoredCertificate,
    host: &str,
    now: Timestamp,
) -> Result<StoredCertificate> {
    let issuer = Issuer::from_ca_cert_pem(
        &root.chain,
        KeyPair::from_pem(&open(cluster_key, &root.key)?)?,
    )?;
    let mut params = params_for(host)?;
    let key = KeyPair::generate()?;
    params
        .distinguished_name
        .push(DnType::OrganizationName, "Muster");
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    params.use_authority_key_identifier_extension = true;
    params.serial_number = Some(serial()?);
    valid_for(&mut params, now, LOCAL_VALIDITY);
    read(
        cluster_key,
        &(params.signed_by(&key, &issuer)?.pem() + &key.serialize_pem()),
        CertificateIssuer::Local,
        now,
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bundle_needs_the_right_key_and_a_valid_leaf_at_any_place() {
        let cluster_key = ClusterKey::generate().unwrap();
        let now = Timestamp::from_millis(1 << 41);
        let root = create_root(&cluster_key, ClusterId::from_bits(1), now).unwrap();
        let leaf = sign_locally(&cluster_key, &root, "*.a.test", now).unwrap();
        let [root_key, key] = [&root, &leaf].map(|one| open(&cluster_key, &one.key).unwrap());
        let read = |parts: &[&str], at| {
            read(&cluster_key, &parts.concat(), CertificateIssuer::Own, at)
                .map_err(|error| error.to_string())
        };
        let both = read(&[&key, &root.chain, &leaf.chain], now).unwrap();
        assert_eq!(
            (both.names, both.chain),
            (
                vec!["*.a.test".to_owned()],
                leaf.chain.clone() + &root.chain
            )
        );
        assert!(
            read(&[&leaf.chain, &root_key], now)
                .unwrap_err()
                .contains("does not fit")
        );
        assert!(
            read(&[&leaf.chain], now)
                .unwrap_err()
                .contains("private key")
        );
        assert!(
            read(&[&leaf.chain, &key], now + LOCAL_VALIDITY)
                .unwrap_err()
                .contains("expired")
        );
    }
}
