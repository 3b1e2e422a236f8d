//! Builds the TLS configuration for a registry, with the files that Docker Engine reads from
//! `/etc/docker/certs.d/HOST:PORT`.
//!
//! The certificates in that directory are trusted in addition to the host's CA certificates. The directory is read
//! each time a client is created, so a change needs no restart.

use std::{
    fs,
    path::{Path, PathBuf},
    sync::Arc,
};

use muster_dial::tls::{self, ServerChain, host_roots};
use rustls::{
    CertificateError, ClientConfig, Error, RootCertStore,
    pki_types::{
        CertificateDer, PrivateKeyDer,
        pem::{self, PemObject},
    },
};

use crate::RegistryError;

const NO_ROOTS: &str = "this host has no CA certificates, so it trusts no public registry; run `apt install \
                        --reinstall ca-certificates` or `dnf install ca-certificates`";

/// Marks that a certificate could not be verified on a host without CA certificates.
#[derive(Debug, thiserror::Error)]
#[error("{NO_ROOTS}")]
pub(super) struct NoHostRoots;

/// Returns the number of CA certificates that this host trusts. The error is a sentence with the remedy.
pub fn check_host_roots() -> Result<usize, String> {
    match host_roots().len() {
        0 => Err(NoHostRoots.to_string()),
        count => Ok(count),
    }
}

/// The certificates and keys for one registry.
#[derive(Debug, Default)]
pub(super) struct TlsFiles {
    /// The certificates of all `*.crt` files.
    trusted: Vec<CertificateDer<'static>>,
    /// The client's certificate chain and key, from the first `*.cert` file and the `*.key` file of the same name.
    client: Option<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>)>,
}

/// The server certificates that are accepted beside those of [`TlsFiles`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TrustPolicy {
    HostRoots,
    Any,
}

impl TlsFiles {
    pub(super) fn read(directory: &Path) -> Result<Self, RegistryError> {
        let entries = fs::read_dir(directory).into_iter().flatten().flatten();
        let mut paths: Vec<PathBuf> = entries.map(|entry| entry.path()).collect();
        paths.sort();
        let mut files = Self::default();
        for path in paths {
            match path.extension().and_then(|suffix| suffix.to_str()) {
                Some("crt") => files.trusted.extend(read_certificates(&path)?),
                Some("cert") if files.client.is_none() => {
                    let key_path = path.with_extension("key");
                    let key = PrivateKeyDer::from_pem_file(&key_path)
                        .map_err(|error| unreadable(&key_path, &error))?;
                    files.client = Some((read_certificates(&path)?, key));
                }
                Some(_) | None => {}
            }
        }
        Ok(files)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.trusted.is_empty() && self.client.is_none()
    }

    pub(super) fn config(self, trust: TrustPolicy) -> Result<ClientConfig, RegistryError> {
        match trust {
            TrustPolicy::HostRoots => self.config_with(Some(host_roots())),
            TrustPolicy::Any => self.config_with(None),
        }
    }

    /// Without `host_roots`, every certificate is accepted.
    fn config_with(self, host_roots: Option<RootCertStore>) -> Result<ClientConfig, RegistryError> {
        let verifier = match host_roots {
            None => tls::no_verifier(),
            Some(mut roots) => {
                let has_host_roots = !roots.is_empty();
                roots.add_parsable_certificates(self.trusted.iter().cloned());
                tls::verifier(move |server| verify(server, &roots, &self.trusted, has_host_roots))
            }
        };
        let builder = tls::client()
            .dangerous()
            .with_custom_certificate_verifier(verifier);
        match self.client {
            Some((chain, key)) => builder
                .with_client_auth_cert(chain, key)
                .map_err(|error| RegistryError::Tls(error.to_string())),
            None => Ok(builder.with_no_client_auth()),
        }
    }
}

fn read_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, RegistryError> {
    let certificates =
        CertificateDer::pem_file_iter(path).map_err(|error| unreadable(path, &error))?;
    certificates
        .collect::<Result<_, _>>()
        .map_err(|error| unreadable(path, &error))
}

fn unreadable(path: &Path, error: &pem::Error) -> RegistryError {
    RegistryError::Tls(format!("{} cannot be read: {error}", path.display()))
}

