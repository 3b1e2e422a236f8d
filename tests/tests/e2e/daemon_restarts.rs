//! Published ports and mounted sockets while daemons are stopped, killed and upgraded.

use std::{
    fs,
    io::{Read, Write},
    net::{SocketAddr, TcpStream},
    os::unix::net::UnixStream,
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::Duration,
};

use muster_lab::{require, wait};
use muster_tests::{
    binary,
    busybox::{self, BusyboxCluster},
    daemon::Daemon,
};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};

const PORT: u16 = 7000;
const PROCESS: &str = "ingress-process";
const RESPONSE_MAX: Duration = Duration::from_secs(60);

fn connect(address: SocketAddr) -> TcpStream {
    let mut stream = TcpStream::connect(address).expect("the port is open");
    stream
        .set_read_timeout(Some(RESPONSE_MAX))
        .expect("a limit");
    echo(&mut stream);
    stream
}

fn echo(stream: &mut TcpStream) {
    let mut line = [0; 5];
    (stream.write_all(b"ping\n"))
        .and_then(|()| stream.read_exact(&mut line))
        .expect("an echo");
    assert_eq!(&line, b"ping\n");
}

fn wait_for_processes(daemon: &Daemon, count: usize) -> Vec<Pid> {
    wait::until("the number of ingress processes", || {
        let found = daemon.processes(PROCESS);
        if found.len() == count {
            Ok(found)
        } else {
            Err(found)
        }
    })
}

/// Sets the flag when it is dropped, also by a failed assertion.
pub(crate) struct SetOnDrop<'a>(pub(crate) &'a AtomicBool);

impl Drop for SetOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Runs a step while a client keeps opening connections. Returns their number.
fn under_load(addresses: [SocketAddr; 2], step: impl FnOnce()) -> usize {
    let is_done = AtomicBool::new(false);
    thread::scope(|scope| {
        let client = scope.spawn(|| {
            let addresses = addresses.into_iter().cycle();
            let open = addresses.take_while(|_| !is_done.load(Ordering::Relaxed));
            open.map(connect).count()
        });
        let done = SetOnDrop(&is_done);
        step();
        drop(done);
        client.join().expect("no connection fails")
    })
}

#[muster_lab::test(full(embedded), release(docker), lease = 300)]
fn connections_outlive_a_stop_a_crash_and_two_upgrades_of_each_daemon() {
    require!(busybox::present());
    let mut lab = BusyboxCluster::make(binary(), 2);
    assert_eq!(
        lab.cluster[1].processes(PROCESS),
        [],
        "nothing is published"
    );
    let rest = format!("HOST1 -p {PORT}:7 --init --health-tcp 7 IMAGE nc -ll -p 7 -e cat");
    lab.create("echo", &rest);
    // The connection to the first host makes a hop.
    let addresses = [0, 1].map(|host| SocketAddr::from((lab.hosts.address(host), PORT)));
    let mut sessions = addresses.map(connect);

    let count = under_load(addresses, || {
        for terminate in [Daemon::stop, Daemon::kill] {
            (0..2).for_each(|host| terminate(&mut lab.cluster[host]));
            drop(addresses.map(connect));
            sessions.iter_mut().for_each(echo);
            (0..2).for_each(|host| lab.cluster[host].restart());
        }
        for name in ["muster-next", "muster-last"] {
            let next = lab.hosts.dir().join(name);
            muster_tests::daemon::copy_binary(binary(), &next);
            for host in 0..2 {
                let node = &mut lab.cluster[host];
                let before = node.processes(PROCESS);
                node.stop();
                node.install(&next);
                node.restart();
                wait::until("the next ingress process", || {
                    let now = node.processes(PROCESS);
                    now.iter()
                        .any(|id| !before.contains(id))
                        .then_some(())
                        .ok_or(now)
                });
                sessions.iter_mut().for_each(echo);
            }
        }
    });
    println!("0 of {count} connections failed");

    // The first process has the sessions, and the second one has nothing left.
    wait_for_processes(&lab.cluster[1], 2);
    sessions.iter_mut().for_each(echo);
    drop(sessions);
    for (host, address) in addresses.into_iter().enumerate() {
        let last = wait_for_processes(&lab.cluster[host], 1)[0];
        kill(last, Signal::SIGKILL).expect("a process of this test");
        wait::until("the process to exit", || {
            let now = lab.cluster[host].processes(PROCESS);
            (!now.contains(&last)).then_some(()).ok_or(now)
        });
        // The daemon keeps the port open for the next process.
        connect(address);
    }
    lab.muster("service rm echo");
    wait_for_processes(&lab.cluster[0], 0);
}

#[muster_lab::test(full(embedded), release(docker))]
fn a_mounted_socket_outlives_the_daemon() {
    require!(busybox::present());
    let mut lab = BusyboxCluster::make(binary(), 1);
    let mount = "type=bind,source=/var/run/docker.sock,target=/docker.sock";
    lab.create(
        "tool",
        &format!("--mount {mount} --health-cmd true IMAGE sleep 987654"),
    );
    let node = &mut lab.cluster[0];
    let holder = wait_for_processes(node, 1)[0];
    wait::until("the process to hold the socket", || {
        let sockets = fs::read_to_string(format!("/proc/{holder}/net/unix")).unwrap_or_default();
        let mut mounted = sockets
            .lines()
            .filter(|line| line.ends_with("services/docker.sock"));
        let descriptors = fs::read_dir(format!("/proc/{holder}/fd")).expect("it runs");
        let held: Vec<_> = descriptors
            .filter_map(|entry| fs::read_link(entry.ok()?.path()).ok())
            .collect();
        let is_held = |line: &str| {
            let inode = line.split_whitespace().nth(6).unwrap_or_default();
            held.contains(&format!("socket:[{inode}]").into())
        };
        mounted.any(is_held).then_some(()).ok_or(held.len())
    });
    let container = muster_tests::daemon::processes_with(&["sleep", "987654"])[0];
    let socket = format!("/proc/{container}/root/docker.sock");
    for terminate in [Daemon::stop, Daemon::kill] {
        terminate(node);
        let mut stream = UnixStream::connect(&socket).expect("the socket accepts connections");
        stream
            .write_all(b"GET /_ping HTTP/1.0\r\n\r\n")
            .expect("a request");
        node.restart();
        let mut response = String::new();
        stream.read_to_string(&mut response).expect("a response");
        assert!(response.contains(" 200 "), "{response}");
    }
    node.ok(&["leave", "--force"]);
    wait_for_processes(node, 0);
}
