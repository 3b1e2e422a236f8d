//! The work of `muster cp` and `muster port-forward`, which looks like a command to its caller. The daemon does it
//! through the container's first process, so it is the same with both engines, and the image needs no program.
//!
//! The caller has the right to `exec`, and must not get the daemon's rights: paths resolve inside the container, and no
//! device or file of the kernel is opened.

pub mod copy_process;

use std::{
    fs::File,
    io::{self, BufWriter},
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream},
    os::{fd::OwnedFd, unix::net::UnixStream},
    path::Path,
    thread,
    time::Duration,
};

use async_trait::async_trait;
use bytes::BytesMut;
use futures_util::{StreamExt, stream};
use muster_archive::copy;
use muster_proto::v1::exec_input::begin::Builtin;
use rustix::{
    fs::{Mode, OFlags, ResolveFlags, openat2},
    io::Errno,
};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite},
    sync::{Mutex, oneshot},
};

use crate::{
    executor::{
        ContainerId, Executor, ExecutorError, Result,
        command::{AttachedCommand, CommandOutput, CommandProcess, TerminalSize},
    },
    usage::KernelPaths,
};

const BUFFER_BYTES: usize = 64 << 10;
/// The kernel gives up on a path with `..` if anything on the host is renamed meanwhile.
const OPEN_ATTEMPTS_MAX: usize = 100;
/// Maximum time for a connection inside the container. Only a full backlog or a firewall delays it.
const CONNECT_MAX: Duration = Duration::from_secs(5);

pub(super) async fn start(
    executor: &dyn Executor,
    container: &ContainerId,
    work: Builtin,
) -> Result<AttachedCommand> {
    let process = executor.process(container).await?;
    let started = match work {
        Builtin::ReadFiles(path) => read(container, process, path),
        Builtin::WriteFiles(files) => {
            let container = container.clone();
            in_thread(move |socket| {
                copy_process::run(&container, process, &files.path, &files.name, socket)
            })
        }
        Builtin::Connect(port) => connect(container, process, port).await,
    };
    started.map_err(|error| ExecutorError::Failed(error.to_string()))
}

/// Call it after a file of the process has been opened. The id may belong to a process of the host by then.
fn confirm(container: &ContainerId, process: u32) -> io::Result<()> {
    let groups = KernelPaths::default().groups(container, process);
    groups.map(drop).map_err(unreachable)
}

fn unreachable(error: io::Error) -> io::Error {
    io::Error::other(format!(
        "this node's daemon cannot reach into the container ({error}); check that the task runs, \
         and that the daemon runs as root beside its engine"
    ))
}

fn root_of(container: &ContainerId, process: u32) -> io::Result<File> {
    let root = File::open(format!("/proc/{process}/root")).map_err(unreachable)?;
    confirm(container, process).map(|()| root)
}

fn open_inside(root: &File, path: &Path, flags: OFlags) -> io::Result<OwnedFd> {
    let resolve = ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS;
    let flags = flags | OFlags::PATH | OFlags::CLOEXEC;
    let open = || openat2(root, path, flags, Mode::empty(), resolve);
    let mut attempts = std::iter::repeat_with(open).take(OPEN_ATTEMPTS_MAX);
    let opened = attempts.find(|opened| !matches!(opened, Err(Errno::AGAIN)));
    let found = File::from(opened.unwrap_or(Err(Errno::AGAIN))?);
    if muster_files::is_of_kernel(&found)? {
        return Err(io::Error::other(
            "it belongs to the kernel; use `muster exec SERVICE COMMAND` for it",
        ));
    }
    Ok(found.into())
}

fn read(container: &ContainerId, process: u32, path: String) -> io::Result<AttachedCommand> {
    let root = root_of(container, process)?;
    in_thread(move |socket| {
        let path = Path::new(&path);
        let source = open_inside(&root, path, OFlags::empty()).map_err(copy::at(path))?;
        let output = BufWriter::with_capacity(BUFFER_BYTES, socket);
        muster_images::directory::export_handle(&source.into(), output)
    })
}

