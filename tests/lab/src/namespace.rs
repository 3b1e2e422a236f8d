//! Network namespaces of hosts and of containers.

use std::{
    fs::File,
    io,
    net::Ipv4Addr,
    path::{Path, PathBuf},
    process::Command,
    thread::{self, JoinHandle},
};

use nix::sched::{CloneFlags, setns};

use crate::command::run;

/// A network namespace, by its file.
#[derive(Clone, Debug)]
pub struct NetworkNamespace(PathBuf);

/// The connection of a namespace to a bridge. Inside, the interface is `eth0`.
#[derive(Clone, Copy, Debug)]
pub struct BridgePort<'a> {
    /// The namespace that has the bridge, or `None` for that of this thread.
    pub outside: Option<&'a str>,
    pub bridge: &'a str,
    /// The end of the veth pair that is attached to the bridge.
    pub cable: &'a str,
    pub ethernet_address: [u8; 6],
    pub address: Ipv4Addr,
    pub prefix: u8,
    pub gateway: Ipv4Addr,
    pub mtu: u32,
}

impl BridgePort<'_> {
    /// Creates a namespace at this port. If its name begins with that of a host, it is removed with the hosts.
    pub fn create_namespace(&self, name: &str) {
        let Self {
            bridge,
            cable,
            address,
            prefix,
            gateway,
            mtu,
            ..
        } = self;
        let ip = self
            .outside
            .map_or("ip".to_owned(), |outside| format!("ip -n {outside}"));
        let ethernet_address = format_ethernet_address(self.ethernet_address);
        for line in [
            format!("ip netns add {name}"),
            format!("{ip} link add {cable} type veth peer name eth0 netns {name}"),
            format!("{ip} link set {cable} master {bridge} up"),
            format!("ip -n {name} link set lo up"),
            format!("ip -n {name} link set eth0 address {ethernet_address} mtu {mtu} up"),
            format!("ip -n {name} addr add {address}/{prefix} dev eth0"),
            format!("ip -n {name} route add default via {gateway}"),
        ] {
            run(&line);
        }
    }
}

#[must_use]
pub fn format_ethernet_address(address: [u8; 6]) -> String {
    address.map(|byte| format!("{byte:02x}")).join(":")
}

impl NetworkNamespace {
    /// Takes the name that `ip netns` shows.
    #[must_use]
    pub fn named(name: &str) -> Self {
        Self(Path::new("/run/netns").join(name))
    }

    /// Takes the process's directory in `/proc`.
    #[must_use]
    pub fn of_process(dir: &Path) -> Self {
        Self(dir.join("ns/net"))
    }

    /// Does the work on a thread in the namespace, and waits for it. Sockets that it opens stay in the namespace.
    pub fn within<T: Send>(&self, work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
        thread::scope(|scope| {
            let inside = scope.spawn(|| self.enter().and_then(|()| work()));
            inside.join().expect("the work does not panic")
        })
    }

    /// Starts a thread in the namespace. Threads that it starts are there too.
    pub fn spawn<T: Send + 'static>(
        self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> JoinHandle<T> {
        thread::spawn(move || {
            self.enter().expect("root may enter the namespace");
            work()
        })
    }

    /// Builds a command that runs in the namespace. The caller starts it.
    #[must_use]
    pub fn command(&self, executable: &str) -> Command {
        let [enter, namespace] = self.prefix();
        let mut command = Command::new(enter);
        command.arg(namespace).arg(executable);
        command
    }

    /// Returns the beginning of a command line that runs in the namespace.
    pub(crate) fn prefix(&self) -> [String; 2] {
        ["nsenter".to_owned(), format!("--net={}", self.0.display())]
    }

    fn enter(&self) -> io::Result<()> {
        Ok(setns(File::open(&self.0)?, CloneFlags::CLONE_NEWNET)?)
    }
}
