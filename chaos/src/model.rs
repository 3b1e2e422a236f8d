//! The effect of one write on one service. Histories are judged by this specification.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The environment of a service that exists.
pub(crate) type Env = BTreeMap<String, String>;

/// `None` means that the service does not exist.
pub(crate) type Service = Option<Env>;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Write {
    Create,
    SetEnv { key: String, value: String },
    Remove,
}

/// Reason why a write changed nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum WriteError {
    Exists,
    Missing,
    /// Does not show whether the service exists, for example because another change came first or
    /// the daemon is down.
    Other,
}

impl Write {
    /// Returns the service after the write, or the reason why the write changes nothing.
    pub(crate) fn on(&self, service: &Service) -> Result<Service, WriteError> {
        match (self, service) {
            (Write::Create, None) => Ok(Some(Env::new())),
            (Write::Create, Some(_)) => Err(WriteError::Exists),
            (Write::SetEnv { key, value }, Some(env)) => {
                let mut env = env.clone();
                env.insert(key.clone(), value.clone());
                Ok(Some(env))
            }
            (Write::Remove, Some(_)) => Ok(None),
            (Write::SetEnv { .. } | Write::Remove, None) => Err(WriteError::Missing),
        }
    }
}
