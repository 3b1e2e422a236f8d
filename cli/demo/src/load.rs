//! A small HTTP load generator that counts results. Half of its clients use one connection for all
//! their requests, the others open one for each request. They run until they are stopped.
//!
//! A request fails if no complete response with status 200 arrives. Requests are not retried.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use anyhow::{Context, bail};
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader},
    net::TcpStream,
    task::JoinSet,
};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Delay between two requests of one client. The load has to find dropped requests, not to use up
/// the machine's cores.
const INTERVAL: Duration = Duration::from_millis(2);
/// Maximum number of requests so that a load stops even if its caller forgets to stop it.
const REQUESTS_MAX: u64 = 1_000_000;
const RESPONSE_BYTES_MAX: u64 = 1 << 20;
const FAILURES_SHOWN_MAX: usize = 5;

/// Results of a load.
#[derive(Clone, Debug, Default)]
pub struct Tally {
    pub requests: u64,
    pub failed: u64,
    /// Messages of the first few failures.
    pub failures: Vec<String>,
    /// Start time of the latest request that failed.
    pub failed_last: Option<Instant>,
    /// Number of responses by body. The demo app's response contains its version and its container.
    pub responses: BTreeMap<String, u64>,
    pub slowest: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Connections {
    /// One connection for all requests of a client.
    Kept,
    /// One connection for each request.
    OneEach,
}

/// Sends one request after the other. The time between two requests is unlimited.
#[derive(Debug)]
pub struct Client {
    target: SocketAddr,
    connections: Connections,
    kept: Option<BufReader<TcpStream>>,
}

impl Client {
    #[must_use]
    pub fn new(target: SocketAddr, connections: Connections) -> Self {
        Self {
            target,
            connections,
            kept: None,
        }
    }

    /// Sends a GET for `/`. A kept connection that no longer works counts as a failure, and the
    /// next request opens a new one.
    pub async fn get(&mut self) -> anyhow::Result<String> {
        let response = tokio::time::timeout(
            REQUEST_TIMEOUT,
            request(self.target, "/", &mut self.kept, self.connections),
        )
        .await
        .unwrap_or_else(|_elapsed| Err(anyhow::anyhow!("no response within {REQUEST_TIMEOUT:?}")));
        if response.is_err() {
            self.kept = None;
        }
        response
    }
}

#[derive(Debug)]
struct LoadState {
    target: SocketAddr,
    stop: AtomicBool,
    sent: AtomicU64,
    tally: Mutex<Tally>,
}

/// A running load. Dropping it stops the clients.
#[derive(Debug)]
pub struct Load {
    shared: Arc<LoadState>,
    clients: JoinSet<()>,
}

impl Load {
    #[must_use]
    pub fn start(target: SocketAddr, clients: usize) -> Self {
        let kinds = [Connections::Kept, Connections::OneEach]
            .into_iter()
            .cycle()
            .take(clients);
        Self::of(target, kinds)
    }

    /// Starts one client for each given kind.
    #[must_use]
    pub fn of(target: SocketAddr, kinds: impl IntoIterator<Item = Connections>) -> Self {
        let shared = Arc::new(LoadState {
            target,
            stop: AtomicBool::new(false),
            sent: AtomicU64::new(0),
            tally: Mutex::new(Tally::default()),
        });
        let mut set = JoinSet::new();
        for connections in kinds {
            set.spawn(client(Arc::clone(&shared), connections));
        }
        Self {
            shared,
            clients: set,
        }
    }

    /// Returns the results so far.
    #[must_use]
    pub fn tally(&self) -> Tally {
        self.shared
            .tally
            .lock()
            .expect("no client panics with the tally")
            .clone()
    }

