//! The local socket. It is bound before anything else so that a second daemon fails immediately.

use std::{
    fs::{self, File},
    io::{self, ErrorKind},
    os::unix::{
        fs::{MetadataExt, PermissionsExt},
        net::UnixStream as StdUnixStream,
    },
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use anyhow::{Context, bail};
use hyper_util::rt::TokioIo;
use muster_agent::ingress::{SocketName, Sockets, process};
use nix::unistd::{Gid, Group};
use tokio::net::{UnixListener, UnixStream};
use tokio_stream::wrappers::UnixListenerStream;
use tonic::transport::{Channel, Endpoint};
use tower::service_fn;

use crate::{settings::Settings, storage::data_dir};

/// Maximum time that connected clients may delay the stop of the daemon.
pub(crate) const CLOSE_GRACE: Duration = Duration::from_secs(1);
/// Access for the owner and its group, as with Docker's socket. A process that can open the socket
/// can run anything as root.
const MODE: u32 = 0o660;
/// Mode of a new directory for a socket, whatever the daemon's umask is. The socket's own mode guards it.
const DIR_MODE: u32 = 0o755;
/// Group of the sockets, if there is such a group.
const GROUP: &str = "muster";

#[derive(Debug)]
pub(crate) struct Listener {
    path: PathBuf,
    /// Identifies the socket file so that another daemon's socket at the same path is not removed.
    inode: u64,
    listener: std::os::unix::net::UnixListener,
    /// The agent directory of the ingress processes that may hold the socket.
    agent_dir: Option<PathBuf>,
}

/// Returns the group whose members may use the sockets. Without a name, it is the group `muster`, if this host
/// has one.
pub(crate) fn group(named: Option<&str>) -> anyhow::Result<Option<Gid>> {
    let name = named.unwrap_or(GROUP);
    let found =
        Group::from_name(name).with_context(|| format!("cannot look up the group {name}"))?;
    match (found, named) {
        (Some(group), _) => Ok(Some(group.gid)),
        (None, None) => Ok(None),
        (None, Some(name)) => match group_from_getent(name) {
            Some(gid) => Ok(Some(gid)),
            None => bail!(
                "there is no group {name}; create it with `groupadd --system {name}`, or name \
                 another with --socket-group"
            ),
        },
    }
}

/// A static binary reads only `/etc/group`. `getent` also finds the groups of LDAP and other sources.
fn group_from_getent(name: &str) -> Option<Gid> {
    let output = std::process::Command::new("getent")
        .args(["group", "--", name])
        .output()
        .ok()?;
    let entry = String::from_utf8(output.stdout).ok()?;
    entry.split(':').nth(2)?.parse().ok().map(Gid::from_raw)
}

/// Like [`bind`], but continues with a socket that the ingress process has held since the last daemon. A
/// container that has mounted the file cannot reach a new one.
pub(crate) fn open(
    settings: &Settings,
    path: &Path,
    group: Option<Gid>,
) -> anyhow::Result<Listener> {
    let agent_dir = data_dir::agent(&settings.data_dir);
    let held = (fs::metadata(path).ok())
        .and_then(|file| Some((file.ino(), process::inherit(&agent_dir, &name(path))?)));
    let mut listener = match held {
        Some((inode, socket)) => {
            set_access(path, group)?;
            Listener {
                path: path.to_owned(),
                inode,
                listener: socket.into(),
                agent_dir: None,
            }
        }
        None => bind(path, group)?,
    };
    listener.agent_dir = Some(agent_dir);
    Ok(listener)
}

/// Returns further descriptors of the listeners, for the ingress process.
pub(crate) fn share<'a>(listeners: impl Iterator<Item = &'a Listener>) -> io::Result<Sockets> {
    let share = |it: &Listener| Ok((name(&it.path), Arc::new(it.listener.try_clone()?.into())));
    listeners.map(share).collect()
}

fn name(path: &Path) -> SocketName {
    SocketName::Unix(std::path::absolute(path).unwrap_or_else(|_| path.to_owned()))
}

fn set_access(path: &Path, group: Option<Gid>) -> anyhow::Result<()> {
    let shown = path.display();
    fs::set_permissions(path, fs::Permissions::from_mode(MODE))
        .with_context(|| format!("cannot protect {shown}"))?;
    if let Some(group) = group {
        std::os::unix::fs::chown(path, None, Some(group.as_raw()))
            .with_context(|| format!("cannot give {shown} to its group"))?;
    }
    Ok(())
}