/// Verifies a server's chain against `roots`.
///
/// Like Go, this also accepts a server certificate that equals one of `trusted`. The usual self-signed certificate of
/// a registry is marked as a CA, and `rustls` rejects such a certificate for a server.
fn verify(
    server: ServerChain<'_>,
    roots: &RootCertStore,
    trusted: &[CertificateDer<'_>],
    has_host_roots: bool,
) -> Result<(), Error> {
    match server.verify(roots) {
        // The dates are checked before the issuer and the use as a CA.
        Err(Error::InvalidCertificate(
            CertificateError::UnknownIssuer | CertificateError::Other(_),
        )) if !roots.is_empty() && trusted.contains(server.leaf) => server.verify_name(),
        // A registry with a CA of its own may redirect to a host with a public one.
        Err(Error::InvalidCertificate(CertificateError::UnknownIssuer)) if !has_host_roots => {
            Err(Error::Other(rustls::OtherError(Arc::new(NoHostRoots))))
        }
        result => result,
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
    use rustls::{ClientConnection, ServerConfig, ServerConnection, server::WebPkiClientVerifier};

    use super::*;

    fn certificate(
        name: &str,
        is_ca: bool,
        issuer: Option<&Issuer<'_, KeyPair>>,
    ) -> (rcgen::Certificate, KeyPair) {
        let mut params = CertificateParams::new([name.to_owned()]).unwrap();
        params
            .distinguished_name
            .push(rcgen::DnType::CommonName, name);
        if is_ca {
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        }
        if name == "expired.lan" {
            params.not_after = rcgen::date_time_ymd(2001, 1, 1);
        }
        let key = KeyPair::generate().unwrap();
        let certificate = match issuer {
            Some(issuer) => params.signed_by(&key, issuer),
            None => params.self_signed(&key),
        };
        (certificate.unwrap(), key)
    }

    /// Shakes hands in memory. The server wants a client certificate from `clients`, if there is one.
    fn connect(
        files: &[(&str, String)],
        name: &'static str,
        (own, key): &(rcgen::Certificate, KeyPair),
        clients: Option<&rcgen::Certificate>,
    ) -> Result<(), Error> {
        let directory = tempfile::tempdir().unwrap();
        for (name, text) in files {
            fs::write(directory.path().join(name), text).unwrap();
        }
        let client = TlsFiles::read(directory.path())
            .unwrap()
            .config_with(Some(RootCertStore::empty()))
            .unwrap();
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(clients.map(|ca| ca.der().clone()));
        let verifier = WebPkiClientVerifier::builder(roots.into()).build();
        let server = ServerConfig::builder()
            .with_client_cert_verifier(
                verifier.unwrap_or_else(|_| WebPkiClientVerifier::no_client_auth()),
            )
            .with_single_cert(
                vec![own.der().clone()],
                key.serialize_der().try_into().unwrap(),
            )?;
        let mut client = ClientConnection::new(client.into(), name.try_into().unwrap())?;
        let mut server = ServerConnection::new(server.into())?;
        while server.is_handshaking() {
            let mut up = Vec::new();
            let mut down = Vec::new();
            client.write_tls(&mut up).unwrap();
            server.read_tls(&mut &up[..]).unwrap();
            server.process_new_packets()?;
            server.write_tls(&mut down).unwrap();
            client.read_tls(&mut &down[..]).unwrap();
            client.process_new_packets()?;
        }
        Ok(())
    }

    #[test]
    fn the_servers_own_certificate_is_trusted_for_its_name_and_dates() {
        let (ca, ca_key) = certificate("ca", true, None);
        let issuer = Issuer::from_ca_cert_der(ca.der(), ca_key).unwrap();
        for own in [
            certificate("registry.lan", true, None),
            certificate("registry.lan", false, Some(&issuer)),
        ] {
            let files = [("ca.crt", own.0.pem())];
            assert_eq!(connect(&files, "registry.lan", &own, None), Ok(()));
            assert!(connect(&files, "other.lan", &own, None).is_err());
            let other = [("ca.crt", certificate("registry.lan", true, None).0.pem())];
            assert!(connect(&other, "registry.lan", &own, None).is_err());
        }
        let expired = certificate("expired.lan", true, None);
        assert!(
            connect(
                &[("ca.crt", expired.0.pem())],
                "expired.lan",
                &expired,
                None
            )
            .is_err()
        );
    }

    #[test]
    fn a_host_without_ca_certificates_trusts_its_files_and_names_the_package() {
        let (ca, ca_key) = certificate("ca", true, None);
        let issuer = Issuer::from_ca_cert_der(ca.der(), ca_key).unwrap();
        let server = certificate("registry.lan", false, Some(&issuer));
        let own = [("ca.crt", ca.pem())];
        assert_eq!(connect(&own, "registry.lan", &server, None), Ok(()));
        let other = [("ca.crt", certificate("other", true, None).0.pem())];
        for files in [&other[..], &[]] {
            let error = connect(files, "registry.lan", &server, None).unwrap_err();
            assert_eq!(
                super::super::failure::of_tls(&error),
                RegistryError::NoHostRoots
            );
        }
    }

    #[test]
    fn the_client_certificate_is_sent() {
        let (ca, ca_key) = certificate("ca", true, None);
        let issuer = Issuer::from_ca_cert_der(ca.der(), ca_key).unwrap();
        let server = certificate("registry.lan", false, Some(&issuer));
        let (own, key) = certificate("host", false, Some(&issuer));
        let files = [
            ("ca.crt", ca.pem()),
            ("client.cert", own.pem()),
            ("client.key", key.serialize_pem()),
        ];
        assert_eq!(connect(&files, "registry.lan", &server, Some(&ca)), Ok(()));
        assert!(connect(&files[..1], "registry.lan", &server, Some(&ca)).is_err());
    }
}