    /// Lets the current requests finish, then returns the results.
    pub async fn finish(mut self) -> Tally {
        self.shared.stop.store(true, Ordering::SeqCst);
        while self.clients.join_next().await.is_some() {}
        self.tally()
    }
}

async fn client(shared: Arc<LoadState>, connections: Connections) {
    let mut client = Client::new(shared.target, connections);
    while !shared.stop.load(Ordering::SeqCst)
        && shared.sent.fetch_add(1, Ordering::SeqCst) < REQUESTS_MAX
    {
        let began = Instant::now();
        let response = client.get().await;
        shared
            .tally
            .lock()
            .expect("no client panics with the tally")
            .count(response, began);
        tokio::time::sleep(INTERVAL).await;
    }
}

impl Tally {
    /// Adds the results of another load.
    pub fn add(&mut self, other: Tally) {
        self.requests += other.requests;
        self.failed += other.failed;
        self.failures.extend(other.failures);
        self.failures.truncate(FAILURES_SHOWN_MAX);
        self.failed_last = self.failed_last.max(other.failed_last);
        for (body, count) in other.responses {
            *self.responses.entry(body).or_default() += count;
        }
        self.slowest = self.slowest.max(other.slowest);
    }

    fn count(&mut self, response: anyhow::Result<String>, began: Instant) {
        self.requests += 1;
        self.slowest = self.slowest.max(began.elapsed());
        match response {
            Ok(body) => *self.responses.entry(body).or_default() += 1,
            Err(error) => {
                self.failed += 1;
                self.failed_last = self.failed_last.max(Some(began));
                if self.failures.len() < FAILURES_SHOWN_MAX {
                    self.failures.push(format!("{error:#}"));
                }
            }
        }
    }
}

/// Sends a GET for `/`.
pub async fn get(target: SocketAddr) -> anyhow::Result<String> {
    get_path(target, "/").await
}

/// Sends a GET for a path over a connection of its own.
pub async fn get_path(target: SocketAddr, path: &str) -> anyhow::Result<String> {
    let mut kept = None;
    let response = request(target, path, &mut kept, Connections::OneEach);
    tokio::time::timeout(REQUEST_TIMEOUT, response)
        .await
        .unwrap_or_else(|_elapsed| Err(anyhow::anyhow!("no response within {REQUEST_TIMEOUT:?}")))
}

async fn request(
    target: SocketAddr,
    path: &str,
    kept: &mut Option<BufReader<TcpStream>>,
    connections: Connections,
) -> anyhow::Result<String> {
    let mut stream = match kept.take() {
        Some(stream) => stream,
        None => BufReader::new(TcpStream::connect(target).await.context("cannot connect")?),
    };
    let connection_header = match connections {
        Connections::Kept => "keep-alive",
        Connections::OneEach => "close",
    };
    let head =
        format!("GET {path} HTTP/1.1\r\nHost: {target}\r\nConnection: {connection_header}\r\n\r\n");
    stream
        .get_mut()
        .write_all(head.as_bytes())
        .await
        .context("cannot send the request")?;
    let (body, stays_open) = read_response(&mut stream).await?;
    if connections == Connections::Kept && stays_open {
        *kept = Some(stream);
    }
    Ok(body)
}

/// Returns the body, and true if the server keeps the connection open.
async fn read_response(stream: &mut BufReader<TcpStream>) -> anyhow::Result<(String, bool)> {
    let mut line = String::new();
    let mut length = 0;
    let mut stays_open = true;
    if stream
        .read_line(&mut line)
        .await
        .context("the connection broke")?
        == 0
    {
        bail!("the connection was closed without a response");
    }
    if line.split(' ').nth(1) != Some("200") {
        bail!("responded with {:?}", line.trim_end());
    }
    loop {
        line.clear();
        if stream
            .read_line(&mut line)
            .await
            .context("the connection broke in the head of the response")?
            == 0
        {
            bail!("the connection was closed in the head of the response");
        }
        let header = line.trim_end().to_ascii_lowercase();
        if header.is_empty() {
            break;
        } else if let Some(value) = header.strip_prefix("content-length:") {
            length = value
                .trim()
                .parse()
                .context("the response's length is no number")?;
        } else if header == "connection: close" {
            stays_open = false;
        }
    }
    if length > RESPONSE_BYTES_MAX {
        bail!("the response is said to have {length} bytes");
    }
    let mut body = Vec::new();
    if stream
        .take(length)
        .read_to_end(&mut body)
        .await
        .context("the connection broke in the response")? as u64
        != length
    {
        bail!("the response was cut short");
    }
    Ok((
        String::from_utf8_lossy(&body).trim_end().to_owned(),
        stays_open,
    ))
}
