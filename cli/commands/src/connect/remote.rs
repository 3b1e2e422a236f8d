//! Finds a manager that responds, at the start and whenever the connection is lost.
//!
//! The attempts are staggered as in Happy Eyeballs (RFC 8305): the next address begins when one fails or stays silent,
//! and the first connection wins.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures_util::{FutureExt, StreamExt as _, future::BoxFuture, stream::FuturesUnordered};
use http::{Request, Response, Uri};
use muster_proto::{
    access_token::PrintedToken,
    metadata::{NEXT_MANAGER_METADATA, NO_MANAGER_METADATA},
};
use tokio::{sync::Mutex, time::timeout};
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

/// Time after which the next address is tried beside a silent one. A login through ssh usually takes less.
const ATTEMPT_DELAY: Duration = Duration::from_secs(1);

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

/// One attempt to connect to an address.
#[derive(Clone, Debug)]
struct Attempt {
    remote: RemoteHost,
    token: Option<PrintedToken>,
    needs_leader: bool,
    is_batch: bool,
    /// There is no other address.
    is_only: bool,
}

impl Attempt {
    async fn open(&self) -> Result<Connection, DialFailure> {
        let remote = &self.remote;
        let stream = match self.token {
            Some(token) => tls::dial(remote, token.certificate, self.needs_leader).await?,
            None => ssh::dial(remote, self.needs_leader, self.is_batch, self.is_only).await?,
        };
        Connection::open(stream, origin(remote)).await
    }
}

/// Attempts that begin one after the other, and may overlap. Dropping it stops them.
struct Race<T> {
    running: FuturesUnordered<BoxFuture<'static, (usize, T)>>,
    started: usize,
    total: usize,
}

impl<T: Send + 'static> Race<T> {
    fn new(total: usize) -> Self {
        Self {
            running: FuturesUnordered::new(),
            started: 0,
            total,
        }
    }

    /// Returns the index and the result of the next attempt that ends. `start` gets the index of an attempt, and
    /// whether another is still running.
    async fn next_result(
        &mut self,
        start: impl Fn(usize, bool) -> BoxFuture<'static, T>,
    ) -> Option<(usize, T)> {
        while self.started < self.total {
            let index = self.started;
            let attempt = start(index, !self.running.is_empty());
            self.running
                .push(attempt.map(move |result| (index, result)).boxed());
            self.started += 1;
            if let Ok(ended) = timeout(ATTEMPT_DELAY, self.running.next()).await {
                return ended;
            }
        }
        self.running.next().await
    }
}

impl Dialer {
    async fn dial(&mut self) -> Result<Connection, NoManager> {
        let candidates = match &self.followed {
            Some(followed) => followed.candidates(&self.remotes),
            None => self.remotes.clone(),
        };
        let is_only = candidates.len() == 1;
        let mut attempts = Vec::new();
        for remote in candidates {
            attempts.push(Attempt {
                token: self.token.filter(|_| !remote.is_ssh),
                remote,
                needs_leader: !is_only,
                is_batch: self.is_batch,
                is_only,
            });
        }
        let mut failures = match self.race(&attempts).await {
            Ok(connection) => return Ok(connection),
            Err(failures) => failures,
        };
        for (attempt, failure) in attempts.iter().zip(&mut failures) {
            if failure.may_need_prompt && !attempt.is_batch {
                match self.dial_one(attempt).await {
                    Ok(connection) => return Ok(connection),
                    Err(next_failure) => *failure = next_failure,
                }
            }
        }
        // No manager has a leader. One that runs can still report why. Without a context, only the last may.
        let skipped = if self.followed.is_some() {
            0
        } else {
            attempts.len().saturating_sub(1)
        };
        for (attempt, failure) in attempts.iter_mut().zip(&mut failures).skip(skipped) {
            if failure.may_lack_leader {
                attempt.needs_leader = false;
                match self.dial_one(attempt).await {
                    Ok(connection) => return Ok(connection),
                    Err(next_failure) => *failure = next_failure,
                }
            }
        }
        let mut reasons = Vec::new();
        for (attempt, failure) in attempts.iter().zip(failures) {
            reasons.push(format!("{}: {}", attempt.remote.url, failure.reason));
        }
        Err(NoManager(reasons))
    }

    /// Returns the first connection, or the failure of each attempt.
    async fn race(&mut self, attempts: &[Attempt]) -> Result<Connection, Vec<DialFailure>> {
        let start = |index: usize, has_rival: bool| {
            let mut attempt = attempts[index].clone();
            // Two prompts would compete for the terminal.
            attempt.is_batch |= has_rival;
            async move { attempt.open().await }.boxed()
        };
        let mut race = Race::new(attempts.len());
        let mut failures = BTreeMap::new();
        while let Some((index, opened)) = race.next_result(start).await {
            let accepted = match opened {
                Ok(connection) => self.accept(&attempts[index], connection).await,
                Err(failure) => Err(failure),
            };
            match accepted {
                Ok(connection) => return Ok(connection),
                Err(failure) => {
                    failures.insert(index, failure);
                }
            }
        }
        Err(failures.into_values().collect())
    }

    async fn dial_one(&mut self, attempt: &Attempt) -> Result<Connection, DialFailure> {
        let connection = attempt.open().await?;
        self.accept(attempt, connection).await
    }

    /// Rejects a host that is not in the context's cluster.
    async fn accept(
        &mut self,
        attempt: &Attempt,
        connection: Connection,
    ) -> Result<Connection, DialFailure> {
        if let Some(followed) = &mut self.followed {
            let daemon = match attempt.token {
                Some(token) => connection.daemon().with_bearer(token.bearer),
                None => connection.daemon(),
            };
            followed
                .check_and_learn(&attempt.remote, daemon, attempt.is_only)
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

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_silent_address_does_not_hold_up_the_later_ones() {
        let start = |index: usize, has_rival: bool| {
            if index < 2 {
                pending::<bool>().boxed()
            } else {
                ready(has_rival).boxed()
            }
        };
        let mut race = Race::new(4);
        assert_eq!(race.next_result(start).await, Some((2, true)));
        assert_eq!(race.started, 3);
    }

    #[tokio::test(start_paused = true)]
    async fn addresses_that_respond_at_once_are_tried_one_at_a_time() {
        let start = |_: usize, has_rival: bool| ready(has_rival).boxed();
        let mut race = Race::new(2);
        assert_eq!(race.next_result(start).await, Some((0, false)));
        assert_eq!(race.started, 1);
        assert_eq!(race.next_result(start).await, Some((1, false)));
        assert_eq!(race.next_result(start).await, None);
    }
}
