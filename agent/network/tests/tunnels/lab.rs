//! Two test hosts with one container each, joined by an encrypted network. The integration test and
//! the benchmark of the tunnels use it.

use std::{io, net::Ipv4Addr, sync::Arc, thread, time::Duration};

use futures_util::future::BoxFuture;
use muster_lab::{
    command::run,
    hosts::Hosts,
    namespace::{BridgePort, NetworkNamespace, format_ethernet_address},
};
use muster_network::{LinkConnector, TlsLink, Tunnels, View, bridge, tap};
use muster_types::{
    id::{NetworkId, NodeId, ServiceId, TaskId},
    network::{
        MTU, NetworkPeer, NetworkService, NetworkTask, NodeNetwork, Subnet, ethernet_address,
    },
};
use rustls::pki_types::{PrivateKeyDer, ServerName};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::sync::CancellationToken;

const NETWORK: NetworkId = NetworkId::from_bits(1 << 90);
const PORT: u16 = 7300;
/// Time after which a silent peer counts as failed.
const SILENT_MAX: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(crate) struct Lab {
    pub(crate) hosts: Hosts,
    pub(crate) tunnels: Vec<Tunnels>,
    pub(crate) shutdown: CancellationToken,
    threads: Vec<thread::JoinHandle<()>>,
}

pub(crate) fn node(host: usize) -> NodeId {
    NodeId::from_bits((host as u128 + 1) << 80)
}

/// Address of the host's gateway (0) or of its container (1) in a network of the lab.
pub(crate) fn address(network: u8, host: usize, part: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, network, host as u8 + 1, part)
}

/// Second byte of the addresses in the encrypted network.
pub(crate) const ENCRYPTED: u8 = 100;

impl Lab {
    /// Starts the tunnels and waits until both hosts have their devices in their bridges.
    pub(crate) async fn start(workers: usize) -> Self {
        let hosts = Hosts::make(2);
        let shutdown = CancellationToken::new();
        let tls = Tls::new();
        let mut lab = Self {
            hosts,
            tunnels: Vec::new(),
            shutdown,
            threads: Vec::new(),
        };
        for host in 0..2 {
            lab.make_container(host, &bridge(NETWORK), ENCRYPTED);
            let tunnels = Tunnels::new(node(host), Arc::new(tls.clone()));
            tunnels.set(Arc::new(lab.view(host)));
            lab.tunnels.push(tunnels.clone());
            let tls = tls.clone();
            let shutdown = lab.shutdown.clone();
            let run = async move {
                tokio::select! {
                    () = tunnels.run(shutdown) => {}
                    () = tls.accept(&tunnels, node(1 - host)) => {}
                }
            };
            let namespace = NetworkNamespace::named(lab.hosts.namespace(host));
            lab.threads
                .push(namespace.spawn(move || block_on(workers, run)));
        }
        for host in 0..2 {
            let mut devices = lab.tunnels[host].devices();
            let made = devices.wait_for(|changes| *changes > 0);
            made.await.expect("the tunnels run");
            lab.plug(host, &tap(NETWORK, node(host)), &bridge(NETWORK), ENCRYPTED);
        }
        lab
    }

    pub(crate) fn view(&self, host: usize) -> View {
        let peer = 1 - host;
        let task = |host| NetworkTask {
            task_id: TaskId::from_bits(host as u128),
            node_id: node(host),
            address: address(ENCRYPTED, host, 1),
            is_ready: true,
            names: Vec::new(),
            presence: muster_types::network::Presence::default(),
            keep_for: Default::default(),
            is_member: false,
            role: None,
        };
        let mut view = View::empty(node(host));
        view.networks.push(NodeNetwork {
            id: NETWORK,
            name: "lab".to_owned(),
            number: 9_000_000,
            subnet: Subnet::around(address(ENCRYPTED, 0, 0), 16),
            gateway: address(ENCRYPTED, host, 0),
            node_address: String::new(),
            internal: false,
            encrypted: true,
            mtu: MTU,
            containers: Vec::new(),
            peers: vec![NetworkPeer {
                node_id: node(peer),
                node_address: format!("{}:{PORT}", self.hosts.address(peer)),
                gateway: address(ENCRYPTED, peer, 0),
            }],
        });
        view.services.push(NetworkService {
            network_id: NETWORK,
            service_id: ServiceId::from_bits(1),
            names: vec!["lab".to_owned()],
            virtual_address: None,
            tasks: vec![task(0), task(1)],
            stack: String::new(),
            member_names: Vec::new(),
            has_fixed_address: false,
            awaits_successor: false,
        });
        view
    }

    /// Makes a bridge on the host, and a namespace with one address that stands for a container.
    pub(crate) fn make_container(&self, host: usize, bridge: &str, network: u8) {
        let on = self.hosts.namespace(host);
        let gateway = address(network, host, 0);
        let own = address(network, host, 1);
        run(&format!(
            "ip -n {on} link add {bridge} address {} type bridge",
            mac(gateway)
        ));
        run(&format!("ip -n {on} addr add {gateway}/16 dev {bridge}"));
        run(&format!("ip -n {on} link set {bridge} up"));
        let port = BridgePort {
            outside: Some(on),
            bridge,
            cable: &format!("v{network}"),
            ethernet_address: ethernet_address(own),
            address: own,
            prefix: 16,
            gateway,
            mtu: MTU.into(),
        };
        port.create_namespace(&format!("{on}-{network}"));
    }

