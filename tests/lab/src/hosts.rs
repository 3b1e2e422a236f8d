//! Test hosts as network namespaces on one bridge. Each host has its own address. A host can be
//! disconnected, be made deaf to another host in one direction, and be powered off.
//!
//! Names and addresses are unique to each run. A separate process waits for this process to exit
//! and removes the hosts, so they are removed however this process exits.

mod guardian;

use std::{
    io::{ErrorKind, Write},
    net::Ipv4Addr,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    thread,
    time::Duration,
};

use anyhow::Context;
use muster_child_daemon::{DaemonAddress, PORT};
use nix::sched::{CloneFlags, unshare};

use self::guardian::Guardian;
use crate::{
    command::{run, shell},
    namespace::{BridgePort, NetworkNamespace},
    require,
};

/// Last byte of the first host's address. The bridge has 1.
const FIRST: u8 = 11;
/// Limit for the sake of the machine. The network has addresses for more hosts.
const HOSTS_MAX: usize = 64;

#[derive(Debug)]
pub struct Hosts {
    run: String,
    /// A and B of the network 10.A.B.0/24.
    network: [u8; 2],
    hosts: Vec<Host>,
    guardian: Guardian,
}

#[derive(Debug)]
struct Host {
    namespace: String,
    /// The end of the host's veth pair that is attached to the bridge.
    cable: String,
}

/// Checks that this machine can make hosts.
pub fn present() -> Result<(), String> {
    require::root()?;
    [["ip", "-V"], ["iptables", "-V"], ["nsenter", "--version"]]
        .iter()
        .try_for_each(|words| require::command(words))
}

/// Moves this thread, and all threads and processes that it starts, into an empty network.
pub fn isolate() -> anyhow::Result<()> {
    unshare(CloneFlags::CLONE_NEWNET | CloneFlags::CLONE_NEWNS)
        .context("cannot create namespaces; run this command as root")?;
    shell(
        "mount --make-rprivate /; mkdir -p /run/netns; mount -t tmpfs netns /run/netns; ip link \
         set lo up",
        &[],
    )
    .map(drop)
}

impl Hosts {
    #[must_use]
    pub fn make(count: usize) -> Self {
        assert!(
            (1..=HOSTS_MAX).contains(&count),
            "between 1 and {HOSTS_MAX} hosts, not {count}"
        );
        let (id, dir) = claim(&std::env::temp_dir(), rand::random());
        let [high, low] = id.to_be_bytes();
        let run = format!("muster-{id:04x}");
        let guardian = Guardian::watch(&run, &bridge(&run), dir);
        let mut hosts = Self {
            run,
            network: [high, low],
            hosts: Vec::new(),
            guardian,
        };
        hosts.make_bridge();
        for number in 0..count {
            let host = hosts.make_host(number);
            hosts.hosts.push(host);
        }
        hosts
    }

    fn make_bridge(&self) {
        let bridge = bridge(&self.run);
        let [a, b] = self.network;
        run(&format!("ip link add {bridge} type bridge"));
        run(&format!("ip addr add 10.{a}.{b}.1/24 dev {bridge}"));
        // Without an address of its own, a bridge changes its address when ports come and go.
        run(&format!("ip link set {bridge} address 02:00:00:00:01:00"));
        run(&format!("ip link set {bridge} up"));
        // Docker configures the kernel to drop forwarded packets that are not Docker's own, on
        // bridges too.
        run(&format!(
            "iptables -w -I FORWARD -i {bridge} -o {bridge} -j ACCEPT"
        ));
    }

    fn make_host(&self, number: usize) -> Host {
        let namespace = format!("{}-{number}", self.run);
        let cable = format!("v{}-{number}", &self.run[7..]);
        let [a, b] = self.network;
        let port = BridgePort {
            outside: None,
            bridge: &bridge(&self.run),
            cable: &cable,
            ethernet_address: [2, 0, 0, 0, 0, u8::try_from(number).expect("few hosts")],
            address: self.address(number),
            prefix: 24,
            gateway: Ipv4Addr::new(10, a, b, 1),
            mtu: 1500,
        };
        port.create_namespace(&namespace);
        Host { namespace, cable }
    }

    /// Replaces the namespace of a host without processes, so it loses its interfaces and rules as in a reboot.
    pub fn renew(&self, host: usize) {
        run(&format!("ip link del {}", self.cable(host)));
        run(&format!("ip netns del {}", self.namespace(host)));
        self.make_host(host);
    }

    pub fn cable(&self, host: usize) -> &str {
        &self.hosts[host].cable
    }

    #[must_use]
    pub fn count(&self) -> usize {
        self.hosts.len()
    }

    #[must_use]
    pub fn address(&self, host: usize) -> Ipv4Addr {
        let [a, b] = self.network;
        let number = u8::try_from(host).expect("few hosts");
        Ipv4Addr::new(10, a, b, FIRST + number)
    }

    /// Returns the address of a daemon on a host. It listens on all of the host's addresses.
    #[must_use]
    pub fn place(&self, host: usize) -> DaemonAddress {
        DaemonAddress {
            prefix: NetworkNamespace::named(self.namespace(host))
                .prefix()
                .into(),
            listen: (Ipv4Addr::UNSPECIFIED, PORT).into(),
            address: (self.address(host), PORT).into(),
        }
    }

    /// Name of the host's namespace for `ip netns` and `nsenter`.
    #[must_use]
    pub fn namespace(&self, host: usize) -> &str {
        &self.hosts[host].namespace
    }