/// The work exits by itself once the caller has gone, because its socket closes.
fn in_thread(
    work: impl FnOnce(&UnixStream) -> io::Result<()> + Send + 'static,
) -> io::Result<AttachedCommand> {
    let (own, other) = UnixStream::pair()?;
    own.set_nonblocking(true)?;
    let own = tokio::net::UnixStream::from_std(own)?;
    let (done, outcome) = oneshot::channel();
    thread::Builder::new()
        .name("cp".to_owned())
        .spawn(move || drop(done.send(work(&other))))?;
    Ok(attach(own, Some(outcome)))
}

async fn connect(container: &ContainerId, process: u32, port: u32) -> io::Result<AttachedCommand> {
    let port =
        u16::try_from(port).map_err(|_| io::Error::other(format!("{port} is not a port")))?;
    confirm(container, process)?;
    let dial = move || Ok((port != 0).then(|| dial(port)));
    let dialled = muster_network::namespace::run_in(process, dial).await;
    let dialled = dialled.map_err(unreachable)?;
    confirm(container, process)?;
    let Some(connection) = dialled.transpose()? else {
        return Ok(attach(tokio::io::empty(), None));
    };
    connection.set_nodelay(true)?;
    connection.set_nonblocking(true)?;
    Ok(attach(tokio::net::TcpStream::from_std(connection)?, None))
}

/// Tries the loopback, and then the other addresses of this thread's network namespace.
fn dial(port: u16) -> io::Result<TcpStream> {
    let own = nix::ifaddrs::getifaddrs()?;
    let own = own.filter_map(|one| Some(IpAddr::V4(one.address?.as_sockaddr_in()?.ip())));
    let attempt = |ip| TcpStream::connect_timeout(&SocketAddr::new(ip, port), CONNECT_MAX);
    attempt(Ipv4Addr::LOCALHOST.into()).or_else(|error| {
        let others = own.filter(|ip| !ip.is_loopback());
        let mut others = [Ipv6Addr::LOCALHOST.into()].into_iter().chain(others);
        others.find_map(|ip| attempt(ip).ok()).ok_or_else(|| {
            io::Error::other(format!(
                "the container accepts no connection at port {port} ({error}); check the port"
            ))
        })
    })
}

fn attach(
    socket: impl AsyncRead + AsyncWrite + Send + 'static,
    outcome: Option<oneshot::Receiver<io::Result<()>>>,
) -> AttachedCommand {
    let (reader, writer) = tokio::io::split(socket);
    // A thread that leaves input unread resets its socket. Its outcome says why.
    let has_outcome = outcome.is_some();
    let output = stream::unfold(reader, move |mut reader| async move {
        let mut bytes = BytesMut::with_capacity(BUFFER_BYTES);
        let piece = match reader.read_buf(&mut bytes).await {
            Ok(0) => return None,
            Ok(_) => Ok(CommandOutput::Stdout(bytes.freeze())),
            Err(_) if has_outcome => return None,
            Err(error) => Err(ExecutorError::Failed(error.to_string())),
        };
        Some((piece, reader))
    });
    AttachedCommand::Streams {
        input: Box::pin(writer),
        output: output.boxed(),
        process: Box::new(BuiltinProcess(Mutex::new(outcome))),
    }
}

#[derive(Debug)]
struct BuiltinProcess(Mutex<Option<oneshot::Receiver<io::Result<()>>>>);

#[async_trait]
impl CommandProcess for BuiltinProcess {
    async fn resize(&self, _size: TerminalSize) -> Result<()> {
        Ok(())
    }

    /// Closing the streams stops the work.
    fn signal(&self, _number: i32) -> io::Result<()> {
        Ok(())
    }

    async fn exit_code(&self) -> Result<i32> {
        let Some(outcome) = self.0.lock().await.take() else {
            return Ok(0);
        };
        let outcome = outcome.await.map_err(io::Error::other).flatten();
        let failed = |error: io::Error| ExecutorError::Failed(error.to_string());
        outcome.map(|()| 0).map_err(failed)
    }
}
