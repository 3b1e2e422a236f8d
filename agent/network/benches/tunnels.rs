//! Measures the encrypted tunnels beside a plain VXLAN between the same two hosts. Needs root and
//! iperf3.
//!
//! `cargo bench -p muster-network --bench tunnels -- ROUNDS SECONDS`

#[path = "../tests/tunnels/lab.rs"]
#[allow(dead_code, reason = "the integration test uses the rest")]
mod lab;

use std::{
    io::{Read, Write},
    net::{TcpListener, TcpStream},
    process::Stdio,
    thread,
    time::Instant,
};

use muster_lab::command::run;
use nix::sys::{
    resource::{UsageWho, getrusage},
    time::{TimeVal, TimeValLike},
};

use self::lab::{ENCRYPTED, Lab, address};

/// Second byte of the addresses in the network without encryption.
const PLAIN: u8 = 101;
const BRIDGE: &str = "plain";
const DEVICE: &str = "plainx";
const ECHO_PORT: u16 = 8007;
const ROUND_TRIPS: usize = 5_000;

fn main() {
    let mut arguments = std::env::args().skip(1).filter(|word| word != "--bench");
    let mut number = |default| arguments.next().map_or(default, |a| a.parse().expect(&a));
    let rounds: u32 = number(3);
    let seconds: u32 = number(4);
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let lab = runtime.block_on(Lab::start(2));
    for host in 0..2 {
        make_vxlan(&lab, host);
    }
    println!("Gbit/s            VXLAN   tunnel   ratio   CPU seconds per GB of the tunnels");
    for _ in 0..rounds {
        for streams in [1, 4] {
            let plain = measure(&lab, PLAIN, seconds, streams);
            let before = cpu_seconds();
            let tunnel = measure(&lab, ENCRYPTED, seconds, streams);
            let gigabytes = tunnel / 8.0 * f64::from(seconds);
            let cost = (cpu_seconds() - before) / gigabytes;
            let ratio = tunnel / plain;
            println!(
                "{streams} TCP stream(s)   {plain:5.2}    {tunnel:5.2}    {ratio:4.2}    {cost:4.2}"
            );
        }
    }
    for (name, network) in [("VXLAN", PLAIN), ("tunnel", ENCRYPTED)] {
        println!("{name}: round trip {} µs", round_trip(&lab, network));
    }
    drop(lab.stop());
}

fn make_vxlan(lab: &Lab, host: usize) {
    let on = lab.hosts.namespace(host);
    let own = lab.hosts.address(host);
    let remote = lab.hosts.address(1 - host);
    lab.make_container(host, BRIDGE, PLAIN);
    run(&format!(
        "ip -n {on} link add {DEVICE} type vxlan id 9000001 dstport 7377 local {own} remote {remote} \
         nolearning"
    ));
    lab.plug(host, DEVICE, BRIDGE, PLAIN);
}

/// Returns the received Gbit/s from the first host's container to the second one's.
fn measure(lab: &Lab, network: u8, seconds: u32, streams: u32) -> f64 {
    let mut server = lab
        .container(1, network)
        .command("iperf3")
        .args(["-s", "-1"])
        .stdout(Stdio::null())
        .spawn()
        .expect("iperf3 runs");
    let target = address(network, 1, 1);
    let line = format!("-J -c {target} -t {seconds} -P {streams}");
    let bits = loop {
        // The server needs a moment until it listens. Until then the client reports only an error.
        let mut client = lab.container(0, network).command("iperf3");
        let output = client.args(line.split(' ')).output().expect("iperf3 runs");
        let report: serde_json::Value = serde_json::from_slice(&output.stdout).expect("JSON");
        if let Some(bits) = report["end"]["sum_received"]["bits_per_second"].as_f64() {
            break bits;
        }
    };
    server.wait().expect("the server exits after one client");
    bits / 1e9
}

/// Returns the time that the threads of both ends have used, without that of iperf3. Other work on the
/// machine changes it less than the throughput.
fn cpu_seconds() -> f64 {
    let usage = getrusage(UsageWho::RUSAGE_SELF).expect("the numbers of this process");
    let seconds = |time: TimeVal| time.num_microseconds() as f64 / 1e6;
    seconds(usage.user_time()) + seconds(usage.system_time())
}

/// Returns the median time in microseconds for one byte there and back over TCP.
fn round_trip(lab: &Lab, network: u8) -> u128 {
    let target = address(network, 1, 1);
    let listener = lab
        .container(1, network)
        .within(|| TcpListener::bind(("0.0.0.0", ECHO_PORT)))
        .expect("the port is free");
    let server = thread::spawn(move || {
        let (mut client, _) = listener.accept().expect("a connection");
        client.set_nodelay(true).expect("a socket option");
        let mut byte = [0];
        while client.read_exact(&mut byte).is_ok() {
            client.write_all(&byte).expect("the client waits");
        }
    });
    let client = lab.container(0, network).spawn(move || {
        let mut server = TcpStream::connect((target, ECHO_PORT)).expect("a connection");
        server.set_nodelay(true).expect("a socket option");
        let once = |_| {
            let begun = Instant::now();
            let mut byte = [0];
            server.write_all(&byte).expect("the server waits");
            server.read_exact(&mut byte).expect("the server responds");
            begun.elapsed().as_micros()
        };
        let mut times: Vec<u128> = (0..ROUND_TRIPS).map(once).collect();
        times.sort_unstable();
        times[ROUND_TRIPS / 2]
    });
    let median = client.join().expect("no panic");
    server.join().expect("no panic");
    median
}
