//! Names the user behind a call on the local socket, for the audit log.

use std::{collections::BTreeMap, fs, path::Path, sync::Mutex};

use muster_manager::api::authorization::CallerName;
use muster_proto::v1;
use muster_types::lock::MutexExt;
use nix::unistd::User;
use tokio::time::timeout;
use tonic::{body::Body, transport::server::UdsConnectInfo};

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

pub(crate) fn name_caller(mut request: http::Request<Body>) -> http::Request<Body> {
    if let Some(peer) = request
        .extensions()
        .get::<UdsConnectInfo>()
        .and_then(|info| info.peer_cred)
    {
        let is_own = peer.pid() == Some(nix::unistd::getpid().as_raw());
        let client = request
            .uri()
            .host()
            .filter(|_| is_own)
            .and_then(|host| host.strip_prefix(ON_BEHALF_OF)?.parse().ok());
        let name = match peer.pid().filter(|_| !is_own) {
            Some(pid) => name_with_login(peer.uid(), format!("/proc/{pid}").as_ref()),
            None => name(client.unwrap_or(peer.uid())),
        };
        request.extensions_mut().insert(CallerName(name));
    }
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
    let (by, action) = (record.by.clone(), record.action.clone());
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
