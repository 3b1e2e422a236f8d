//! Names the user behind a call on the local socket, for the audit log.

use std::{
    collections::BTreeMap,
    fs, io,
    path::Path,
    pin::Pin,
    sync::Mutex,
    task::{Context, Poll},
};

use muster_manager::api::authorization::CallerName;
use muster_proto::v1;
use muster_types::lock::MutexExt;
use nix::unistd::User;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::UnixStream,
    time::timeout,
};
use tonic::{body::Body, transport::server::Connected};

use crate::host::Host;

/// Maximum time for which a request waits for its audit record.
const AUDIT_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(2);

/// Begins the authority of the daemon's own calls for a client of Docker's API. The client's user id follows.
pub(crate) const ON_BEHALF_OF: &str = "uid-";
/// Maximum number of users for which something is cached.
pub(crate) const USERS_MAX: usize = 64;

/// Returns `user@host`.
pub(crate) fn name(uid: u32) -> String {
    format!("{}@{}", user(uid), crate::member::hostname())
}

/// Adds the user who has logged in, if that is somebody else: `root@host (olga)`. The kernel keeps that id through
/// `sudo` and `su`.
fn name_with_login(uid: u32, process: &Path) -> String {
    let login = fs::read_to_string(process.join("loginuid")).ok();
    match login.and_then(|login| login.trim().parse().ok()) {
        Some(login) if login != uid && login != u32::MAX => {
            format!("{} ({})", name(uid), user(login))
        }
        Some(_) | None => name(uid),
    }
}

fn user(uid: u32) -> String {
    static NAMES: Mutex<BTreeMap<u32, String>> = Mutex::new(BTreeMap::new());
    let mut names = NAMES.locked();
    if names.len() > USERS_MAX {
        names.clear();
    }
    let user = names.entry(uid).or_insert_with(|| {
        User::from_uid(uid.into())
            .ok()
            .flatten()
            .map_or_else(|| uid.to_string(), |user| user.name)
    });
    user.clone()
}

/// The process at the other end of a connection.
#[derive(Clone, Debug)]
pub(crate) enum LocalPeer {
    /// This daemon, whose calls may be those of different users.
    Daemon {
        uid: u32,
    },
    Client(CallerName),
    Unknown,
}

/// A connection that names its peer once, because the peer's process id may be reused later.
#[derive(Debug)]
pub(crate) struct LocalConnection(pub(crate) UnixStream);

impl Connected for LocalConnection {
    type ConnectInfo = LocalPeer;

    fn connect_info(&self) -> LocalPeer {
        let Ok(peer) = self.0.peer_cred() else {
            return LocalPeer::Unknown;
        };
        let uid = peer.uid();
        LocalPeer::Client(CallerName(match peer.pid() {
            Some(pid) if pid == nix::unistd::getpid().as_raw() => return LocalPeer::Daemon { uid },
            Some(pid) => name_with_login(uid, format!("/proc/{pid}").as_ref()),
            None => name(uid),
        }))
    }
}

impl AsyncRead for LocalConnection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, into)
    }
}

impl AsyncWrite for LocalConnection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.0.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}

pub(crate) fn name_caller(mut request: http::Request<Body>) -> http::Request<Body> {
    let caller = match request.extensions_mut().remove() {
        Some(LocalPeer::Client(caller)) => caller,
        Some(LocalPeer::Daemon { uid }) => {
            let host = request.uri().host();
            let client = host.and_then(|host| host.strip_prefix(ON_BEHALF_OF)?.parse().ok());
            CallerName(name(client.unwrap_or(uid)))
        }
        Some(LocalPeer::Unknown) | None => return request,
    };
    request.extensions_mut().insert(caller);
    request
}

/// Describes a call that this host serves itself.
pub(crate) fn record<T>(
    request: &tonic::Request<T>,
    action: &str,
    object: &str,
) -> v1::AuditRecord {
    v1::AuditRecord {
        by: request
            .extensions()
            .get()
            .map(|CallerName(name)| name.clone())
            .unwrap_or_default(),
        action: action.to_owned(),
        object: object.to_owned(),
        result: v1::AuditResult::Ok.into(),
        ..Default::default()
    }
}

/// Sends the record to a manager. The call does not depend on that, because it may be what repairs the cluster.
pub(crate) async fn audit(host: &Host, record: v1::AuditRecord) {
    let by = record.by.clone();
    let action = record.action.clone();
    let Ok(Some(membership)) = timeout(AUDIT_TIMEOUT, host.membership()).await else {
        return;
    };
    let noted = tokio::spawn(async move {
        if let Err(error) = membership.managers.note_call(record).await {
            tracing::info!(by, action, %error, "no manager has taken the audit record of a call");
        }
    });
    drop(timeout(AUDIT_TIMEOUT, noted).await);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_the_daemon_calls_on_behalf_of_another_user() {
        let own = LocalConnection(UnixStream::pair().unwrap().0).connect_info();
        let other = LocalPeer::Client(CallerName(name(7)));
        for (peer, uid) in [(own, 3_999_999), (other, 7)] {
            let request = http::Request::post("http://uid-3999999/").extension(peer);
            let request = name_caller(request.body(Body::empty()).unwrap());
            assert_eq!(
                request.extensions().get::<CallerName>().unwrap().0,
                name(uid)
            );
        }
    }

    #[test]
    fn a_call_through_sudo_names_who_has_logged_in() {
        let process = tempfile::tempdir().unwrap();
        assert_eq!(name_with_login(0, process.path()), name(0));
        for (login, suffix) in [("0", ""), ("4294967295", ""), ("3999999", " (3999999)")] {
            fs::write(process.path().join("loginuid"), login).unwrap();
            assert_eq!(name_with_login(0, process.path()), name(0) + suffix);
        }
    }
}
