//! Clients and certificates for the tests of routes.

use std::{
    net::{Ipv4Addr, TcpStream},
    path::Path,
    process::Command,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::Duration,
};

use muster_lab::wait;
use rustls::{
    ClientConfig, ClientConnection, RootCertStore, StreamOwned,
    pki_types::{CertificateDer, pem::PemObject},
};
use tokio::runtime::{Builder, Runtime};

use crate::backup_store::output;

/// Delay between two requests of a client.
const THINKING: Duration = Duration::from_millis(20);
const REQUESTS_AFTER: usize = 30;

/// It keeps its connection, and verifies the certificate.
#[derive(Debug)]
pub struct HttpsClient {
    client: reqwest::Client,
    host: String,
    runtime: Runtime,
}

impl HttpsClient {
    #[must_use]
    pub fn new(root: &str, host: &str, node: Ipv4Addr) -> Self {
        Self {
            client: muster_demo::route::client(root, host, (node, 443).into()).expect("a client"),
            host: host.to_owned(),
            runtime: Builder::new_current_thread()
                .enable_all()
                .build()
                .expect("a runtime"),
        }
    }

    /// Returns the body of a successful response.
    pub fn send(&self, method: &str, path: &str) -> Result<String, String> {
        let request = self.client.request(
            method.parse().expect("a method"),
            format!("https://{}{path}", self.host),
        );
        self.runtime
            .block_on(async { request.send().await?.error_for_status()?.text().await })
            .map_err(|error| format!("{error:?}"))
    }

    /// Repeats a request until `is_done` is set, and a few times more, because tasks stop after
    /// their command has returned.
    pub fn send_until(
        &self,
        method: &str,
        path: &str,
        is_done: &AtomicBool,
    ) -> Vec<Result<String, String>> {
        let during = std::iter::from_fn(|| (!is_done.load(Ordering::Relaxed)).then_some(()));
        during
            .chain([(); REQUESTS_AFTER])
            .map(|()| {
                thread::sleep(THINKING);
                self.send(method, path)
            })
            .collect()
    }

    pub fn wait_for(&self, path: &str) -> String {
        wait::until(&format!("{} to respond", self.host), || {
            self.send("GET", path)
        })
    }
}

pub type TlsStream = StreamOwned<ClientConnection, TcpStream>;

#[must_use]
pub fn trusting(root: &str) -> Arc<ClientConfig> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(CertificateDer::from_pem_slice(root.as_bytes()));
    Arc::new(
        ClientConfig::builder()
            .with_root_certificates(roots)
            .with_no_client_auth(),
    )
}

pub fn connect(
    config: &Arc<ClientConfig>,
    host: &'static str,
    node: (Ipv4Addr, u16),
) -> anyhow::Result<TlsStream> {
    let socket = TcpStream::connect(node)?;
    socket.set_nodelay(true)?;
    socket.set_read_timeout(Some(wait::DEADLINE))?;
    Ok(StreamOwned::new(
        ClientConnection::new(config.clone(), host.try_into()?)?,
        socket,
    ))
}

/// Writes a self-signed certificate to `NAME.crt` and `NAME.key`, and returns both paths. `names`
/// is like `DNS:a,IP:::1`.
#[must_use]
pub fn self_signed(directory: &Path, name: &str, names: &str) -> [String; 2] {
    let words = format!(
        "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN={name} -addext \
         basicConstraints=CA:FALSE -addext subjectAltName={names} -keyout {name}.key -out \
         {name}.crt"
    );
    output(
        Command::new("openssl")
            .args(words.split(' '))
            .current_dir(directory),
    );
    ["crt", "key"].map(|extension| format!("{}/{name}.{extension}", directory.display()))
}
