//! The user's file of contexts. Only the user can read it, because it may hold tokens.

use std::{
    collections::BTreeMap,
    fs,
    io::{self, Write},
    os::unix::fs::DirBuilderExt,
    path::PathBuf,
};

use muster_types::parse;
use serde::{Deserialize, Serialize};

use crate::{connect::Host, environment::CommandEnvironment, error::Error};

/// The context of this host's daemon. It is not in the file.
pub(crate) const DEFAULT: &str = "default";
const FILE_BYTES_MAX: usize = 1 << 20;

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ContextFile {
    pub(crate) current: Option<String>,
    pub(crate) contexts: BTreeMap<String, StoredContext>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct StoredContext {
    pub(crate) hosts: Vec<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) token: Option<String>,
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
        serde_json::from_str(&text).map_err(|error| {
            unreadable(format!(
                "its JSON is invalid in line {}, column {}",
                error.line(),
                error.column()
            ))
        })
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
        let write = || {
            let mut next = tempfile::NamedTempFile::new_in(&dir)?;
            writeln!(next, "{}", serde_json::to_string_pretty(&file)?)?;
            next.as_file().sync_all()?;
            Ok(next.persist(&path)?)
        };
        write().map(drop).map_err(unwritable)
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
        Ok(host)
    }
}
