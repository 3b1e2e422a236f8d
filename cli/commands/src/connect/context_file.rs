//! The user's file of contexts. Only the user can read it, because it may hold tokens.

use std::{
    collections::BTreeMap,
    fs,
    io::{self, Write},
    os::unix::fs::{DirBuilderExt, MetadataExt},
    path::{Path, PathBuf},
};

use muster_types::parse;
use serde::{Deserialize, Serialize};

use super::{Host, following::FollowedContext, known_cluster::KnownCluster};
use crate::{environment::CommandEnvironment, error::Error};

/// The context of this host's daemon. It is not in the file.
pub(crate) const DEFAULT: &str = "default";
const FILE_BYTES_MAX: usize = 1 << 20;

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ContextFile {
    pub(crate) current: Option<String>,
    pub(crate) contexts: BTreeMap<String, StoredContext>,
    #[serde(skip)]
    path: Option<PathBuf>,
}

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct StoredContext {
    /// The addresses that the user has given.
    pub(crate) hosts: Vec<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) token: Option<String>,
    /// `None` until the context has reached a manager.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) cluster: Option<KnownCluster>,
}

/// A node, and the address at which the user has reached it.
#[derive(Clone, Debug)]
pub(crate) struct KnownNode {
    pub(crate) id: String,
    pub(crate) address: String,
    pub(crate) is_manager: bool,
}

fn path(environment: &dyn CommandEnvironment) -> Option<PathBuf> {
    let below = |(name, rest)| {
        Some(
            PathBuf::from(environment.variable(name).filter(|dir| !dir.is_empty())?)
                .join(rest)
                .join("contexts.json"),
        )
    };
    [
        ("MUSTER_CONFIG", ""),
        ("XDG_CONFIG_HOME", "muster"),
        ("HOME", ".config/muster"),
    ]
    .into_iter()
    .find_map(below)
}

pub(crate) fn unknown(name: &str) -> Error {
    Error::Failed(format!(
        "there is no context {name:?}; `muster context ls` lists them, and `muster context add` adds one"
    ))
}

impl ContextFile {
    pub(crate) fn read(environment: &dyn CommandEnvironment) -> Result<Self, Error> {
        let Some(path) = path(environment) else {
            return Ok(Self::default());
        };
        let unreadable = |why: String| {
            Error::Failed(format!(
                "cannot read {}: {why}; repair or remove the file",
                path.display()
            ))
        };
        let text = match environment.read_at_most(&path, FILE_BYTES_MAX) {
            Ok(bytes) => parse::decode(&bytes).map_err(|error| unreadable(error.wrong))?,
            // A service's user often has a home that it cannot enter.
            Err(_) if !path.exists() => String::new(),
            Err(error) => return Err(unreadable(error.to_string())),
        };
        if text.trim().is_empty() {
            return Ok(Self::default());
        }
        // The parser's message could quote a token.
        let mut file: Self = serde_json::from_str(&text).map_err(|error| {
            unreadable(format!(
                "its JSON is invalid in line {}, column {}",
                error.line(),
                error.column()
            ))
        })?;
        file.path = Some(path);
        Ok(file)
    }

