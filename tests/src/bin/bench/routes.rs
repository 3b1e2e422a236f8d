//! Routes beside other proxies. All of them run on one host, before the same nginx and with the same certificate.
//! It needs nginx, haproxy, traefik, caddy, wrk and h2load in `PATH`.

use std::{
    fs,
    io::{Read, Write},
    net::TcpStream,
    process::Stdio,
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, ensure};
use muster_lab::{hosts::Hosts, wait};
use muster_tests::{
    backup_store::output,
    busybox::ImageFiles,
    cluster::Cluster,
    daemon::Engine,
    routes::{connect, self_signed, trusting},
};

use crate::{spread, volume_data::mebibytes};

const PROXIES: [&str; 5] = ["muster", "nginx", "haproxy", "traefik", "caddy"];
const SERVERS: [&str; 5] = [
    "nginx -p . -c backend.conf",
    "nginx -p . -c nginx.conf",
    "haproxy -f haproxy.cfg",
    "traefik --configFile=traefik.yml",
    "caddy run",
];
const WORKLOADS: [(&str, &str); 5] = [
    (
        "HTTP/1.1, requests/s",
        "wrk -t1 -c64 --latency -dTIME http://localhost:808PROXY/small",
    ),
    (
        "HTTP/1.1 with TLS, requests/s",
        "wrk -t1 -c64 --latency -dTIME https://localhost:844PROXY/small",
    ),
    (
        "HTTP/2 with TLS, requests/s",
        "h2load -c8 -m8 -DTIME https://localhost:844PROXY/small",
    ),
    (
        "new TLS connections/s",
        "h2load --h1 -c500 -n500 https://localhost:844PROXY/small",
    ),
    (
        "download with TLS, MB/s",
        "curl -skf --http1.1 --noproxy '*' -o/dev/null -w'Bytes/sec: %{speed_download}' \
         https://localhost:844PROXY/large",
    ),
];
const IDLE_CONNECTIONS: usize = 10_000;

#[derive(clap::Args, Debug)]
pub(crate) struct RoutesOptions {
    /// Duration of each measurement
    #[arg(long, default_value_t = 3)]
    seconds: u32,
    #[arg(long, default_value_t = 3)]
    rounds: usize,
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
    output(&mut bench.shell(include_str!("routes/peers.sh")));
    for server in SERVERS {
        // The servers exit with their host.
        ensure!(
            bench
                .shell(&format!("{server} &"))
                .stdout(Stdio::null())
                .stderr(Stdio::null())
                .status()?
                .success()
        );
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
        routes(0, 4)
    ));
    for (number, proxy) in PROXIES.iter().enumerate() {
        let mut curl = bench.shell(&format!(
            "curl -skf --noproxy '*' https://localhost:844{number}/small"
        ));
        wait::until(proxy, || {
            curl.output()
                .is_ok_and(|output| output.status.success())
                .then_some(())
                .ok_or(())
        });
    }
    for (name, command) in WORKLOADS {
        println!("{name}");
        let medians = bench.measure(command, PROXIES.len())?;
        for (proxy, (rate, p99)) in PROXIES.iter().zip(&medians) {
            let best = medians.iter().map(|(rate, _)| *rate).fold(0.0, f64::max);
            let bar = "█".repeat((rate / best * 30.0) as usize);
            println!(
                "  {proxy:8}{bar:31}{rate:6.0}  muster/this {:.2}  {p99}",
                medians[0].0 / rate
            );
        }
    }
    bench.idle_connections(&certificate)?;
    let few = bench.measure(WORKLOADS[0].1, 1)?[0].0;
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
    println!(
        "5,000 routes are {:.2} times as fast as 5",
        bench.measure(WORKLOADS[0].1, 1)?[0].0 / few
    );
    Ok(())
}

impl Bench<'_> {
    fn muster(&self, line: &str) -> String {
        self.cluster[0].ok(&line.split(' ').collect::<Vec<_>>())
    }

    fn shell(&self, script: &str) -> std::process::Command {
        let mut command = self.hosts.command(0, "sh");
        command
            .args(["-ec", script])
            .current_dir(self.hosts.dir())
            .env("HOME", self.hosts.dir());
        command
    }

    /// Returns the median rate of each proxy, with the p99 of that round. The proxies take turns.
    fn measure(&self, command: &str, proxies: usize) -> anyhow::Result<Vec<(f64, String)>> {
        let mut results = vec![Vec::new(); proxies];
        for proxy in (0..self.options.rounds.max(1)).flat_map(|_| 0..proxies) {
            let said = output(
                &mut self.shell(
                    &command
                        .replace("TIME", &self.options.seconds.to_string())
                        .replace("PROXY", &proxy.to_string()),
                ),
            );
            ensure!(
                !said.contains("Non-2xx")
                    && (!said.contains("failed") || said.contains(" 0 failed")),
                "{said}"
            );
            let after =
                |label: &str, skipped| said.split_once(label)?.1.split_whitespace().nth(skipped);
            let number = |label, skipped| after(label, skipped)?.parse::<f64>().ok();
            let rate = number("Requests/sec:", 0)
                .or(number("finished in", 1))
                .or(number("Bytes/sec:", 0).map(|bytes| bytes / 1e6));
            results[proxy].push((
                rate.with_context(|| said.clone())?,
                after(" 99%", 0)
                    .map(|time| format!("p99 {time}"))
                    .unwrap_or_default(),
            ));
        }
        Ok(results
            .into_iter()
            .map(|mut rounds| {
                rounds.sort_by(|one, other| one.0.total_cmp(&other.0));
                rounds.swap_remove(rounds.len() / 2)
            })
            .collect())
    }

    /// Measures from the start of the command until the last node serves the route.
    fn propagation(&self) -> anyhow::Result<String> {
        let mut times = Vec::new();
        for _ in 0..5 {
            thread::sleep(Duration::from_millis(500));
            let (host, began) = (format!("n{}.test", rand::random::<u32>()), Instant::now());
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
        let (before, mut sockets) = (resident(), Vec::new());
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
