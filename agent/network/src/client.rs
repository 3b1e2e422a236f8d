//! The daemon's side of the network process: starts it when the node has networks, sends it the
//! view, and replaces it after an upgrade.

use std::{
    ffi::OsString,
    fmt,
    fs::File,
    io::{self, Write as _},
    os::unix::process::CommandExt,
    path::{Path, PathBuf},
    process::{self, Stdio},
    sync::Arc,
    time::Duration,
};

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
const START_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Size above which a start empties the log.
const LOG_BYTES_MAX: u64 = 1 << 20;

/// Delay after a failure.
const RETRY: Duration = Duration::from_secs(1);
/// Maximum time until a process of another version has taken over.
const TAKE_OVER_MAX: Duration = Duration::from_secs(10);

/// Command that starts a process beside the daemon: the network process or the ingress process.
#[derive(Clone)]
pub struct Command {
    pub program: PathBuf,
    pub args: Vec<OsString>,
    /// Standard input of the process. Secret, and short enough for a pipe.
    pub input: String,
}

impl Command {
    /// Starts the process, with its standard error in the file `log`.
    pub fn spawn(&self, log: &Path) -> io::Result<process::Child> {
        let log = open_log(log)?;
        let mut child = process::Command::new(&self.program)
            .args(&self.args)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(log)
            // Signals to the daemon's process group must not stop the process.
            .process_group(0)
            .spawn()?;
        // A process that exits without reading says why in its log.
        if let Some(mut stdin) = child.stdin.take() {
            let _ = stdin.write_all(self.input.as_bytes());
        }
        Ok(child)
    }
}

/// Opens the log of a process. The previous process may still write to it, or have left the cause of its crash there.
pub fn open_log(path: &Path) -> io::Result<File> {
    let log = File::options().create(true).append(true).open(path)?;
    if log.metadata()?.len() > LOG_BYTES_MAX {
        log.set_len(0)?;
    }
    Ok(log)
}

/// Omits the input.
impl fmt::Debug for Command {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Command")
            .field("program", &self.program)
            .field("args", &self.args)
            .finish_non_exhaustive()
    }
}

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
        let (wanted, status_sender) = (&mut self.wanted, &self.status);
        let receive_status = async {
            loop {
                let status: Status = protocol::receive(&mut reader).await?;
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
                protocol::send(&mut writer, &order).await?;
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
        protocol::send(&mut stream, &order(&wanted)).await?;
        let carried_out = async {
            loop {
                let status: Status = protocol::receive(&mut stream).await?;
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
        let message = timeout(START_MAX, protocol::receive_text(&mut stream)).await??;
        // Other versions may report other fields.
        let brief: BriefStatus = protocol::parse(&message)?;
        if brief.program == protocol::program() {
            Ok(ExistingProcess::Own(
                stream,
                Box::new(protocol::parse(&message)?),
            ))
        } else {
            Ok(ExistingProcess::Other(stream))
        }
    }

    async fn started(&self) -> io::Result<(UnixStream, Status)> {
        let mut child = self.command.spawn(&log_path(&self.dir))?;
        let socket = protocol::socket(&self.dir);
        let ready = async {
            loop {
                if let Ok(mut stream) = UnixStream::connect(&socket).await
                    && let Ok(status) = protocol::receive::<Status>(&mut stream).await
                    && status.program == protocol::program()
                {
                    return Ok((stream, status));
                }
                if let Some(exited) = child.try_wait()? {
                    let log = log_path(&self.dir);
                    let log = log.display();
                    return Err(io::Error::other(format!("it exited ({exited}); see {log}")));
                }
                sleep(START_POLL_INTERVAL).await;
            }
        };
        let started = timeout(START_MAX, ready).await;
        if !matches!(started, Ok(Ok(_))) {
            // Nobody would know of it.
            drop(child.kill());
        }
        // The process usually outlives this daemon. If it does not, it must not remain as a zombie.
        std::thread::Builder::new()
            .name("network".to_owned())
            .spawn(move || child.wait())?;
        started?
    }
}

/// Stops a process that has been replaced. It would also notice that itself, a moment later.
async fn stop_process(older: &mut UnixStream) {
    let exited = async {
        protocol::send(older, &DaemonRequest::Exit).await?;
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_message_of_a_crash_outlasts_the_next_start() {
        let log = tempfile::NamedTempFile::new().unwrap();
        let command = Command {
            program: "sh".into(),
            args: vec!["-c".into(), "cat >&2".into()],
            input: "crash\n".into(),
        };
        log.as_file().set_len(LOG_BYTES_MAX + 1).unwrap();
        for _ in 0..2 {
            command.spawn(log.path()).unwrap().wait().unwrap();
        }
        assert_eq!(std::fs::read_to_string(log).unwrap(), "crash\ncrash\n");
    }
}
