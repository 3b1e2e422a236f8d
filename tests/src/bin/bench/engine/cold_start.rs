//! Time from the boot of a cluster's only host until its published port responds. The host is a set of namespaces,
//! so no kernel boots, and the page cache stays warm.

use std::{
    io::{Read, Write},
    net::{SocketAddr, TcpStream},
    path::Path,
    thread,
    time::{Duration, Instant},
};

use anyhow::ensure;
use muster_lab::{command::shell, machine::Disk, wait};
use muster_tests::{
    ledger,
    machines::{self, MachineCluster},
};

use super::EngineOptions;
use crate::spread;

const POLL_MS: u64 = 10;
const CONNECT_MAX: Duration = Duration::from_millis(50);
const RESPONSE_MAX: Duration = Duration::from_secs(20);
/// The client would otherwise repeat its ARP request only once a second while the host is off.
const FAST_ARP: &str =
    "for file in /proc/sys/net/ipv4/neigh/*/retrans_time_ms; do echo 10 >$file; done";

/// The calling thread must be in a network namespace of its own.
pub(super) fn run(binary: &str, size: EngineOptions) -> anyhow::Result<()> {
    machines::present().map_err(anyhow::Error::msg)?;
    let cluster = MachineCluster::boot(Path::new(binary), 1, Disk::Directory);
    shell(FAST_ARP, &[])?;
    ledger::push_busybox(&cluster);
    cluster.sh("muster service create --quiet --name web -p 8080:80 ledger-busybox:1");
    let address = SocketAddr::from((cluster.hosts.address(0), 8080));
    let mut seconds = Vec::new();
    for _ in 0..size.rounds {
        cluster.until("muster service ls | grep -q 1/1");
        cluster.power_off(0);
        let began = Instant::now();
        let client = thread::spawn(move || {
            wait::retry(POLL_MS, || request(address)).map(|()| began.elapsed())
        });
        cluster.power_on(0);
        seconds.push(client.join().expect("it does not panic")?.as_secs_f64());
    }
    println!("after a power cut, from the boot until a published port responds");
    println!("  embedded engine   {}", spread(&seconds, "s"));
    Ok(())
}

fn request(address: SocketAddr) -> anyhow::Result<()> {
    let mut stream = TcpStream::connect_timeout(&address, CONNECT_MAX)?;
    stream.set_read_timeout(Some(RESPONSE_MAX))?;
    stream.write_all(b"GET / HTTP/1.0\r\n\r\n")?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    ensure!(response.contains(" 200 "), "the response is {response:?}");
    Ok(())
}
