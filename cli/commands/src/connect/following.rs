//! Keeps a context with its cluster. Before a connection carries a request of the command, this module checks that the
//! host is in that cluster, and learns the managers from it.
//!
//! The check costs one round trip. A failure to learn or to store the managers never fails a command.

use std::{path::PathBuf, time::Duration};

use muster_proto::v1;
use tokio::time::timeout;

use super::{
    Daemon,
    context_file::{ContextFile, StoredContext},
    host::RemoteHost,
    known_cluster::KnownCluster,
    tls,
};
use crate::environment::{CommandEnvironment, ProcessEnvironment};

/// Maximum time for a daemon to report its membership.
const INFO_TIMEOUT: Duration = Duration::from_secs(15);
/// Maximum time for the list of nodes, which needs a leader.
const LIST_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone, Debug)]
pub(super) struct FollowedContext {
    path: Option<PathBuf>,
    name: String,
    hosts: Vec<String>,
    /// The value in the file when this command last read or wrote it.
    stored_cluster: Option<KnownCluster>,
    cluster: Option<KnownCluster>,
}

impl FollowedContext {
    pub(super) fn new(path: Option<PathBuf>, name: &str, stored: &StoredContext) -> Self {
        Self {
            path,
            name: name.to_owned(),
            hosts: stored.hosts.clone(),
            stored_cluster: stored.cluster.clone(),
            cluster: stored.cluster.clone(),
        }
    }

    pub(super) fn cluster_id(&self) -> Option<&str> {
        self.cluster.as_ref().map(|cluster| cluster.id.as_str())
    }

    pub(super) fn given_address(&self, node_id: &str) -> Option<RemoteHost> {
        self.cluster.as_ref()?.given_address(node_id)
    }

    pub(super) fn candidates(&self, given: &[RemoteHost]) -> Vec<RemoteHost> {
        match &self.cluster {
            Some(cluster) => cluster.candidates(given),
            None => given.to_vec(),
        }
    }

    /// Returns the reason if the command must not use this daemon. `is_only` says that there is no other address.
    pub(super) async fn check_and_learn(
        &mut self,
        remote: &RemoteHost,
        daemon: Daemon,
        is_only: bool,
    ) -> Result<(), String> {
        let member = match timeout(INFO_TIMEOUT, daemon.membership(false)).await {
            Ok(Ok(member)) => member,
            // The certificate has identified the server. The command's own request reports a token that is rejected.
            Ok(Err(_)) | Err(_) if !remote.is_ssh => return Ok(()),
            Ok(Err(_)) | Err(_) => {
                return Err("its daemon does not respond; run `muster info` there".to_owned());
            }
        };
        let Some(member) = self.check(member, is_only)? else {
            return Ok(());
        };

        let cluster = self
            .cluster
            .get_or_insert_with(|| KnownCluster::new(&member.cluster_id));
        cluster.last_used = Some(remote.url.clone());
        if !remote.is_learned && !tls::may_be_routed(remote) {
            cluster.set_given_address(&member.node_id, &remote.url);
        }
        let now = ProcessEnvironment.now().millis() / 1_000;
        if cluster.is_outdated(&member, now) {
            let mut control = daemon.control();
            let listed = timeout(LIST_TIMEOUT, control.list_nodes(v1::ListNodesRequest {})).await;
            if let Ok(Ok(response)) = listed {
                cluster.set_nodes(&member, &response.into_inner().nodes, now);
            }
        }
        self.store();
        Ok(())
    }

    /// Returns the membership of a manager to learn from. Returns `None` for a host without a working manager that is
    /// the only one: it rejects requests about the cluster, and `muster info` still shows its state.
    fn check(
        &self,
        member: Option<v1::Member>,
        is_only: bool,
    ) -> Result<Option<v1::Member>, String> {
        if let (Some(cluster), Some(member)) = (&self.cluster, &member)
            && cluster.id != member.cluster_id
        {
            return Err(format!(
                "it is in another cluster now, so the command was not sent; to use that cluster, run \
                 `muster context update {} ADDRESS`",
                self.name
            ));
        }
        let reason = match member {
            Some(member) if member.locked => "it is locked; run `muster unlock` there",
            Some(member) if member.manager => return Ok(Some(member)),
            Some(_) => "it is a worker",
            None => "it is in no cluster",
        };
        if is_only {
            Ok(None)
        } else {
            Err(reason.to_owned())
        }
    }

