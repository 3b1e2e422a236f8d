//! Clients of a service with one task on a host that lost its power. The tasks are simulated. On
//! each host, the demo app stands in for its task.

use std::{
    fs,
    io::{self, BufRead, BufReader, Read, Write},
    net::{SocketAddr, TcpStream},
    os::unix::fs::PermissionsExt,
    process::{Child, Stdio},
    sync::mpsc,
    thread,
    time::Duration,
};

use muster_demo::image;
use muster_lab::{
    hosts::{self, Hosts},
    require, wait,
};
use muster_tests::{binary, cluster::Cluster, daemon::Engine};

const PUBLISHED: u16 = 8080;
const WORKER: usize = 3;
/// Far longer than any client is held. Only lost requests reach this limit.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);

struct App(Child);

impl App {
    fn start(hosts: &Hosts, host: usize) -> Self {
        let path = hosts.dir().join("demo-app");
        if !path.exists() {
            fs::write(&path, image::program()).expect("the app is written");
            fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).expect("the app may run");
        }
        let mut command = hosts.command(host, path.to_str().expect("a path of text"));
        command
            .env("VERSION", format!("on-{host}"))
            .stdin(Stdio::null())
            .stdout(Stdio::null());
        Self(command.spawn().expect("the app starts"))
    }
}

impl Drop for App {
    fn drop(&mut self) {
        // The process may have exited with its host.
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

/// A kept connection.
struct Client(BufReader<TcpStream>);

impl Client {
    fn connect(to: SocketAddr) -> io::Result<Self> {
        let stream = TcpStream::connect(to)?;
        stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
        stream.set_write_timeout(Some(RESPONSE_TIMEOUT))?;
        Ok(Self(BufReader::new(stream)))
    }

    /// Sends an endless request, and returns the error that aborted it.
    fn upload(mut self, begun: &mpsc::Sender<()>) -> io::Error {
        let stream = self.0.get_mut();
        let head = "POST / HTTP/1.1\r\nHost: web\r\nContent-Length: 1000000000000\r\n\r\n";
        let mut sent = stream.write_all(head.as_bytes());
        begun.send(()).expect("the test waits for it");
        while sent.is_ok() {
            sent = stream.write_all(&[b'x'; 1 << 16]);
        }
        sent.expect_err("the upload stops only with an error")
    }

    /// Sends a request and returns the host that responded.
    fn send(&mut self, request: &str) -> io::Result<String> {
        self.0.get_mut().write_all(request.as_bytes())?;
        let mut length = 0;
        let mut first = String::new();
        self.0.read_line(&mut first)?;
        loop {
            let mut line = String::new();
            self.0.read_line(&mut line)?;
            if let Some(bytes) = line.to_ascii_lowercase().strip_prefix("content-length:") {
                length = bytes.trim().parse().map_err(io::Error::other)?;
            }
            if line.trim().is_empty() {
                break;
            }
        }
        let mut body = vec![0; length];
        self.0.read_exact(&mut body)?;
        if !first.contains(" 200 ") {
            return Err(io::Error::other(first));
        }
        let body = String::from_utf8(body).map_err(io::Error::other)?;
        body.split(' ')
            .nth(1)
            .map(str::to_owned)
            .ok_or_else(|| io::Error::other(body.clone()))
    }
}

const GET: &str = "GET / HTTP/1.1\r\nHost: web\r\n\r\n";
const POST: &str = "POST / HTTP/1.1\r\nHost: web\r\nContent-Length: 2\r\n\r\nok";

#[muster_lab::test(full, failover)]
fn clients_of_a_host_without_power_are_served_elsewhere() {
    require!(hosts::present());
    let hosts = Hosts::make(4);
    let mut cluster = Cluster::on(binary(), &hosts, &Engine::Sim, 3);
    cluster.wait_ready(0);
    let _apps: Vec<App> = (0..hosts.count())
        .map(|host| App::start(&hosts, host))
        .collect();
    let publish = format!("{PUBLISHED}:{}", image::PORT);
    let create = [
        "service", "create", "--quiet", "--name", "web", "--mode", "global", "-p", &publish,
    ];
    cluster[0].ok(&[
        &create[..],
        &["--env", "MUSTER_SIM_ADDRESS=127.0.0.1", "sim:1"],
    ]
    .concat());
    cluster[0].wait_running("web", hosts.count());

    let ingress: SocketAddr = (hosts.address(0), PUBLISHED).into();
    let dead = format!("on-{WORKER}");
    // The ingress prefers the backend with the fewest connections. All connections are therefore
    // kept until two of them lead to the worker.
    let mut of_worker = Vec::new();
    let mut of_others = Vec::new();
    let (mut kept, uploading) = wait::until("two clients of the worker's task", || {
        let mut client = Client::connect(ingress).map_err(|error| error.to_string())?;
        let by = client.send(GET).map_err(|error| error.to_string())?;
        if by == dead {
            of_worker.push(client)
        } else {
            of_others.push(client)
        }
        if of_worker.len() == 2 {
            of_worker.pop().zip(of_worker.pop()).ok_or(by)
        } else {
            Err(by)
        }
    });
    let node = cluster[WORKER].node_id();
    let list_path = cluster[0].data_dir().join("agent/ingress.json");
    // The file lags behind the ingress. A list from before the worker's task would look like its loss.
    wait::until(
        "the stored list to have the worker",
        || match fs::read_to_string(&list_path) {
            Ok(list) if list.contains(&node) => Ok(()),
            other => Err(other),
        },
    );
    let (begun, has_begun) = mpsc::channel();
    let upload = thread::spawn(move || uploading.upload(&begun));
    has_begun.recv().expect("the upload begins");
    hosts.power_off(WORKER);
    cluster[WORKER].kill();
    wait::until(
        "the ingress to leave out the node that is down",
        || match fs::read_to_string(&list_path) {
            Ok(list) if !list.contains(&node) => Ok(()),
            other => Err(other),
        },
    );
    // Sends a request that must not be repeated, over a connection that has not noticed the
    // failure.
    let by = kept
        .send(POST)
        .expect("a response to the first request after the power failure");
    assert_ne!(by, dead);
    let upload_error = upload.join().expect("no panic");
    assert_ne!(
        upload_error.kind(),
        io::ErrorKind::WouldBlock,
        "the upload to the dead host hung until its timeout: {upload_error}"
    );
    for _ in 0..20 {
        let by = Client::connect(ingress)
            .and_then(|mut client| client.send(GET))
            .expect("a response");
        assert_ne!(by, dead);
    }
}
