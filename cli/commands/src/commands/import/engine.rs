//! A client of Docker Engine on a Swarm manager. The import makes all of its requests to Swarm through it.
//!
//! While the client exists, it locks the directory of the socket, so only one import runs on a host at a time. Every
//! request has a timeout, and every error says what the user can do about it.

use std::{
    fs::File,
    io,
    path::{Path, PathBuf},
    time::Duration,
};

use http::Method;
use hyper::body::Bytes;
use muster_dial::docker;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::swarm::{EngineError, EngineInfo, ObjectId};
use crate::{error::Error, format::text::one_line};

const CALL_TIMEOUT: Duration = Duration::from_secs(60);
const RESPONSE_BYTES_MAX: usize = 256 << 20;

#[derive(Debug)]
pub(super) struct SwarmEngine {
    socket: PathBuf,
    pub(super) node_id: String,
    pub(super) cluster_id: String,
    /// The locked directory of the socket. It is `None` if that directory cannot be opened.
    _lock: Option<File>,
}

impl SwarmEngine {
    /// Takes the lock, and checks that the engine is a Swarm manager.
    pub(super) async fn open(socket: &Path) -> Result<Self, Error> {
        let socket_dir = File::open(socket.with_file_name(".")).ok();
        if let Some(dir) = &socket_dir
            && let Err(std::fs::TryLockError::WouldBlock) = dir.try_lock()
        {
            return Err(Error::Failed(
                "another import runs on this host; wait for it".to_owned(),
            ));
        }
        let engine = Self {
            socket: socket.to_owned(),
            node_id: String::new(),
            cluster_id: String::new(),
            _lock: socket_dir,
        };
        let swarm = engine.get::<EngineInfo>("/info").await?.swarm;
        if !swarm.control_available {
            return Err(Error::Failed(
                "this Docker Engine is not a Swarm manager; run the command on one".to_owned(),
            ));
        }
        Ok(Self {
            node_id: swarm.node_id,
            cluster_id: swarm.cluster.id,
            ..engine
        })
    }

    /// Sends a request, and returns the body of its response. A `DELETE` also succeeds if the object does not exist.
    pub(super) async fn call(
        &self,
        method: Method,
        path: &str,
        body: Vec<u8>,
    ) -> Result<Bytes, Error> {
        let exchange =
            docker::exchange(&self.socket, method.clone(), path, body, RESPONSE_BYTES_MAX);
        let outcome = match tokio::time::timeout(CALL_TIMEOUT, exchange).await {
            Ok(outcome) => outcome,
            Err(elapsed) => Err(io::Error::from(elapsed)),
        };
        match outcome {
            Ok(response)
                if response.status().is_success()
                    || (response.status() == 404 && method == Method::DELETE) =>
            {
                Ok(response.into_body())
            }
            Ok(response) => {
                let error: EngineError =
                    serde_json::from_slice(response.body()).unwrap_or_default();
                Err(Error::Failed(format!(
                    "Docker Engine has rejected {method} {path}: {}; fix that, and repeat the \
                     command",
                    one_line(&error.message)
                )))
            }
            Err(error) => Err(Error::Failed(format!(
                "cannot reach Docker Engine at {}: {error}; run this as root on a Swarm manager, \
                 or use --docker-socket",
                self.socket.display()
            ))),
        }
    }

    async fn json<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        body: Vec<u8>,
    ) -> Result<T, Error> {
        let response = self.call(method, path, body).await?;
        serde_json::from_slice(&response).map_err(|_| {
            Error::Failed(format!(
                "{} does not respond like Docker Engine; check --docker-socket",
                self.socket.display()
            ))
        })
    }

    pub(super) async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, Error> {
        self.json(Method::GET, path, Vec::new()).await
    }

    /// Returns a list of objects. Docker responds with null instead of some empty lists.
    pub(super) async fn list<T: DeserializeOwned>(&self, path: &str) -> Result<Vec<T>, Error> {
        Ok(self.get::<Option<Vec<T>>>(path).await?.unwrap_or_default())
    }

    /// Creates an object, and returns its id.
    pub(super) async fn create(&self, path: &str, body: &Value) -> Result<String, Error> {
        let body = body.to_string().into_bytes();
        Ok(self.json::<ObjectId>(Method::POST, path, body).await?.id)
    }

    pub(super) async fn delete(&self, kind: &str, id: &str) -> Result<(), Error> {
        self.call(Method::DELETE, &format!("/{kind}/{id}"), Vec::new())
            .await
            .map(drop)
    }
}