/// Opens a socket. Without a group, it belongs to the one of this process.
pub(crate) fn bind(path: &Path, group: Option<Gid>) -> anyhow::Result<Listener> {
    let shown = path.display();
    let dir = path
        .parent()
        .filter(|dir| !dir.as_os_str().is_empty())
        .unwrap_or(Path::new("."));
    let unusable = || {
        format!(
            "cannot use the directory of the socket {shown}; run as root, or name another with \
             --socket"
        )
    };
    if !dir.exists() {
        fs::create_dir_all(dir).with_context(unusable)?;
        fs::set_permissions(dir, fs::Permissions::from_mode(DIR_MODE)).with_context(unusable)?;
    }
    // Lock the directory. If two daemons found the same old socket at once, the later one would remove
    // the new socket of the earlier one.
    let turn = File::open(dir).with_context(unusable)?;
    turn.lock().with_context(unusable)?;
    match StdUnixStream::connect(path) {
        Ok(_) => bail!(
            "another daemon listens on {shown}; stop it, or name another socket with --socket"
        ),
        // A daemon that was killed left the socket behind.
        Err(error) if error.kind() == ErrorKind::ConnectionRefused => {
            fs::remove_file(path)
                .with_context(|| format!("cannot remove the old socket {shown}"))?;
        }
        Err(_) => {}
    }
    let listener = std::os::unix::net::UnixListener::bind(path).with_context(|| {
        format!("cannot listen on the socket {shown}; run as root, or name another with --socket")
    })?;
    set_access(path, group)?;
    listener
        .set_nonblocking(true)
        .context("cannot use the socket without blocking")?;
    let inode = fs::metadata(path)
        .with_context(|| format!("cannot inspect the socket {shown}"))?
        .ino();
    Ok(Listener {
        path: path.to_owned(),
        inode,
        listener,
        agent_dir: None,
    })
}

impl Listener {
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the stream of new connections.
    pub(crate) fn incoming(&self) -> anyhow::Result<UnixListenerStream> {
        self.listener().map(UnixListenerStream::new)
    }

    pub(crate) fn listener(&self) -> anyhow::Result<UnixListener> {
        let listener = self.listener.try_clone().and_then(UnixListener::from_std);
        listener.with_context(|| format!("cannot take connections on {}", self.path.display()))
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        let is_held = |agent_dir| process::inherit(agent_dir, &name(&self.path)).is_some();
        // A missing socket is fine.
        if fs::metadata(&self.path).is_ok_and(|file| file.ino() == self.inode)
            && !self.agent_dir.as_deref().is_some_and(is_held)
        {
            drop(fs::remove_file(&self.path));
        }
    }
}

/// Returns a channel to this daemon's own services.
pub(crate) fn channel(socket: &Path) -> Channel {
    connect(Endpoint::from_static("http://localhost"), socket)
}

pub(crate) fn connect(endpoint: Endpoint, socket: &Path) -> Channel {
    let socket = socket.to_owned();
    endpoint.connect_with_connector_lazy(service_fn(move |_| {
        let socket = socket.clone();
        async move { UnixStream::connect(socket).await.map(TokioIo::new) }
    }))
}

#[cfg(test)]
mod tests {
    use socket2::{Domain, SockAddr, Type};

    use super::*;

    /// The socket never listens. A process that another test is starting could keep a listener open.
    fn leave_old_socket(path: &Path) {
        let socket = socket2::Socket::new(Domain::UNIX, Type::STREAM, None).unwrap();
        socket.bind(&SockAddr::unix(path).unwrap()).unwrap();
    }

    #[test]
    fn an_old_socket_is_replaced_and_a_live_one_is_not() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("sub/muster.sock");
        leave_old_socket(&dir.path().join("old"));
        fs::create_dir(dir.path().join("sub")).unwrap();
        fs::rename(dir.path().join("old"), &path).unwrap();
        let first = bind(&path, None).unwrap();
        assert!(
            format!("{:#}", bind(&path, None).unwrap_err()).contains("another daemon listens on")
        );
        drop(first);
        assert!(!path.exists());
    }

    #[test]
    fn a_socket_belongs_to_the_named_group() {
        let dir = tempfile::tempdir().unwrap();
        let own = Group::from_gid(nix::unistd::getgid())
            .unwrap()
            .expect("this process has a group");
        let group = group(Some(&own.name)).unwrap();
        assert_eq!(group, Some(own.gid));
        assert_eq!(group_from_getent(&own.name), group);
        let path = dir.path().join("muster.sock");
        let _socket = bind(&path, group).unwrap();
        let file = fs::metadata(&path).unwrap();
        assert_eq!((file.gid(), file.mode() & 0o777), (own.gid.as_raw(), MODE));
        let missing = super::group(Some("no-such-group")).unwrap_err().to_string();
        assert!(missing.contains("groupadd"), "{missing}");
    }

    #[test]
    fn only_its_own_socket_is_removed() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("muster.sock");
        let first = bind(&path, None).unwrap();
        fs::rename(&path, dir.path().join("aside")).unwrap();
        let second = bind(&path, None).unwrap();
        drop(first);
        assert!(path.exists());
        drop(second);
        assert!(!path.exists());
    }

    #[test]
    fn only_one_of_many_simultaneous_daemons_gets_an_old_socket() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("muster.sock");
        leave_old_socket(&path);
        let bound: Vec<_> = std::thread::scope(|scope| {
            let threads: Vec<_> = (0..8)
                .map(|_| scope.spawn(|| bind(&path, None).ok()))
                .collect();
            threads
                .into_iter()
                .filter_map(|thread| thread.join().unwrap())
                .collect()
        });
        assert_eq!(bound.len(), 1);
    }
}
