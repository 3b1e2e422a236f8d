//! Routes beside other proxies. All of them run on one host, before the same nginx and with the same certificate.
//! A second host has the nginx of the workload `remote`.
//!
//! It needs nginx, curl, the chosen peers, and the clients of the chosen workloads (wrk, h2load) in `PATH`.
//! A short run is `bench routes --peers haproxy --workloads https,remote --rates-only`.

use std::{
    fs,
    io::{Read, Write},
    net::TcpStream,
    process::Stdio,
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, ensure};
use clap::ValueEnum;
use muster_lab::{hosts::Hosts, wait};
use muster_tests::{
    backup_store::output,
    busybox::ImageFiles,
    cluster::Cluster,
    daemon::Engine,
    routes::{connect, self_signed, trusting},
};

use crate::{spread, volume_data::mebibytes};

const IDLE_CONNECTIONS: usize = 10_000;

/// The discriminant is the last digit of the proxy's ports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Proxy {
    #[value(skip)]
    Muster,
    Nginx,
    Haproxy,
    Traefik,
    Caddy,
}

impl Proxy {
    fn command(self) -> Option<&'static str> {
        match self {
            Self::Muster => None,
            Self::Nginx => Some("nginx -p . -c nginx.conf"),
            Self::Haproxy => Some("haproxy -f haproxy.cfg"),
            Self::Traefik => Some("traefik --configFile=traefik.yml"),
            Self::Caddy => Some("caddy run"),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Workload {
    Http,
    Https,
    /// HTTPS to a task on another node, beside HAProxy only
    Remote,
    Http2,
    Handshakes,
    Download,
}

impl Workload {
    fn title(self) -> &'static str {
        match self {
            Self::Http => "HTTP/1.1, requests/s",
            Self::Https => "HTTP/1.1 with TLS, requests/s",
            Self::Remote => {
                "HTTP/1.1 with TLS to another node (only Muster encrypts the hop), requests/s"
            }
            Self::Http2 => "HTTP/2 with TLS, requests/s",
            Self::Handshakes => "new TLS connections/s",
            Self::Download => "download with TLS, MB/s",
        }
    }

    fn client(self, seconds: u32) -> String {
        match self {
            Self::Http | Self::Https | Self::Remote => {
                format!("wrk -t1 -c64 --latency -d{seconds}")
            }
            Self::Http2 => format!("h2load -c8 -m8 -D{seconds}"),
            Self::Handshakes => "h2load --h1 -c500 -n500".to_owned(),
            Self::Download => {
                "curl -skf --http1.1 --noproxy '*' -o/dev/null -w'Bytes/sec: %{speed_download}'"
                    .to_owned()
            }
        }
    }

    fn url(self, proxy: Proxy) -> String {
        let (origin, path) = match self {
            Self::Http => ("http://localhost:808", "small"),
            Self::Https | Self::Http2 | Self::Handshakes => ("https://localhost:844", "small"),
            Self::Remote if proxy == Proxy::Muster => ("https://localhost:844", "remote/small"),
            Self::Remote => ("https://localhost:845", "remote/small"),
            Self::Download => ("https://localhost:844", "large"),
        };
        format!("{origin}{}/{path}", proxy as u8)
    }
}

struct Measurement {
    rate: f64,
    /// Empty unless the client reports it.
    p99: String,
}

fn median(rounds: &[Measurement]) -> &Measurement {
    let mut sorted: Vec<&Measurement> = rounds.iter().collect();
    sorted.sort_by(|one, other| one.rate.total_cmp(&other.rate));
    sorted[sorted.len() / 2]
}

#[derive(clap::Args, Debug)]
pub(crate) struct RoutesOptions {
    /// Duration of each measurement
    #[arg(long, default_value_t = 3)]
    seconds: u32,
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// Proxies to compare with
    #[arg(
        long,
        value_enum,
        value_delimiter = ',',
        default_value = "nginx,haproxy,traefik,caddy"
    )]
    peers: Vec<Proxy>,
    #[arg(
        long,
        value_enum,
        value_delimiter = ',',
        default_value = "http,https,remote,http2,handshakes,download"
    )]
    workloads: Vec<Workload>,
    /// Leave out idle connections, the propagation of changes, and the 5,000 routes
    #[arg(long)]
    rates_only: bool,
}

struct Bench<'a> {
    cluster: Cluster,
    hosts: Hosts,
    options: &'a RoutesOptions,
}

