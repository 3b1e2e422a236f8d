//! Docker's API in front of a large cluster with simulated containers: time of the two large lists, cost of a
//! client that waits for a service, and memory over many requests.

use std::{
    io::{Read, Write},
    os::unix::net::UnixStream,
    path::{Path, PathBuf},
    thread,
    time::{Duration, Instant},
};

use anyhow::Context;
use muster_tests::daemon::{Daemon, Engine};
use serde_json::{Value, json};

use crate::{
    idle::{JIFFIES_PER_SECOND, jiffies, resident_mib},
    size, spread,
};

/// Time for all tasks to run after the last service was created.
const RUNNING_WITHIN: Duration = Duration::from_secs(600);
const POLL: Duration = Duration::from_secs(1);
/// Interval at which the docker command polls a service that it waits for.
const CLIENT_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Duration of each measurement of CPU time.
const WINDOW: Duration = Duration::from_secs(20);
/// Number of times that memory is read during the requests.
const READINGS: usize = 5;

#[derive(Clone, Copy, Debug, clap::Args)]
pub(crate) struct DockerApiOptions {
    #[arg(long, default_value_t = 1_000, value_parser = crate::bounded(1, 5_000))]
    services: u64,
    /// Number of tasks of each service
    #[arg(long, default_value_t = 10, value_parser = crate::bounded(1, 100))]
    tasks: u64,
    /// Number of times that each list is read
    #[arg(long, default_value_t = 50, value_parser = crate::bounded(1, 10_000))]
    rounds: u64,
    /// Number of small requests during which the memory is observed
    #[arg(long, default_value_t = 100_000, value_parser = crate::bounded(5, 10_000_000))]
    requests: u64,
}

pub(crate) fn run(binary: &str, of: DockerApiOptions) -> anyhow::Result<()> {
    let daemon = Daemon::cluster(binary, Engine::Sim);
    let api = Api(daemon.socket().with_file_name("docker.sock"));
    println!(
        "one manager with {} services and {} tasks",
        of.services,
        of.services * of.tasks
    );
    let mut first = String::new();
    for number in 0..of.services {
        let spec = json!({
            "Name": format!("service-{number}"),
            "Mode": {"Replicated": {"Replicas": of.tasks}},
            "TaskTemplate": {"ContainerSpec": {"Image": "sim:1", "Env": ["A=1", "B=2"]}},
        });
        let created = api.send("POST", "/services/create", &spec.to_string())?;
        if number == 0 {
            first = created["ID"]
                .as_str()
                .context("a response without an id")?
                .to_owned();
        }
    }
    wait_running(&api, of.services * of.tasks)?;

    read_lists(&api, &first, of.rounds)?;
    let idle = share_of_core(&daemon, || Ok(()))?;
    let filters = format!("%7B%22service%22%3A%5B%22{first}%22%5D%7D");
    let paths = [
        format!("/services/{first}"),
        format!("/tasks?filters={filters}"),
        "/nodes".to_owned(),
    ];
    let polled = share_of_core(&daemon, || {
        paths.iter().try_for_each(|path| api.get(path).map(drop))
    })?;
    println!("  idle                       {idle:.2} % of a core");
    println!(
        "  with a client that waits   {polled:.2} % of a core, {:.2} % more",
        polled - idle
    );

    print!("  resident over {} requests", of.requests);
    for reading in 0..=READINGS {
        print!("  {:.1}", resident_mib(&daemon)?);
        if reading < READINGS {
            for _ in 0..size(of.requests) / READINGS {
                api.get(&paths[0])?;
            }
        }
    }
    println!(" MiB");
    Ok(())
}

