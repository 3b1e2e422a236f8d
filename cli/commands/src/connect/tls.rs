//! Connects to an access port, whose certificate the token pins, or to the access host, which has a route's.

use std::{io, sync::Arc};

use muster_dial::tls;
use muster_proto::{
    access_token::{ALPN_NEEDS_LEADER, alpn_of},
    digest::digest_of,
};
use muster_types::trust::Digest;
use rustls::{CertificateError, ClientConfig, Error, pki_types::ServerName};
use tokio::{net::TcpStream, time::timeout};

use super::{
    connection::{CONNECT_TIMEOUT, DialFailure, Duplex},
    host::RemoteHost,
};

const HTTPS_PORT: u16 = 443;

pub(super) fn may_be_routed(remote: &RemoteHost) -> bool {
    !remote.is_ssh && remote.port.is_none_or(|port| port == HTTPS_PORT)
}

pub(super) async fn dial(
    remote: &RemoteHost,
    pinned: Digest,
    needs_leader: bool,
) -> Result<Box<dyn Duplex>, DialFailure> {
    let secured = async {
        let is_routed = may_be_routed(remote);
        let verifier = tls::verifier(move |server| {
            if digest_of(server.leaf) == pinned {
                Ok(())
            } else if is_routed {
                server.verify(&tls::host_roots())
            } else {
                Err(CertificateError::UnknownIssuer.into())
            }
        });
        let builder = ClientConfig::builder_with_provider(tls::provider())
            .with_protocol_versions(&[&rustls::version::TLS13])
            .map_err(io::Error::other)?;
        let mut config = builder
            .dangerous()
            .with_custom_certificate_verifier(verifier)
            .with_no_client_auth();
        config.alpn_protocols = vec![b"h2".to_vec(), alpn_of(pinned)];
        config
            .alpn_protocols
            .extend(needs_leader.then(|| ALPN_NEEDS_LEADER.to_vec()));
        let name = ServerName::try_from(remote.name.clone()).map_err(io::Error::other)?;
        let stream =
            TcpStream::connect((remote.name.as_str(), remote.port.unwrap_or(HTTPS_PORT))).await?;
        stream.set_nodelay(true)?;
        tokio_rustls::TlsConnector::from(Arc::new(config))
            .connect(name, stream)
            .await
    };
    let error = match timeout(CONNECT_TIMEOUT, secured).await {
        Ok(Ok(stream)) => return Ok(Box::new(stream)),
        Ok(Err(error)) => error,
        Err(_) => io::ErrorKind::TimedOut.into(),
    };
    let tls_error: Option<&Error> = error.get_ref().and_then(|cause| cause.downcast_ref());
    let reason = match tls_error {
        Some(Error::InvalidCertificate(_)) if may_be_routed(remote) => {
            "its certificate is not trusted; check the name, or set SSL_CERT_FILE to a file \
                 from `muster cert root`"
                .to_owned()
        }
        Some(Error::AlertReceived(_)) if needs_leader => {
            "it has no leader, or is not of the token's cluster; run `muster status` there"
                .to_owned()
        }
        Some(_) => "this is not the access port of the token's cluster, so the token was not \
                        sent; check the address and the token"
            .to_owned(),
        None => format!(
            "cannot connect: {error}; check that the manager runs, and that \
                 `muster cluster update --access-port` has opened this port"
        ),
    };
    Err(DialFailure {
        reason,
        may_lack_leader: needs_leader && matches!(tls_error, Some(Error::AlertReceived(_))),
        may_need_prompt: false,
    })
}
