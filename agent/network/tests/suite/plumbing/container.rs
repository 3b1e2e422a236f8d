//! A namespace on a bridge, as an engine makes it, with a server for TCP and UDP that returns its own
//! name and the client's address.

use std::{
    fs,
    io::{self, BufRead, BufReader, Write},
    net::{IpAddr, Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream, UdpSocket},
    thread,
    time::Duration,
};

use muster_lab::{
    command,
    hosts::Hosts,
    namespace::{BridgePort, NetworkNamespace},
};
use muster_types::network::ethernet_address;
use socket2::SockRef;

use super::cluster::{MTU, bridge_of, gateway};

const PORT: u16 = 80;
/// Maximum time for a response that must come.
const TIMEOUT: Duration = Duration::from_secs(20);
/// Time in which a response would come if packets were not dropped.
const SILENCE: Duration = Duration::from_secs(1);
/// Maximum number of connections until each of two tasks has had one. The probability that one of
/// them has none is 2^-63.
const TRIES: usize = 64;

pub(crate) struct Container {
    pub(crate) namespace: String,
    pub(crate) address: Ipv4Addr,
}

/// Place of a container in a bridge.
pub(crate) struct Port<'a> {
    pub(crate) bridge: &'a str,
    pub(crate) address: Ipv4Addr,
    pub(crate) prefix: u8,
    pub(crate) gateway: Ipv4Addr,
    pub(crate) mtu: u32,
}

/// The name of the server's container, and the client as the server saw it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct EchoResponse {
    pub(crate) server: Ipv4Addr,
    pub(crate) client: IpAddr,
}

/// An open connection.
pub(crate) struct Connection(BufReader<TcpStream>);

impl Container {
    pub(crate) fn start(
        hosts: &Hosts,
        host: usize,
        network: usize,
        node: usize,
        address: Ipv4Addr,
    ) -> Self {
        let port = Port {
            bridge: &bridge_of(network),
            address,
            prefix: 16,
            gateway: gateway(network, node),
            mtu: MTU.into(),
        };
        Self::attach(hosts.namespace(host), &network.to_string(), port)
    }

    /// Starts a container whose name has this text in it.
    pub(crate) fn attach(host: &str, text: &str, port: Port<'_>) -> Self {
        let address = port.address;
        let [_, _, c, d] = address.octets();
        let namespace = format!("{host}-{text}-{c}-{d}");
        let port = BridgePort {
            outside: Some(host),
            bridge: port.bridge,
            cable: &format!("v{text}-{c}-{d}"),
            ethernet_address: ethernet_address(address),
            address,
            prefix: port.prefix,
            gateway: port.gateway,
            mtu: port.mtu,
        };
        port.create_namespace(&namespace);
        serve(&namespace, address);
        Self { namespace, address }
    }

    /// The host itself as a client.
    pub(crate) fn host(hosts: &Hosts, host: usize) -> Self {
        Self {
            namespace: hosts.namespace(host).to_owned(),
            address: hosts.address(host),
        }
    }

    /// Removes the container as an engine does.
    pub(crate) fn remove(self) {
        // Sockets of its server keep the namespace, but not its interface.
        run(&format!("-n {} link del eth0", self.namespace));
    }

    pub(crate) fn connect(&self, to: Ipv4Addr) -> io::Result<Connection> {
        self.connect_within((to, PORT), TIMEOUT)
    }

    fn connect_within(&self, to: (Ipv4Addr, u16), limit: Duration) -> io::Result<Connection> {
        let connect = move || {
            let stream = TcpStream::connect_timeout(&to.into(), limit)?;
            stream.set_read_timeout(Some(TIMEOUT))?;
            Ok(Connection(BufReader::new(stream)))
        };
        NetworkNamespace::named(&self.namespace).within(connect)
    }

    pub(crate) fn request(&self, to: Ipv4Addr) -> io::Result<EchoResponse> {
        self.connect(to)?.request()
    }

    pub(crate) fn request_at(&self, to: Ipv4Addr, port: u16) -> io::Result<EchoResponse> {
        self.connect_within((to, port), TIMEOUT)?.request()
    }

    pub(crate) fn is_dropped(&self, to: Ipv4Addr) -> bool {
        self.is_dropped_at(to, PORT)
    }