pub(crate) fn run(binary: &str, options: &RoutesOptions) -> anyhow::Result<()> {
    let hosts = Hosts::make(3);
    let bench = Bench {
        cluster: Cluster::on(binary, &hosts, &Engine::Embedded, 3),
        hosts,
        options,
    };
    bench.hosts.remove_routes_out();
    let directory = bench.hosts.dir();
    let [certificate, key] = self_signed(directory, "bench", "DNS:localhost");
    output(
        bench
            .shell(0, include_str!("routes/peers.sh"))
            .env("REMOTE", bench.hosts.address(1).to_string()),
    );
    bench.start(0, "nginx -p . -c backend.conf")?;
    bench.start(1, "nginx -p . -c remote.conf")?;
    for server in options.peers.iter().copied().filter_map(Proxy::command) {
        bench.start(0, server)?;
    }
    fs::write(
        directory.join("box.tar"),
        ImageFiles::default()
            .into_image("box:1", &serde_json::json!({}))
            .archive("box:1")?,
    )?;
    bench.muster(&format!("image load {}/box.tar", directory.display()));
    bench.muster("cluster update --http-port 8080 --https-port 8440");
    bench.muster(&format!("cert add {certificate} {key}"));
    let routes = |prefix: usize, count| {
        (0..count)
            .map(|number| format!("--route h{number}.s{prefix}.test:9000"))
            .collect::<Vec<_>>()
            .join(" ")
    };
    // In the host's network, the task's port is that of the common backend.
    bench.muster(&format!(
        "service create --name web --network host --constraint node.id=={} --route \
         localhost:9000,tls=off {} box:1 sleep 9999",
        bench.cluster[0].node_id(),
        routes(0, 3)
    ));
    bench.muster(&format!(
        "service create --name remote --network host --constraint node.id=={} --route \
         localhost/remote:9000,tls=off box:1 sleep 9999",
        bench.cluster[1].node_id()
    ));
    for workload in &options.workloads {
        bench.compare(*workload)?;
    }
    if options.rates_only {
        return Ok(());
    }
    bench.idle_connections(&certificate)?;
    let rate = || {
        bench
            .rounds(Workload::Http, &[Proxy::Muster])
            .map(|results| median(&results[0]).rate)
    };
    let few = rate()?;
    println!("a change among 5 routes: {}", bench.propagation()?);
    for service in 1..=5 {
        bench.muster(&format!(
            "service create -d --replicas 0 {} box:1",
            routes(service, 999)
        ));
    }
    wait::until("the certificates", || {
        thread::sleep(Duration::from_secs(1));
        (!bench.muster("cert ls").contains("ordering"))
            .then_some(())
            .ok_or(())
    });
    println!("a change among 5,000 routes: {}", bench.propagation()?);
    println!("5,000 routes are {:.2} times as fast as 5", rate()? / few);
    Ok(())
}

