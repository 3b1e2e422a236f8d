//! Gives the demo's service a route, and requests it over HTTPS at every node.

use std::{
    net::{SocketAddr, TcpListener},
    time::{Duration, Instant},
};

use anyhow::Context;
use rustls::pki_types::{CertificateDer, pem::PemObject};

use super::{
    cluster::{Cluster, NODES, SERVICE},
    image,
    steps::{Steps, show},
};

const HOST: &str = "demo.localhost";
/// The demo may run without root, and beside a web server.
const PORTS: std::ops::Range<u16> = 8442..8542;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(50);

/// Returns a client that trusts only this root, and finds the host at this address.
pub fn client(root: &str, host: &str, address: SocketAddr) -> anyhow::Result<reqwest::Client> {
    let mut roots = rustls::RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(root.as_bytes())?)?;
    Ok(reqwest::Client::builder()
        .tls_backend_preconfigured(muster_dial::tls::trusting(roots))
        .no_proxy()
        .resolve(host, address)
        .timeout(REQUEST_TIMEOUT)
        .build()?)
}

pub(super) async fn add(cluster: &Cluster, steps: &mut Steps) -> anyhow::Result<()> {
    let at = |number, port| SocketAddr::new(cluster.target(number).ip(), port);
    let mut free =
        PORTS.filter(|port| (0..NODES).all(|number| TcpListener::bind(at(number, *port)).is_ok()));
    let (http, https) = free
        .next()
        .zip(free.next())
        .context("there are no free ports for a route")?;
    let node = &cluster.nodes[0];
    for (line, result) in [
        (
            format!("cluster update --http-port {http} --https-port {https}"),
            "in place of 80 and 443",
        ),
        (
            format!(
                "service update --route-add {HOST}:{} {SERVICE}",
                image::PORT
            ),
            "no container is replaced",
        ),
    ] {
        steps.next(&node.name, &format!("muster {line}"));
        node.muster(&line.split(' ').collect::<Vec<_>>()).await?;
        steps.done(result);
    }
    let root = node.muster(&["cert", "root"]).await?;
    let url = format!("https://{HOST}:{https}");
    let began = Instant::now();
    steps.next(
        "",
        &format!(
            "curl --cacert <(muster cert root) --connect-to ::{} {url}",
            at(0, https)
        ),
    );
    for number in 0..NODES {
        let client = client(&root, HOST, at(number, https))?;
        let response = loop {
            match client.get(&url).send().await {
                Err(_) if began.elapsed() < REQUEST_TIMEOUT => tokio::time::sleep(POLL).await,
                response => break response.context("the route did not respond")?,
            }
        };
        show(response.error_for_status()?.text().await?.trim_end());
    }
    steps.done("each node serves HTTPS, with a certificate of the local authority");
    Ok(())
}