    /// Replaces the file at once. Two commands take turns.
    pub(crate) fn change(
        environment: &dyn CommandEnvironment,
        change: impl FnOnce(&mut Self) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let path = path(environment).ok_or_else(|| {
            Error::Failed(
                "HOME is not set; set MUSTER_CONFIG to a directory for the contexts".to_owned(),
            )
        })?;
        let path = path.canonicalize().unwrap_or(path);
        let unwritable = |error: io::Error| {
            Error::Failed(format!(
                "cannot write {}: {error}; set MUSTER_CONFIG to another directory",
                path.display()
            ))
        };
        let dir = path.with_file_name("");
        let turn = fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&dir)
            .and_then(|()| fs::File::open(&dir))
            .map_err(unwritable)?;
        turn.lock().map_err(unwritable)?;
        let mut file = Self::read(environment)?;
        change(&mut file)?;
        file.write(&path).map_err(unwritable)
    }

    /// Changes the file on behalf of a command that has another purpose, if `change` returns true. It does not wait for
    /// its turn, and does not replace a file that is read-only or another user's, as under sudo.
    pub(super) fn try_change(
        path: &Path,
        change: impl FnOnce(&mut Self) -> bool,
    ) -> io::Result<()> {
        let path = path.canonicalize()?;
        let metadata = fs::metadata(&path)?;
        if metadata.permissions().readonly() || metadata.uid() != nix::unistd::geteuid().as_raw() {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        let turn = fs::File::open(path.with_file_name(""))?;
        turn.try_lock()?;
        let text = parse::decode(&fs::read(&path)?).map_err(|_| io::ErrorKind::InvalidData)?;
        let mut file: Self = serde_json::from_str(&text)?;
        if change(&mut file) {
            file.write(&path)?;
        }
        Ok(())
    }

    fn write(&self, path: &Path) -> io::Result<()> {
        let mut next = tempfile::NamedTempFile::new_in(path.with_file_name(""))?;
        writeln!(next, "{}", serde_json::to_string_pretty(self)?)?;
        next.as_file().sync_all()?;
        next.persist(path)?;
        Ok(())
    }

    /// Returns the name of a context of this cluster, preferably the one in use.
    pub(crate) fn name_of_cluster(&self, cluster_id: &str) -> Option<String> {
        let mut names = self.current.iter().chain(self.contexts.keys());
        names
            .find(|name| {
                let stored = self.contexts.get(name.as_str());
                let cluster = stored.and_then(|stored| stored.cluster.as_ref());
                cluster.is_some_and(|cluster| cluster.id == cluster_id)
            })
            .cloned()
    }

    /// Fails if `name` is taken by another cluster. A context that has not reached a manager yet must have one of the
    /// addresses. `cluster_id` is `None` for a cluster that does not exist yet.
    pub(crate) fn check_name(
        &self,
        name: &str,
        cluster_id: Option<&str>,
        addresses: &[String],
    ) -> Result<(), Error> {
        if name == DEFAULT {
            return Err(Error::Usage(
                "the context default is built in; choose another name with --name".to_owned(),
            ));
        }
        let Some(stored) = self.contexts.get(name) else {
            return Ok(());
        };
        let is_same_cluster = match &stored.cluster {
            Some(cluster) => Some(cluster.id.as_str()) == cluster_id,
            None => stored.hosts.iter().any(|host| addresses.contains(host)),
        };
        if is_same_cluster {
            return Ok(());
        }
        Err(Error::Failed(format!(
            "context {name} belongs to another cluster; to add hosts to it, name one of its managers first; \
             for another cluster, choose a name with --name, or run `muster context rm {name}`"
        )))
    }

    /// Creates the context of a cluster, or adds nodes to it. It becomes the context in use if there is none.
    pub(crate) fn store_cluster(
        environment: &dyn CommandEnvironment,
        name: &str,
        cluster_id: &str,
        nodes: &[KnownNode],
    ) -> Result<(), Error> {
        Self::change(environment, |file| file.add_nodes(name, cluster_id, nodes))
    }

    fn add_nodes(
        &mut self,
        name: &str,
        cluster_id: &str,
        nodes: &[KnownNode],
    ) -> Result<(), Error> {
        let addresses: Vec<String> = nodes.iter().map(|node| node.address.clone()).collect();
        self.check_name(name, Some(cluster_id), &addresses)?;
        let stored = self.contexts.entry(name.to_owned()).or_default();
        let cluster = stored
            .cluster
            .get_or_insert_with(|| KnownCluster::new(cluster_id));
        for node in nodes {
            cluster.set_given_address(&node.id, &node.address);
            if node.is_manager && !stored.hosts.contains(&node.address) {
                stored.hosts.push(node.address.clone());
            }
        }
        if self.current.is_none() {
            self.current = Some(name.to_owned());
        }
        Ok(())
    }

    pub(crate) fn names(&self) -> Vec<String> {
        [DEFAULT.to_owned()]
            .into_iter()
            .chain(self.contexts.keys().cloned())
            .collect()
    }

    /// Returns the host of the named context, or else of the one in use.
    pub(crate) fn host(&self, name: Option<&str>) -> Result<Host, Error> {
        let Some(name) = name
            .or(self.current.as_deref())
            .filter(|name| *name != DEFAULT)
        else {
            return Ok(Host::usual());
        };
        let stored = self.contexts.get(name).ok_or_else(|| unknown(name))?;
        let invalid = |why| Error::Failed(format!("context {name}: {why}"));
        let mut host: Host = stored.hosts.join(",").parse().map_err(invalid)?;
        host.token = stored
            .token
            .as_deref()
            .map(str::parse)
            .transpose()
            .map_err(|why| invalid(format!("{why}")))?;
        host.context = Some(name.to_owned());
        host.followed = Some(Box::new(FollowedContext::new(
            self.path.clone(),
            name,
            stored,
        )));
        Ok(host)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(id: &str, is_manager: bool) -> KnownNode {
        KnownNode {
            id: id.to_owned(),
            address: format!("ssh://root@{id}"),
            is_manager,
        }
    }

    #[test]
    fn a_stored_cluster_gains_nodes_and_keeps_its_name() {
        let mut file = ContextFile::default();
        file.add_nodes("prod", "one", &[node("a", true), node("b", false)])
            .unwrap();
        file.add_nodes("prod", "one", &[node("a", true), node("c", true)])
            .unwrap();
        let host = file.host(None).unwrap();
        assert_eq!(host.to_string(), "ssh://root@a,ssh://root@c");
        assert_eq!(host.ssh_address("b", None).unwrap(), "ssh://root@b");
        assert_eq!(file.name_of_cluster("one").unwrap(), "prod");
        assert_eq!(file.name_of_cluster("two"), None);
        assert!(file.add_nodes("prod", "two", &[node("a", true)]).is_err());
        assert!(file.add_nodes(DEFAULT, "two", &[node("d", true)]).is_err());
    }

    #[test]
    fn a_context_without_a_cluster_is_recognised_by_its_addresses() {
        let text = r#"{"contexts": {"prod": {"hosts": ["ssh://root@a"]}}}"#;
        let mut file: ContextFile = serde_json::from_str(text).unwrap();
        assert!(file.add_nodes("prod", "one", &[node("b", true)]).is_err());
        assert!(file.add_nodes("prod", "one", &[node("a", true)]).is_ok());
    }
}