impl Bench<'_> {
    fn muster(&self, line: &str) -> String {
        self.cluster[0].ok(&line.split(' ').collect::<Vec<_>>())
    }

    fn shell(&self, host: usize, script: &str) -> std::process::Command {
        let mut command = self.hosts.command(host, "sh");
        command
            .args(["-ec", script])
            .current_dir(self.hosts.dir())
            .env("HOME", self.hosts.dir());
        command
    }

    /// The server exits with its host.
    fn start(&self, host: usize, server: &str) -> anyhow::Result<()> {
        let program = server.split(' ').next().unwrap_or_default();
        let mut shell = self.shell(host, &format!("command -v {program}; {server} &"));
        let status = shell.stdout(Stdio::null()).stderr(Stdio::null()).status()?;
        ensure!(status.success(), "there is no {program}; install it");
        Ok(())
    }

    /// A ratio compares runs of the same round, because the speed of a machine changes.
    fn compare(&self, workload: Workload) -> anyhow::Result<()> {
        let mut proxies = self.options.peers.clone();
        proxies.retain(|peer| workload != Workload::Remote || *peer == Proxy::Haproxy);
        proxies.insert(0, Proxy::Muster);
        println!("{}", workload.title());
        let results = self.rounds(workload, &proxies)?;
        let best = results
            .iter()
            .map(|rounds| median(rounds).rate)
            .fold(0.0, f64::max);
        for (proxy, rounds) in proxies.iter().zip(&results) {
            let name = format!("{proxy:?}").to_lowercase();
            let Measurement { rate, p99 } = median(rounds);
            let bar = "█".repeat((rate / best * 30.0) as usize);
            println!("  {name:8}{bar:31}{rate:6.0}  {p99}");
            if *proxy != Proxy::Muster {
                let pairs = results[0].iter().zip(rounds);
                let ratios: Vec<f64> = pairs.map(|(own, peer)| own.rate / peer.rate).collect();
                println!(
                    "    muster/{name}: {} {ratios:.2?}",
                    spread(&ratios, "times")
                );
            }
        }
        Ok(())
    }

    /// Returns the rounds of each proxy. The proxies take turns, in reverse order in every second round.
    fn rounds(
        &self,
        workload: Workload,
        proxies: &[Proxy],
    ) -> anyhow::Result<Vec<Vec<Measurement>>> {
        for proxy in proxies {
            let url = workload.url(*proxy);
            let mut curl = self.shell(0, &format!("curl -sSkfI -m5 --noproxy '*' {url}"));
            wait::until(&url, || {
                let response = curl.output().expect("sh runs");
                response.status.success().then_some(()).ok_or(response)
            });
        }
        let mut results: Vec<Vec<Measurement>> = proxies.iter().map(|_| Vec::new()).collect();
        for round in 0..self.options.rounds.max(1) {
            let mut order: Vec<_> = proxies.iter().zip(&mut results).collect();
            if round % 2 == 1 {
                order.reverse();
            }
            for (proxy, rounds) in order {
                rounds.push(self.measure(workload, *proxy)?);
            }
        }
        Ok(results)
    }

    fn measure(&self, workload: Workload, proxy: Proxy) -> anyhow::Result<Measurement> {
        let client = workload.client(self.options.seconds);
        let url = workload.url(proxy);
        let said = output(&mut self.shell(0, &format!("{client} {url}")));
        ensure!(
            !said.contains("Non-2xx") && (!said.contains("failed") || said.contains(" 0 failed")),
            "{said}"
        );
        let after =
            |label: &str, skipped| said.split_once(label)?.1.split_whitespace().nth(skipped);
        let number = |label, skipped| after(label, skipped)?.parse::<f64>().ok();
        let rate = number("Requests/sec:", 0)
            .or(number("finished in", 1))
            .or(number("Bytes/sec:", 0).map(|bytes| bytes / 1e6));
        Ok(Measurement {
            rate: rate.with_context(|| said.clone())?,
            p99: after(" 99%", 0)
                .map(|time| format!("p99 {time}"))
                .unwrap_or_default(),
        })
    }

    /// Measures from the start of the command until the last node serves the route.
    fn propagation(&self) -> anyhow::Result<String> {
        let mut times = Vec::new();
        for _ in 0..5 {
            thread::sleep(Duration::from_millis(500));
            let host = format!("n{}.test", rand::random::<u32>());
            let began = Instant::now();
            self.muster(&format!(
                "service update -d --route-add {host}:9000,tls=off web"
            ));
            for node in 0..self.hosts.count() {
                while !responds(
                    &mut TcpStream::connect((self.hosts.address(node), 8080))?,
                    &host,
                )? {
                    ensure!(
                        began.elapsed() < wait::DEADLINE,
                        "the route does not arrive"
                    );
                    thread::sleep(Duration::from_millis(2));
                }
            }
            times.push(began.elapsed().as_secs_f64() * 1e3);
        }
        Ok(spread(&times, "ms"))
    }

    fn idle_connections(&self, certificate: &str) -> anyhow::Result<()> {
        use nix::sys::resource::{Resource::RLIMIT_NOFILE, getrlimit, setrlimit};
        getrlimit(RLIMIT_NOFILE).and_then(|(_, hard)| setrlimit(RLIMIT_NOFILE, hard, hard))?;
        let config = trusting(&fs::read_to_string(certificate)?);
        let resident = || mebibytes(self.cluster[0].processes("ingress-process")[0], "VmRSS:");
        let before = resident();
        let mut sockets = Vec::new();
        for _ in 0..IDLE_CONNECTIONS {
            let mut stream = connect(&config, "localhost", (self.hosts.address(0), 8440))?;
            ensure!(responds(&mut stream, "localhost").with_context(|| format!(
                "after {} connections; check `ulimit -Hn`",
                sockets.len()
            ))?);
            sockets.push(stream.sock);
        }
        thread::sleep(Duration::from_secs(12));
        let idle = resident();
        drop(sockets);
        thread::sleep(Duration::from_secs(3));
        println!(
            "{IDLE_CONNECTIONS} idle TLS connections: {before} MiB before, {idle} MiB with them, \
             {} MiB after",
            resident()
        );
        Ok(())
    }
}

fn responds(stream: &mut (impl Read + Write), host: &str) -> std::io::Result<bool> {
    let mut status = [0; 12];
    stream.write_all(format!("GET /small HTTP/1.1\r\nHost: {host}\r\n\r\n").as_bytes())?;
    stream
        .read_exact(&mut status)
        .map(|()| status.ends_with(b"200"))
}
