//! The daemon's side of the network process: starts it when the node has networks, sends it the
//! view, and replaces it after an upgrade.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use muster_process::{Command, message, program};
use tokio::{
    net::{TcpStream, UnixStream},
    sync::watch,
    time::{Instant, sleep, timeout},
};
use tokio_util::sync::CancellationToken;
use tracing::{debug, info, warn};

use crate::{
    passed,
    protocol::{self, BriefStatus, DaemonRequest, Status},
    view::View,
};

/// Maximum time until a process that was started responds.
const START_MAX: Duration = Duration::from_secs(10);

/// Delay after a failure.
const RETRY: Duration = Duration::from_secs(1);
/// Maximum time until a process of another version has taken over.
const TAKE_OVER_MAX: Duration = Duration::from_secs(10);

/// A view with a number that grows with each change, and with each request to check the host
/// again.
#[derive(Clone, Debug)]
pub struct DesiredView {
    pub number: u64,
    pub view: Arc<View>,
}

/// The process that runs before this daemon needs one.
enum ExistingProcess {
    Nothing,
    Own(UnixStream, Box<Status>),
    /// It runs another executable.
    Other(UnixStream),
}

/// Keeps the process of this directory running while the node has networks.
#[derive(Debug)]
pub struct Client {
    pub dir: PathBuf,
    pub command: Command,
    pub wanted: watch::Receiver<DesiredView>,
    /// Latest state that the process has reported. `None` while it does not respond.
    pub status: watch::Sender<Option<Status>>,
}

/// Passes a connection of another node to the network process of this directory.
pub fn pass(dir: &Path, stream: &TcpStream) -> io::Result<()> {
    passed::pass(&protocol::peers_socket(dir), stream)
}

impl Client {
    /// Runs until `shutdown`. The process stays.
    pub async fn run(mut self, shutdown: CancellationToken) {
        tokio::select! {
            () = shutdown.cancelled() => {}
            () = self.keep() => {}
        }
    }

    async fn keep(&mut self) {
        let had_networks = !self.wanted.borrow().view.networks.is_empty();
        if had_networks && !self.is_running().await {
            info!(
                "the network process does not run, as after a restart of the host; starting it to \
                 restore bridges and nftables rules"
            );
        }
        loop {
            let has_networks = !self.wanted.borrow().view.networks.is_empty();
            // A process may be left from before, for networks that are gone by now.
            if has_networks || self.is_running().await {
                let begun = Instant::now();
                if let Err(error) = self.supervise().await {
                    self.status.send_replace(None);
                    let is_needed = !self.wanted.borrow().view.networks.is_empty();
                    if is_needed {
                        warn!(%error, "the network process does not respond; starting it again");
                    }
                    // A process that has worked for a while is replaced at once, because names stop
                    // without it.
                    if begun.elapsed() < RETRY {
                        sleep(RETRY).await;
                    }
                }
            } else if self.wanted.changed().await.is_err() {
                return;
            }
        }
    }

    async fn is_running(&self) -> bool {
        let socket = protocol::socket(&self.dir);
        UnixStream::connect(socket).await.is_ok()
    }

    /// Follows one process until its connection closes.
    async fn supervise(&mut self) -> io::Result<()> {
        let (stream, status) = match self.found().await? {
            ExistingProcess::Own(stream, status) => (stream, *status),
            ExistingProcess::Nothing => self.started().await?,
            ExistingProcess::Other(mut older) => {
                info!("the network process has another version; replacing it");
                let newer = self.taken_over().await;
                // A process without networks exits at once.
                if newer.is_ok() || self.wanted.borrow().view.networks.is_empty() {
                    stop_process(&mut older).await;
                }
                newer?
            }
        };
        let (mut reader, mut writer) = stream.into_split();
        let mut before = status.clone();
        for problem in &status.other_problems {
            warn!("networks of this host: {problem}");
        }
        self.status.send_replace(Some(status));
        let wanted = &mut self.wanted;
        let status_sender = &self.status;
        let receive_status = async {
            loop {
                let status: Status = message::receive(&mut reader).await?;
                for repaired in status.repairs.since(&before.repairs) {
                    info!("repaired on this host: {repaired}");
                }
                let problems = status.other_problems.iter();
                for problem in problems.filter(|problem| !before.other_problems.contains(problem)) {
                    warn!("networks of this host: {problem}");
                }
                before = status.clone();
                status_sender.send_replace(Some(status));
            }
        };
        let send_updates = async {
            loop {
                let order = order(&wanted.borrow_and_update());
                message::send(&mut writer, &order).await?;
                wanted.changed().await.map_err(io::Error::other)?;
            }
        };
        tokio::select! {
            exited = receive_status => exited,
            exited = send_updates => exited,
        }
    }

    /// Starts a process and waits until it has carried out the view.
    async fn taken_over(&self) -> io::Result<(UnixStream, Status)> {
        let (mut stream, _) = self.started().await?;
        let wanted = self.wanted.borrow().clone();
        message::send(&mut stream, &order(&wanted)).await?;
        let carried_out = async {
            loop {
                let status: Status = message::receive(&mut stream).await?;
                if status.number >= wanted.number {
                    return io::Result::Ok(status);
                }
            }
        };
        let status = timeout(TAKE_OVER_MAX, carried_out).await??;
        Ok((stream, status))
    }

    /// Finds a process of this directory.
    async fn found(&self) -> io::Result<ExistingProcess> {
        let Ok(mut stream) = UnixStream::connect(protocol::socket(&self.dir)).await else {
            return Ok(ExistingProcess::Nothing);
        };
        let message = timeout(START_MAX, message::receive_text(&mut stream)).await??;
        // Other versions may report other fields.
        let brief: BriefStatus = message::parse(&message)?;
        if brief.program == program() {
            Ok(ExistingProcess::Own(
                stream,
                Box::new(message::parse(&message)?),
            ))
        } else {
            Ok(ExistingProcess::Other(stream))
        }
    }

    async fn started(&self) -> io::Result<(UnixStream, Status)> {
        let socket = protocol::socket(&self.dir);
        let ready = || async {
            let mut stream = UnixStream::connect(&socket).await.ok()?;
            let status: Status = message::receive(&mut stream).await.ok()?;
            (status.program == program()).then_some((stream, status))
        };
        let log = log_path(&self.dir);
        self.command.start(&log, START_MAX, ready).await
    }
}

/// Stops a process that has been replaced. It would also notice that itself, a moment later.
async fn stop_process(older: &mut UnixStream) {
    let exited = async {
        message::send(older, &DaemonRequest::Exit).await?;
        // The kernel discards the request if this side closes the stream with unread messages.
        tokio::io::copy(older, &mut tokio::io::sink()).await
    };
    match timeout(TAKE_OVER_MAX, exited).await {
        Ok(Ok(_)) => {}
        Ok(Err(error)) => debug!(%error, "the replaced network process has already exited"),
        Err(_) => warn!("the replaced network process has not exited yet"),
    }
}

fn order(wanted: &DesiredView) -> DaemonRequest {
    DaemonRequest::Follow {
        number: wanted.number,
        view: wanted.view.clone(),
    }
}

fn log_path(dir: &Path) -> PathBuf {
    dir.join("network.log")
}