    /// Stores what was learned, unless another command has changed the context meanwhile.
    fn store(&mut self) {
        let Some(path) = &self.path else { return };
        if self.cluster == self.stored_cluster {
            return;
        }
        let mut is_unchanged = false;
        let written = ContextFile::try_change(path, |file| {
            if let Some(stored) = file.contexts.get_mut(&self.name)
                && stored.hosts == self.hosts
                && stored.cluster == self.stored_cluster
            {
                stored.cluster.clone_from(&self.cluster);
                is_unchanged = true;
            }
            is_unchanged
        });
        if written.is_ok() && is_unchanged {
            self.stored_cluster.clone_from(&self.cluster);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{fs, os::unix::fs::PermissionsExt, path::Path};

    use super::*;

    /// A file as version 0.3.0 writes it.
    const RELEASED_FILE: &str = r#"{"current": "prod", "contexts": {"prod": {"hosts": ["https://a:7443"], "token": "secret"}}}"#;

    /// Returns a context that was read from [`RELEASED_FILE`], and has then reached the cluster `one`.
    fn connected(path: Option<&Path>) -> FollowedContext {
        let file: ContextFile = serde_json::from_str(RELEASED_FILE).unwrap();
        let mut followed =
            FollowedContext::new(path.map(Path::to_owned), "prod", &file.contexts["prod"]);
        followed.cluster = Some(KnownCluster::new("one"));
        followed
    }

    fn manager(cluster_id: &str) -> v1::Member {
        v1::Member {
            cluster_id: cluster_id.to_owned(),
            manager: true,
            ..v1::Member::default()
        }
    }

    #[test]
    fn a_host_of_another_cluster_is_rejected_even_if_it_is_the_only_one() {
        let followed = connected(None);
        for is_only in [false, true] {
            assert!(
                followed
                    .check(Some(manager("one")), is_only)
                    .unwrap()
                    .is_some()
            );
            let reason = followed.check(Some(manager("two")), is_only).unwrap_err();
            assert!(reason.contains("another cluster"), "{reason}");
        }
    }

    #[test]
    fn a_host_without_a_working_manager_is_used_only_if_there_is_no_other() {
        let followed = connected(None);
        let worker = v1::Member {
            manager: false,
            ..manager("one")
        };
        let locked = v1::Member {
            locked: true,
            ..manager("one")
        };
        for member in [None, Some(worker), Some(locked)] {
            assert!(followed.check(member.clone(), false).is_err());
            assert_eq!(followed.check(member, true), Ok(None));
        }
    }

    #[test]
    fn a_released_file_gains_the_cluster_and_keeps_the_rest() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("contexts.json");
        fs::write(&path, RELEASED_FILE).unwrap();
        connected(Some(&path)).store();
        let file: ContextFile = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
        assert_eq!(file.name_of_cluster("one").unwrap(), "prod");
        assert_eq!(file.current.as_deref(), Some("prod"));
        assert_eq!(file.contexts["prod"].token.as_deref(), Some("secret"));
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o077, 0);
    }

    #[test]
    fn a_context_that_was_changed_or_removed_meanwhile_stays_so() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("contexts.json");
        for text in [
            "{}",
            r#"{"contexts": {"prod": {"hosts": ["ssh://b"]}}}"#,
            r#"{"contexts": {"prod": {"hosts": ["https://a:7443"], "cluster": {"id": "two"}}}}"#,
        ] {
            fs::write(&path, text).unwrap();
            connected(Some(&path)).store();
            assert_eq!(fs::read_to_string(&path).unwrap(), text);
        }
    }

    #[test]
    fn a_file_that_is_read_only_or_locked_stays_as_it_is() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("contexts.json");
        fs::write(&path, RELEASED_FILE).unwrap();
        let turn = fs::File::open(dir.path()).unwrap();
        turn.lock().unwrap();
        connected(Some(&path)).store();
        turn.unlock().unwrap();

        fs::set_permissions(&path, fs::Permissions::from_mode(0o400)).unwrap();
        connected(Some(&path)).store();
        assert_eq!(fs::read_to_string(&path).unwrap(), RELEASED_FILE);
    }
}