    /// Directory that belongs to this run.
    #[must_use]
    pub fn dir(&self) -> &Path {
        self.guardian.dir()
    }

    /// Builds a command that runs on the host. The caller starts it.
    #[must_use]
    pub fn command(&self, host: usize, executable: &str) -> Command {
        NetworkNamespace::named(self.namespace(host)).command(executable)
    }

    /// Removes the default routes, so no program on the hosts reaches a public server. `muster
    /// init` then needs an address.
    pub fn remove_routes_out(&self) {
        for host in 0..self.count() {
            let removed = self
                .command(host, "ip")
                .args(["route", "del", "default"])
                .status();
            assert!(removed.expect("ip runs").success());
        }
    }

    /// Disconnects the host from the network.
    pub fn cut(&self, host: usize) {
        run(&format!("ip link set {} down", self.cable(host)));
    }

    pub fn heal(&self, host: usize) {
        run(&format!("ip link set {} up", self.cable(host)));
    }

    /// Disconnects the host for the given time. The sleep is the fault itself and does not wait for
    /// a condition.
    pub fn cut_for(&self, host: usize, span: Duration) {
        self.cut(host);
        thread::sleep(span);
        self.heal(host);
    }

    /// Like [`Hosts::cut_for`], but the host's link stays up, as when a switch fails. Its kernel keeps the
    /// Ethernet addresses of its neighbours.
    pub fn drop_frames_for(&self, host: usize, span: Duration) {
        let cable = &self.hosts[host].cable;
        // One process makes both changes. The start of a second one would prolong the fault on a busy machine.
        let mut ip = Command::new("ip")
            .args(["-batch", "-"])
            .stdin(Stdio::piped())
            .spawn()
            .expect("ip runs");
        let mut commands = ip.stdin.take().expect("a pipe");
        // The kernel would enable a disabled port again at once.
        writeln!(commands, "link set {cable} nomaster").expect("ip reads");
        thread::sleep(span);
        writeln!(commands, "link set {cable} master {}", bridge(&self.run)).expect("ip reads");
        drop(commands);
        assert!(ip.wait().expect("ip exits").success());
    }

    /// Drops everything that `host` receives from `to`. The other direction still works.
    pub fn deafen(&self, host: usize, to: usize) {
        let rule = [
            "-A",
            "INPUT",
            "-s",
            &self.address(to).to_string(),
            "-j",
            "DROP",
        ]
        .map(str::to_owned);
        self.iptables(host, &rule);
    }

    /// Reverts every [`Hosts::deafen`] of this host.
    pub fn undeafen(&self, host: usize) {
        self.iptables(host, &["-F", "INPUT"].map(str::to_owned));
    }

    fn iptables(&self, host: usize, args: &[String]) {
        let output = self
            .command(host, "iptables")
            .arg("-w")
            .args(args)
            .output()
            .expect("iptables runs");
        assert!(
            output.status.success(),
            "iptables {args:?} on host {host}: {output:?}"
        );
    }

    /// Simulates a power failure. Disconnects the host, then kills all its processes, including
    /// those in its containers. The parent of a killed process still has to wait for it.
    pub fn power_off(&self, host: usize) {
        self.cut(host);
        guardian::kill_all(self.namespace(host));
    }
}

/// Claims a free ID by creating its directory, which the guardian removes last. Two runs with one ID would share
/// their network, and remove each other's hosts.
fn claim(parent: &Path, first: u16) -> (u16, PathBuf) {
    for id in (0..0x8000).map(|offset| first.wrapping_add(offset) | 0x8000) {
        let dir = parent.join(format!("muster-hosts-{id:04x}"));
        match std::fs::create_dir(&dir) {
            Ok(()) => return (id, dir),
            Err(error) => assert_eq!(error.kind(), ErrorKind::AlreadyExists, "{}", dir.display()),
        }
    }
    panic!("no ID is free; remove {}/muster-hosts-*", parent.display());
}

/// Returns the name of the bridge. The name of an interface has at most 15 characters.
fn bridge(run: &str) -> String {
    format!("b{}", run.trim_start_matches("muster-"))
}

#[cfg(test)]
mod tests {
    #[test]
    fn runs_that_draw_the_same_network_get_different_ones() {
        let dir = tempfile::tempdir().unwrap();
        let ids = [0xffff, 0xffff, 0x7fff].map(|drawn| super::claim(dir.path(), drawn).0);
        assert_eq!(ids, [0xffff, 0x8000, 0x8001]);
    }

    #[muster_lab::test(gate)]
    fn no_connection_passes_while_frames_are_dropped() {
        use std::{io::ErrorKind, net::TcpStream, thread, time::Duration};

        crate::require!(super::present());
        let hosts = super::Hosts::make(2);
        let closed = (hosts.address(1), 9).into();
        let responds = || {
            TcpStream::connect_timeout(&closed, Duration::from_millis(100))
                .is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused)
        };
        let wait = || {
            crate::wait::until("a response", || {
                responds().then_some(()).ok_or("no response")
            })
        };
        wait();
        // A stalled thread can miss the whole fault.
        crate::wait::until("a connection that is dropped", || {
            thread::scope(|scope| {
                let cut = scope.spawn(|| hosts.drop_frames_for(1, Duration::from_secs(2)));
                while responds() {
                    if cut.is_finished() {
                        return Err("the host has responded all the time");
                    }
                }
                Ok(())
            })
        });
        wait();
    }
}