    pub(crate) fn is_dropped_at(&self, to: Ipv4Addr, port: u16) -> bool {
        let result = self.connect_within((to, port), SILENCE);
        result.is_err_and(|error| error.kind() == io::ErrorKind::TimedOut)
    }

    /// Connects until this server responds.
    pub(crate) fn connect_until(&self, to: Ipv4Addr, server: Ipv4Addr) -> Connection {
        (0..TRIES)
            .find_map(|_| {
                let mut connection = self.connect(to).expect("the service responds");
                let response = connection.request().expect("the service responds");
                (response.server == server).then_some(connection)
            })
            .unwrap_or_else(|| panic!("{server} gets no connections for {to}"))
    }

    /// Succeeds if this TCP counter of the container is above zero. The error has all counters.
    pub(crate) fn has_counted(&self, counter: &str) -> Result<(), String> {
        let read = || fs::read_to_string("/proc/thread-self/net/snmp");
        let counters = NetworkNamespace::named(&self.namespace).within(read);
        let counters = counters.expect("the kernel has counters");
        let lines: Vec<&str> = counters
            .lines()
            .filter(|line| line.starts_with("Tcp:"))
            .collect();
        let mut pairs = lines[0].split(' ').zip(lines[1].split(' '));
        if pairs.any(|(name, value)| name == counter && value != "0") {
            Ok(())
        } else {
            Err(lines.join("\n"))
        }
    }

    pub(crate) fn udp(&self, to: Ipv4Addr) -> UdpSocket {
        self.udp_at(to, PORT)
    }

    pub(crate) fn udp_at(&self, to: Ipv4Addr, port: u16) -> UdpSocket {
        let open = move || {
            let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
            socket.connect((to, port))?;
            socket.set_read_timeout(Some(TIMEOUT))?;
            io::Result::Ok(socket)
        };
        let socket = NetworkNamespace::named(&self.namespace).within(open);
        socket.expect("a socket")
    }
}

pub(crate) fn request_udp(socket: &UdpSocket) -> io::Result<EchoResponse> {
    socket.send(b"?")?;
    let mut buffer = [0; 100];
    let length = socket.recv(&mut buffer)?;
    Ok(parse_response(&String::from_utf8_lossy(&buffer[..length])))
}

impl Connection {
    pub(crate) fn request(&mut self) -> io::Result<EchoResponse> {
        self.0.get_mut().write_all(b"?\n")?;
        let mut line = String::new();
        self.0.read_line(&mut line)?;
        Ok(parse_response(&line))
    }

    /// Closes the connection with a reset.
    pub(crate) fn abort(self) -> io::Result<()> {
        SockRef::from(self.0.get_ref()).set_linger(Some(Duration::ZERO))
    }

    /// Closes the connection, and waits until the server has done so too.
    pub(crate) fn close(mut self) -> io::Result<()> {
        self.0.get_ref().shutdown(Shutdown::Write)?;
        self.0.read_line(&mut String::new()).map(drop)
    }
}

fn parse_response(text: &str) -> EchoResponse {
    let (server, client) = text.trim().split_once(' ').expect("two addresses");
    EchoResponse {
        server: server.parse().expect("an address"),
        client: client.parse().expect("an address"),
    }
}

/// Starts a server in the namespace.
pub(crate) fn serve(namespace: &str, name: Ipv4Addr) {
    let greet = move |client: SocketAddr| format!("{name} {}\n", client.ip());
    let any = (Ipv4Addr::UNSPECIFIED, PORT);
    let bind = || Ok((TcpListener::bind(any)?, UdpSocket::bind(any)?));
    let (tcp, udp) = NetworkNamespace::named(namespace)
        .within(bind)
        .expect("the port is free");
    thread::spawn(move || {
        let mut buffer = [0; 1];
        while let Ok((_, client)) = udp.recv_from(&mut buffer) {
            let _gone = udp.send_to(greet(client).as_bytes(), client);
        }
    });
    thread::spawn(move || {
        for stream in tcp.incoming().flatten() {
            thread::spawn(move || {
                let client = stream.peer_addr().expect("a client");
                let mut lines = BufReader::new(stream);
                while lines.read_line(&mut String::new()).is_ok_and(|n| n > 0) {
                    let _gone = lines.get_mut().write_all(greet(client).as_bytes());
                }
            });
        }
    });
}

/// Runs `ip`, which must succeed. Returns its output.
pub(crate) fn run(arguments: &str) -> String {
    command::run(&format!("ip {arguments}"))
}