/// Prints the times of both lists: when all objects have to be written, after the change of one,
/// and when nothing has changed.
fn read_lists(api: &Api, changed: &str, rounds: u64) -> anyhow::Result<()> {
    for path in ["/services", "/tasks"] {
        for (what, before) in [
            ("written whole", Precondition::NewConfig),
            ("after a change", Precondition::Change),
            ("again", Precondition::Nothing),
        ] {
            let mut times = Vec::new();
            for round in 0..rounds {
                match before {
                    // Any service may name a config, so the daemon uses nothing that it has kept.
                    Precondition::NewConfig => {
                        let config =
                            json!({"Name": format!("{}-{round}", &path[1..]), "Data": "eA=="});
                        api.send("POST", "/configs/create", &config.to_string())?;
                    }
                    Precondition::Change => api.change(changed)?,
                    Precondition::Nothing => {}
                }
                let began = Instant::now();
                let response = api.get(path)?;
                times.push(began.elapsed().as_secs_f64() * 1_000.0);
                anyhow::ensure!(response.len() > 1_000, "{path} has a short response");
            }
            let what = format!("GET {path} {what}");
            println!("  {what:<32} {}", spread(&times, "ms"));
        }
    }
    Ok(())
}

fn wait_running(api: &Api, wanted: u64) -> anyhow::Result<()> {
    let deadline = Instant::now() + RUNNING_WITHIN;
    loop {
        let services: Value = serde_json::from_slice(&api.get("/services?status=true")?)?;
        let services = services.as_array().context("a response without a list")?;
        let running = services
            .iter()
            .filter_map(|service| service["ServiceStatus"]["RunningTasks"].as_u64());
        let running: u64 = running.sum();
        if running == wanted {
            return Ok(());
        }
        anyhow::ensure!(
            Instant::now() < deadline,
            "only {running} of {wanted} tasks run"
        );
        thread::sleep(POLL);
    }
}

/// Returns the CPU time of the daemon while `step` runs at a client's pace.
fn share_of_core(
    daemon: &Daemon,
    mut step: impl FnMut() -> anyhow::Result<()>,
) -> anyhow::Result<f64> {
    let before = jiffies(daemon)?;
    let began = Instant::now();
    while began.elapsed() < WINDOW {
        step()?;
        thread::sleep(CLIENT_POLL_INTERVAL);
    }
    let used = (jiffies(daemon)? - before) / JIFFIES_PER_SECOND;
    Ok(used / began.elapsed().as_secs_f64() * 100.0)
}

#[derive(Clone, Copy)]
enum Precondition {
    NewConfig,
    Change,
    Nothing,
}

struct Api(PathBuf);

impl Api {
    fn get(&self, path: &str) -> anyhow::Result<Vec<u8>> {
        exchange(&self.0, "GET", path, "")
    }

    /// Gives a service another label.
    fn change(&self, service: &str) -> anyhow::Result<()> {
        let mut read: Value = serde_json::from_slice(&self.get(&format!("/services/{service}"))?)?;
        let version = read["Version"]["Index"].take();
        let spec = &mut read["Spec"];
        spec["Labels"]["version"] = version.to_string().into();
        let path = format!("/services/{service}/update?version={version}");
        self.send("POST", &path, &spec.to_string()).map(drop)
    }

    fn send(&self, method: &str, path: &str, body: &str) -> anyhow::Result<Value> {
        Ok(serde_json::from_slice(&exchange(
            &self.0, method, path, body,
        )?)?)
    }
}

/// Version 1.0 of the protocol has no chunks, and the server closes the connection after its response.
fn exchange(socket: &Path, method: &str, path: &str, body: &str) -> anyhow::Result<Vec<u8>> {
    let mut connection = UnixStream::connect(socket)?;
    let length = body.len();
    write!(
        connection,
        "{method} /v1.41{path} HTTP/1.0\r\nHost: docker\r\nContent-Length: {length}\r\n\r\n{body}"
    )?;
    let mut response = Vec::new();
    connection.read_to_end(&mut response)?;
    let is_ok = response.starts_with(b"HTTP/1.0 20");
    let head = response.windows(4).position(|bytes| bytes == b"\r\n\r\n");
    let head = head.context("a response with unterminated headers")?;
    anyhow::ensure!(
        is_ok,
        "{method} {path}: {}",
        String::from_utf8_lossy(&response)
    );
    Ok(response.split_off(head + 4))
}
