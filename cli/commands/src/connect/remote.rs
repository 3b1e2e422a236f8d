//! Tries the managers of a remote host in turn, at the start and whenever the connection is lost.

use std::{sync::Arc, time::Duration};

use futures_util::{FutureExt, future::BoxFuture};
use http::{Request, Response, Uri};
use muster_proto::{
    access_token::PrintedToken,
    metadata::{NEXT_MANAGER_METADATA, NO_MANAGER_METADATA},
};
use tokio::sync::Mutex;
use tonic::{Status, body::Body};

use super::{
    Daemon, Host, Transport,
    connection::{Connection, DialFailure},
    following::FollowedContext,
    host::RemoteHost,
    ssh, tls,
};
use crate::error::{Error, NoManager};

/// Delay before a further connection. Servers ban clients that fail in quick succession.
const RECONNECT_DELAY: Duration = Duration::from_secs(1);

/// The addresses of a command, and its current connection.
struct Dialer {
    remotes: Vec<RemoteHost>,
    token: Option<PrintedToken>,
    is_batch: bool,
    followed: Option<Box<FollowedContext>>,
    connection: Option<Connection>,
}

pub(super) async fn connect(host: &Host) -> Result<Daemon, Error> {
    if host.uses_token() && host.token.is_none() {
        return Err(Error::Usage(format!(
            "{host} needs a token; set MUSTER_TOKEN to one from `muster token create`"
        )));
    }
    let mut dialer = Dialer {
        remotes: host.remotes.clone(),
        token: host.token,
        is_batch: host.is_batch,
        followed: host.followed.clone(),
        connection: None,
    };
    // Boxed, because every command's future contains this one.
    let connection = dialer.dial().boxed().await.map_err(|why| {
        Error::Failed(match &host.context {
            Some(name) if host.followed.is_some() => format!(
                "{why}\ncontext {name} knows no other manager; if there is one, name it with \
                 `muster context update {name} ADDRESS`"
            ),
            Some(_) | None => why.to_string(),
        })
    })?;
    dialer.connection = Some(connection);
    // A prompt would appear in the middle of the command's output.
    dialer.is_batch = true;

    let dialer = Arc::new(Mutex::new(dialer));
    let service =
        tower::service_fn(move |request: Request<Body>| send(Arc::clone(&dialer), request));
    let daemon = Daemon::of_transport(Transport::new(service));
    Ok(match host.token {
        Some(token) => daemon.with_bearer(token.bearer),
        None => daemon,
    })
}

fn send(
    dialer: Arc<Mutex<Dialer>>,
    request: Request<Body>,
) -> BoxFuture<'static, Result<Response<Body>, Status>> {
    Box::pin(async move {
        let response = open_connection(&dialer).await?.send(request).await?;
        let headers = response.headers();
        if headers.contains_key(NO_MANAGER_METADATA) && !headers.contains_key(NEXT_MANAGER_METADATA)
        {
            // The host has left or was demoted. If the lock is taken, the next such response has this effect.
            if let Ok(mut dialer) = dialer.try_lock()
                && dialer.followed.is_some()
            {
                dialer.connection = None;
            }
        }
        Ok(response)
    })
}

/// Returns the current connection, or a new one if that is closed.
async fn open_connection(dialer: &Arc<Mutex<Dialer>>) -> Result<Connection, Status> {
    let mut dialer = Arc::clone(dialer).lock_owned().await;
    if let Some(connection) = &dialer.connection
        && !connection.is_closed()
    {
        return Ok(connection.clone());
    }
    // A task continues if the caller gives up, so requests with a short timeout also get past a host that is off.
    let reconnecting = tokio::spawn(async move {
        tokio::time::sleep(RECONNECT_DELAY).await;
        let connection = dialer.dial().await?;
        dialer.connection = Some(connection.clone());
        Ok::<_, NoManager>(connection)
    });
    match reconnecting.await {
        Ok(Ok(connection)) => Ok(connection),
        Ok(Err(why)) => {
            let mut status = Status::unavailable(why.to_string());
            status.set_source(Arc::new(why));
            Err(status)
        }
        Err(error) => Err(Status::from_error(Box::new(error))),
    }
}

impl Dialer {
    async fn dial(&mut self) -> Result<Connection, NoManager> {
        let candidates = match &self.followed {
            Some(followed) => followed.candidates(&self.remotes),
            None => self.remotes.clone(),
        };
        let is_only = candidates.len() == 1;
        let mut failures = Vec::new();
        for remote in &candidates {
            let needs_leader = failures.len() + 1 < candidates.len();
            match self.dial_one(remote, needs_leader, is_only).await {
                Ok(connection) => return Ok(connection),
                Err(failure) => failures.push(failure),
            }
        }
        // No manager has a leader. One that runs can still report why.
        let mut reasons = Vec::new();
        for (remote, mut failure) in candidates.iter().zip(failures) {
            if failure.may_lack_leader && self.followed.is_some() {
                match self.dial_one(remote, false, is_only).await {
                    Ok(connection) => return Ok(connection),
                    Err(second_failure) => failure = second_failure,
                }
            }
            reasons.push(format!("{}: {}", remote.url, failure.reason));
        }
        Err(NoManager(reasons))
    }

    async fn dial_one(
        &mut self,
        remote: &RemoteHost,
        needs_leader: bool,
        is_only: bool,
    ) -> Result<Connection, DialFailure> {
        let token = self.token.filter(|_| !remote.is_ssh);
        let stream = match token {
            Some(token) => tls::dial(remote, token.certificate, needs_leader).await?,
            None => ssh::dial(remote, needs_leader, self.is_batch, is_only).await?,
        };
        let connection = Connection::open(stream, origin(remote)).await?;
        if let Some(followed) = &mut self.followed {
            let daemon = match token {
                Some(token) => connection.daemon().with_bearer(token.bearer),
                None => connection.daemon(),
            };
            followed
                .check_and_learn(remote, daemon, is_only)
                .await
                .map_err(DialFailure::new)?;
        }
        Ok(connection)
    }
}

/// A router chooses its route by the authority. The access port ignores it.
fn origin(remote: &RemoteHost) -> Uri {
    match remote.url.parse() {
        Ok(url) if tls::may_be_routed(remote) => url,
        Ok(_) | Err(_) => Uri::from_static("http://muster"),
    }
}