    /// Puts the device that leads to the other host into the bridge.
    pub(crate) fn plug(&self, host: usize, device: &str, bridge: &str, network: u8) {
        let on = self.hosts.namespace(host);
        run(&format!(
            "ip -n {on} link set {device} mtu {MTU} master {bridge} up"
        ));
        run(&format!(
            "bridge -n {on} link set dev {device} learning off flood off mcast_flood off bcast_flood \
             off neigh_suppress on"
        ));
        for part in [0, 1] {
            let remote = address(network, 1 - host, part);
            let mac = mac(remote);
            run(&format!(
                "bridge -n {on} fdb replace {mac} dev {device} master static"
            ));
            run(&format!(
                "ip -n {on} neigh replace {remote} lladdr {mac} dev {bridge} nud permanent"
            ));
        }
    }

    /// Returns the namespace of a container. It is removed with the host.
    pub(crate) fn container(&self, host: usize, network: u8) -> NetworkNamespace {
        NetworkNamespace::named(&format!("{}-{network}", self.hosts.namespace(host)))
    }

    /// Returns the names of the interfaces of a host.
    pub(crate) fn interfaces(&self, host: usize) -> String {
        run(&format!("ip -n {} -br link", self.hosts.namespace(host)))
    }

    pub(crate) fn stop(self) -> Hosts {
        self.shutdown.cancel();
        for thread in self.threads {
            thread.join().expect("no panic");
        }
        self.hosts
    }
}

fn mac(address: Ipv4Addr) -> String {
    format_ethernet_address(ethernet_address(address))
}

fn block_on(workers: usize, work: impl Future<Output = ()> + Send + 'static) {
    let mut builder = match workers {
        1 => tokio::runtime::Builder::new_current_thread(),
        _ => tokio::runtime::Builder::new_multi_thread(),
    };
    let runtime = builder.worker_threads(workers).enable_all().build();
    let runtime = runtime.expect("a runtime");
    runtime.block_on(async { tokio::spawn(work).await.expect("no panic") });
}

/// Mutual TLS over TCP with one certificate for both nodes.
#[derive(Clone)]
struct Tls {
    client: Arc<rustls::ClientConfig>,
    server: Arc<rustls::ServerConfig>,
}

impl std::fmt::Debug for Tls {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str("Tls")
    }
}

impl Tls {
    fn new() -> Self {
        let made = rcgen::generate_simple_self_signed(["lab".to_owned()]).expect("a certificate");
        let certificate = made.cert.der().clone();
        let key = || PrivateKeyDer::Pkcs8(made.signing_key.serialize_der().into());
        let mut roots = rustls::RootCertStore::empty();
        roots.add(certificate.clone()).expect("a certificate");
        let roots = Arc::new(roots);
        let mut provider = rustls::crypto::ring::default_provider();
        provider
            .cipher_suites
            .retain(|suite| suite.suite() == rustls::CipherSuite::TLS13_AES_128_GCM_SHA256);
        let provider = Arc::new(provider);
        let clients = rustls::server::WebPkiClientVerifier::builder_with_provider(
            Arc::clone(&roots),
            Arc::clone(&provider),
        );
        let server = rustls::ServerConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&[&rustls::version::TLS13])
            .expect("TLS 1.3")
            .with_client_cert_verifier(clients.build().expect("a root"))
            .with_single_cert(vec![certificate.clone()], key())
            .expect("a key");
        let client = rustls::ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&rustls::version::TLS13])
            .expect("TLS 1.3")
            .with_root_certificates(roots)
            .with_client_auth_cert(vec![certificate], key())
            .expect("a key");
        Self {
            client: Arc::new(client),
            server: Arc::new(server),
        }
    }

    async fn accept(&self, tunnels: &Tunnels, peer: NodeId) {
        let listener = TcpListener::bind(("0.0.0.0", PORT)).await;
        let listener = listener.expect("the port is free");
        loop {
            let (socket, _) = listener.accept().await.expect("a connection");
            prepare(&socket).expect("socket options");
            // The dialling side reports a failed handshake.
            if let Ok(link) = TlsLink::accept(socket, Arc::clone(&self.server)).await {
                tunnels.accept(peer, link);
            }
        }
    }
}

fn prepare(socket: &TcpStream) -> io::Result<()> {
    socket.set_nodelay(true)?;
    muster_network::limit_unsent_bytes(socket)?;
    let socket = socket2::SockRef::from(socket);
    let keepalive = socket2::TcpKeepalive::new()
        .with_time(SILENT_MAX / 2)
        .with_interval(SILENT_MAX / 2);
    socket.set_tcp_keepalive(&keepalive)?;
    socket.set_tcp_user_timeout(Some(SILENT_MAX))
}

impl LinkConnector for Tls {
    fn connect(&self, _node: NodeId, address: &str) -> BoxFuture<'static, io::Result<TlsLink>> {
        let client = self.client.clone();
        let address = address.to_owned();
        Box::pin(async move {
            let socket = TcpStream::connect(address).await?;
            prepare(&socket)?;
            let name = ServerName::try_from("lab").expect("a name");
            TlsLink::connect(socket, client, name).await
        })
    }
}
