//! Lets a joining host recognize the cluster by the digest of its root, before anything is sent.

use std::sync::{Arc, OnceLock};

use muster_dial::tls::{self, ServerChain};
use muster_proto::digest::digest_of;
use muster_types::trust::Digest;
use rustls::{
    CertificateError, Error, OtherError, RootCertStore,
    client::danger::ServerCertVerifier,
    pki_types::{CertificateDer, ServerName},
};

use super::{dial_error, names::manager_name, peer};

/// Accepts a manager whose certificate is signed by the root with this digest. The server sends that root as well.
/// The cell contains it once a server was accepted.
pub(super) fn verifier(
    digest: Digest,
) -> (
    Arc<dyn ServerCertVerifier>,
    Arc<OnceLock<CertificateDer<'static>>>,
) {
    let found = Arc::new(OnceLock::new());
    let cell = Arc::clone(&found);
    let verifier = tls::verifier(move |server| {
        // A host requests one cluster only, so a second response can only be the same.
        drop(cell.set(root_of(server, digest)?));
        Ok(())
    });
    (verifier, found)
}

fn root_of(server: ServerChain<'_>, digest: Digest) -> Result<CertificateDer<'static>, Error> {
    let identity = peer::identity(server.leaf).ok_or_else(|| wrong(dial_error::NamesNoNode))?;
    let root = server
        .intermediates
        .iter()
        .find(|sent| digest_of(sent) == digest);
    let root = root.ok_or_else(|| wrong(dial_error::NotPinned))?;
    let mut roots = RootCertStore::empty();
    roots.add(root.clone())?;
    let name = ServerName::try_from(manager_name(identity.cluster_id))
        .map_err(|error| Error::General(error.to_string()))?;
    let manager = ServerChain {
        intermediates: &[],
        name: &name,
        ..server
    };
    manager.verify(&roots).map(|()| root.clone().into_owned())
}

fn wrong(error: impl std::error::Error + Send + Sync + 'static) -> Error {
    Error::InvalidCertificate(CertificateError::Other(OtherError(Arc::new(error))))
}
