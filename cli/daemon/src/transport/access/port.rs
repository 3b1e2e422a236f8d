//! The access port: open while the cluster's settings name it, with the certificate that a client's token pins.

use std::{convert::Infallible, net::SocketAddr, sync::Arc, time::Duration};

use muster_proto::access_token::ALPN_NEEDS_LEADER;
use rustls::{
    ServerConfig,
    server::{ClientHello, ResolvesServerCert},
    sign::CertifiedKey,
};
use tokio::{net::TcpStream, task::JoinSet, time::sleep};
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;

use super::{AccessGateway, PORT_WINDOW_BYTES, RemoteClient, anonymous_reader::AnonymousReader};
use crate::transport::port::unauthenticated::{UnauthenticatedConnections, UnauthenticatedPermit};

/// Maximum life of a connection that has shown no valid token.
const ANONYMOUS_MAX: Duration = Duration::from_secs(10);
const CONNECTIONS_MAX: usize = 2_048;
const BIND_BACKOFF: Duration = Duration::from_secs(10);
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);
/// Time for open calls when the port closes. One of them may have closed it.
const CLOSE_GRACE: Duration = Duration::from_secs(2);

impl ResolvesServerCert for AccessGateway {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let offered: Vec<_> = hello.alpn()?.collect();
        self.manager
            .access_certificate(&offered)
            .filter(|_| self.manager.knows_leader() || !offered.contains(&ALPN_NEEDS_LEADER))
    }
}

impl AccessGateway {
    /// Dropping the future closes the port and all connections.
    pub(crate) async fn run(self: Arc<Self>) -> Infallible {
        let _stop = self.stopped.clone().drop_guard();
        let mut connections = JoinSet::new();
        let mut changes = self.manager.replica().changes();
        let wanted = || {
            self.manager
                .replica()
                .read(|state| state.access().settings.port)
        };
        loop {
            let port = wanted();
            let changed = async {
                while wanted() == port {
                    if changes.changed().await.is_err() {
                        std::future::pending::<()>().await;
                    }
                }
            };
            let listening = async {
                let Err(error) = self
                    .listen(port.unwrap_or_default(), &mut connections)
                    .await;
                tracing::warn!(
                    port,
                    "cannot open the access port: {error}; stop the process that uses it, or choose another"
                );
                sleep(BIND_BACKOFF).await;
            };
            tokio::select! {
                () = changed => {}
                () = listening, if port.is_some() => {}
            }
        }
    }

    async fn listen(
        self: &Arc<Self>,
        port: u16,
        connections: &mut JoinSet<()>,
    ) -> anyhow::Result<Infallible> {
        let listener = crate::transport::port::bind((self.listen_ip, port).into())?;
        let builder =
            ServerConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()));
        let mut config = builder
            .with_protocol_versions(&[&rustls::version::TLS13])?
            .with_no_client_auth()
            .with_cert_resolver(Arc::clone(self) as _);
        config.alpn_protocols = vec![b"h2".to_vec()];
        let tls = TlsAcceptor::from(Arc::new(config));
        let strangers = UnauthenticatedConnections::default();
        let closed = CancellationToken::new();
        let _close = closed.clone().drop_guard();
        loop {
            let accepted = listener.accept().await;
            while connections.try_join_next().is_some() {}
            match accepted {
                Ok(client) if connections.len() < CONNECTIONS_MAX => {
                    let permit = strangers.enter(client.1.ip());
                    connections.spawn(Arc::clone(self).serve_client(
                        tls.clone(),
                        client,
                        permit,
                        closed.clone(),
                    ));
                }
                Ok(_) | Err(_) => sleep(ACCEPT_BACKOFF).await,
            }
        }
    }

    async fn serve_client(
        self: Arc<Self>,
        tls: TlsAcceptor,
        (stream, from): (TcpStream, SocketAddr),
        permit: UnauthenticatedPermit,
        closed: CancellationToken,
    ) {
        let anonymous = CancellationToken::new();
        let calls = self.calls(RemoteClient {
            address: from.ip().to_canonical().to_string(),
            is_dashboard: false,
            anonymous: anonymous.clone(),
        });
        let served = async {
            stream.set_nodelay(true)?;
            let (reader, writer) = stream.into_split();
            let reader = AnonymousReader::new(reader, anonymous.clone());
            let secured = tls.accept(tokio::io::join(reader, writer)).await?;
            super::serve(Box::new(secured), calls, PORT_WINDOW_BYTES).await;
            std::io::Result::Ok(())
        };
        let expired = async {
            let authenticated = tokio::time::timeout(
                ANONYMOUS_MAX,
                permit.taken.run_until_cancelled(anonymous.cancelled()),
            )
            .await;
            drop(permit);
            if authenticated == Ok(Some(())) {
                closed.cancelled().await;
                sleep(CLOSE_GRACE).await;
            }
        };
        tokio::select! {
            _ = served => {}
            () = expired => {}
        }
    }
}
