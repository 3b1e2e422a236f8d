//! Chooses a task for a request, and sends it there.
//!
//! A request is repeated only if no byte of it was sent, or if it is idempotent, has no body and got no response.

use std::{
    future::pending,
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher},
    sync::{Mutex, atomic::Ordering::Relaxed},
};

use bytes::Bytes;
use hyper::{
    HeaderMap, Request, Response, StatusCode,
    body::{Body, Incoming},
    header::{self, HeaderValue},
    upgrade::{self, OnUpgrade},
};
use hyper_util::rt::TokioIo;
use muster_types::{canary::Percent, id::TaskId, lock::MutexExt, route::BackendProtocol};
use rustls::pki_types::ServerName;
use tokio::{io::copy_bidirectional, time::Instant};

use super::{
    Scheme,
    access_log::causes,
    backend::{BackendConnection, BackendRequest, PoolKey},
    client::{ClientInfo, ConnectionLogin},
    exchange::{Exchange, ResponseContent},
    headers,
    index::IndexedRule,
    own_response::{body_error, text},
    request::moved_rule,
    request_body::{self, RequestBody, TaskWait},
};
use crate::{
    dial::{self, BackendConnector, DialFailure, RoundResult},
    hop::HopMode,
    rotation::{BackendChoice, Destination},
    shared::ProxyState,
    upstream::{Link, Upstream},
};

const ATTEMPTS_MAX: usize = 3;
/// Holds a random number below [`Percent::ALL`]. The canaries get the numbers below their weight.
const CANARY_COOKIE: &str = "muster_canary";

struct TaskChooser<'a> {
    shared: &'a ProxyState,
    rule: &'a IndexedRule,
    sticky_task: Option<TaskId>,
    bucket: Percent,
    is_new_bucket: bool,
    failed: Vec<TaskId>,
    /// Set for tasks that speak HTTPS.
    server_name: Option<ServerName<'static>>,
    login: Option<&'a ConnectionLogin>,
    /// Why the last task was not reached.
    obstacle: Mutex<Option<String>>,
}

fn sticky_cookie(rule: &IndexedRule) -> String {
    format!("muster_task_{}", rule.service_id)
}

/// A handshake for an address names no server.
fn server_name(headers: &HeaderMap) -> ServerName<'static> {
    let host = || {
        headers
            .get(header::HOST)?
            .to_str()
            .ok()?
            .split(':')
            .next()?
            .to_owned()
            .try_into()
            .ok()
    };
    host().unwrap_or_else(|| std::net::Ipv4Addr::UNSPECIFIED.into())
}

impl<'a> TaskChooser<'a> {
    fn new(client: &'a ClientInfo, rule: &'a IndexedRule, headers: &HeaderMap) -> Self {
        if headers::authenticates_connection(headers) {
            client.login.get_or_init(|| ConnectionLogin {
                id: rand::random(),
                tasks: Mutex::default(),
            });
        }
        let bucket = if rule.service.split.is_some() {
            headers::cookie(headers, CANARY_COOKIE)
        } else {
            Some(0)
        };
        Self {
            shared: &client.shared,
            login: client.login.get(),
            obstacle: Mutex::default(),
            rule,
            sticky_task: rule
                .sticky
                .then(|| headers::cookie(headers, &sticky_cookie(rule)))
                .flatten(),
            bucket: Percent(bucket.unwrap_or_else(|| rand::random_range(0..Percent::ALL.0))),
            is_new_bucket: bucket.is_none(),
            failed: Vec::new(),
            server_name: rule.forward.task_tls.then(|| server_name(headers)),
        }
    }

    async fn connect(&self) -> Option<Upstream<Box<BackendConnection>>> {
        let destination = Destination::Routed(self.rule.service_id, self.rule.port);
        match dial::round(self.shared, destination, self).await {
            RoundResult::Connected(upstream) => Some(upstream),
            // A client that leaves drops this future.
            RoundResult::NoRoute | RoundResult::InVain(_) => {
                Box::pin(dial::wait_for_backend(
                    self.shared,
                    destination,
                    self,
                    pending(),
                ))
                .await
            }
        }
    }

    /// Counts a failed attempt against the task's version, although another task may serve the request.
    fn blame(&self, task: TaskId) {
        if let Some(counters) = self.rule.counters_of(task) {
            counters
                .finished
                .add_response(StatusCode::BAD_GATEWAY, std::time::Duration::ZERO);
            counters.finished.add_error();
        }
    }

    fn set_cookies(&self, task: TaskId, scheme: Scheme, headers: &mut HeaderMap) {
        let sticky = (self.rule.sticky && self.sticky_task != Some(task))
            .then(|| format!("{}={task}", sticky_cookie(self.rule)));
        for cookie in sticky.into_iter().chain(
            self.is_new_bucket
                .then(|| format!("{CANARY_COOKIE}={}", self.bucket.0)),
        ) {
            let secure = if scheme == Scheme::Https {
                "; Secure"
            } else {
                ""
            };
            if let Ok(value) =
                HeaderValue::try_from(format!("{cookie}; Path=/; HttpOnly; SameSite=Lax{secure}"))
            {
                headers.append(header::SET_COOKIE, value);
            }
        }
    }
}

impl BackendConnector for TaskChooser<'_> {
    type Link = Box<BackendConnection>;

    fn penalty(&self, task: TaskId) -> u8 {
        let split = self.rule.service.split.as_ref();
        let other_version =
            split.filter(|split| split.canaries.contains(&task) != (self.bucket < split.weight));
        if self.failed.contains(&task)
            || other_version.is_some_and(|split| split.weight == Percent(0))
        {
            3
        } else if self.sticky_task == Some(task)
            || self
                .login
                .is_some_and(|login| login.tasks.locked().get(&self.rule.service_id) == Some(&task))
        {
            0
        } else {
            1 + u8::from(other_version.is_some())
        }
    }

    async fn reach(&self, choice: &BackendChoice) -> Result<Self::Link, DialFailure> {
        let port = *self
            .rule
            .task_ports
            .get(&choice.task_id)
            .unwrap_or(&self.rule.port);
        let key = PoolKey {
            task: choice.task_id,
            port,
            is_http2: self.rule.protocol == BackendProtocol::H2c,
            login: self.login.map(|login| login.id),
            server_name: self
                .server_name
                .as_ref()
                .map(|name| BuildHasherDefault::<DefaultHasher>::new().hash_one(name)),
        };
        if let Some(connection) = self.shared.router.pool.take(key) {
            return Ok(connection);
        }
        Box::pin(async {
            // Many clients share the connection, so it has the address of none.
            if self.rule.service_id == muster_types::access::MANAGERS_SERVICE
                && let crate::rotation::BackendPath::Through { node, address, .. } = &choice.way
            {
                let dialed = tokio::time::timeout(
                    dial::NODE_CONNECT_TIMEOUT,
                    self.shared.dial.access(*node, address),
                )
                .await;
                // The node's tasks are still reached while its daemon restarts.
                let stream = dialed
                    .unwrap_or_else(|late| Err(late.into()))
                    .map_err(DialFailure::Task)?;
                return BackendConnection::open(
                    Link::Through(stream, Default::default()),
                    key,
                    self.rule.protocol,
                    None,
                )
                .await
                .map_err(DialFailure::Task);
            }
            let link = dial::Connection {
                shared: self.shared,
                client: None,
                mode: HopMode::Routed,
            }
            .open(choice.task_id, &choice.way.clone().with_port(port))
            .await
            .inspect_err(|failure| {
                if matches!(failure, DialFailure::Task(_))
                    && !self
                        .shared
                        .rotation()
                        .is_starting(choice.task_id, Instant::now())
                {
                    self.blame(choice.task_id);
                }
            })?;
            BackendConnection::open(link, key, self.rule.protocol, self.server_name.clone())
                .await
                .inspect_err(|_| self.blame(choice.task_id))
                .map_err(DialFailure::Task)
        })
        .await
        .inspect_err(|failure| {
            *self.obstacle.locked() = Some(format!("port {port} of task {}: {failure}", key.task))
        })
    }
}

fn copy_for_retry(request: &BackendRequest) -> Option<BackendRequest> {
    (request.method().is_idempotent() && request.body().is_end_stream()).then(|| {
        let mut copy = Request::new(RequestBody::default());
        *copy.method_mut() = request.method().clone();
        *copy.uri_mut() = request.uri().clone();
        *copy.version_mut() = request.version();
        copy.headers_mut().clone_from(request.headers());
        copy
    })
}

pub(super) async fn to_task(
    exchange: &mut Exchange,
    rule: &IndexedRule,
    mut request: Request<Incoming>,
) -> Response<ResponseContent> {
    let upgrade = request
        .headers()
        .contains_key(header::UPGRADE)
        .then(|| upgrade::on(&mut request));
    let wait = rule.forward.timeout.map(|_| TaskWait::default());
    let request = request_body::wrap(request, &exchange.client, rule, wait.clone());
    let Some((wait, limit)) = wait.zip(rule.forward.timeout) else {
        return send(exchange, rule, request, upgrade).await;
    };
    Box::pin(async {
        tokio::select! {
            biased;
            () = wait.exceeds(limit) => text(StatusCode::GATEWAY_TIMEOUT, "the task did not respond in time\n"),
            response = send(exchange, rule, request, upgrade) => response,
        }
    })
    .await
}

pub(super) async fn send(
    exchange: &mut Exchange,
    rule: &IndexedRule,
    mut request: BackendRequest,
    upgrade: Option<OnUpgrade>,
) -> Response<ResponseContent> {
    let shared = &*exchange.client.shared;
    let mut rule = rule;
    let mut moved = None;
    let mut chooser = TaskChooser::new(&exchange.client, rule, request.headers());
    let expects_continue = request.headers().contains_key(header::EXPECT);
    let upload = request.body().state();
    loop {
        let Some(mut upstream) = chooser.connect().await else {
            if let Some(next) = moved_rule(exchange, rule) {
                exchange.rule = Some(next.clone());
                rule = &**moved.insert(next);
                chooser = TaskChooser::new(&exchange.client, rule, request.headers());
                continue;
            }
            exchange.cause = chooser.obstacle.locked().take();
            return text(
                StatusCode::SERVICE_UNAVAILABLE,
                "no task of the service accepts requests\n",
            );
        };
        let copy = copy_for_retry(&request);
        let task = upstream.link.key.task;
        exchange.task = Some(task);
        if let Some(login) = chooser.login {
            login.tasks.locked().insert(rule.service_id, task);
        }
        let response = upstream.link.send(request);
        let response = match rule.counters_of(task) {
            Some(counters) => Box::pin(counters.watch(response)).await,
            None => response.await,
        };
        let mut error = match response {
            Ok(mut response) => {
                // It is unknown whether the client still sends the body.
                if expects_continue && !exchange.client.activity.is_read() {
                    exchange.client.activity.is_last.store(true, Relaxed);
                    upstream.link.is_abandoned = response.status().as_u16() >= 300
                        && upload.is_some_and(|upload| upload.withhold());
                }
                chooser.set_cookies(task, exchange.client.scheme, response.headers_mut());
                if response.status() == StatusCode::SWITCHING_PROTOCOLS {
                    return switch_protocols(shared, upgrade, response, upstream);
                }
                headers::remove_hop_by_hop(response.headers_mut());
                return response.map(|body| ResponseContent::Forwarded(body, upstream));
            }
            Err(error) => error,
        };
        tracing::debug!(%task, error = ?error.error(), "a request to a task failed");
        if let Some(cause) = upload.as_ref().and_then(|upload| upload.error.get()) {
            return body_error(*cause);
        }
        shared.router.pool.forget(upstream.link.key);
        chooser.failed.push(task);
        let again = error
            .take_message()
            .or(copy.filter(|_| !error.error().is_parse()));
        let Some(again) = again.filter(|_| chooser.failed.len() < ATTEMPTS_MAX) else {
            exchange.cause = Some(causes(error.error()));
            return text(StatusCode::BAD_GATEWAY, "the task did not respond\n");
        };
        // A task may close a kept connection at any time. On a new one, the failure counts against its version.
        if upstream.link.expires_at.is_none() {
            chooser.blame(task);
        }
        request = again;
        exchange.task = None;
    }
}

fn switch_protocols(
    shared: &ProxyState,
    client: Option<OnUpgrade>,
    mut response: Response<Incoming>,
    upstream: Upstream<Box<BackendConnection>>,
) -> Response<ResponseContent> {
    let Some(client) = client else {
        return text(
            StatusCode::BAD_GATEWAY,
            "the task switched protocols without a request\n",
        );
    };
    let task = upgrade::on(&mut response);
    if let Some(grace) = &upstream.link.grace {
        grace.grant(shared.outage_max());
    }
    shared
        .connections
        .spawn(shared.abort.clone().run_until_cancelled_owned(async move {
            let Upstream { mut link, lease } = upstream;
            if let (Ok(task), Ok(client)) = (link.wait(task).await, client.await) {
                let mut client = TokioIo::new(client);
                let mut task = TokioIo::new(task);
                let copy = copy_bidirectional(&mut client, &mut task);
                drop(lease.deposed.run_until_cancelled(copy).await);
            }
        }));
    response.map(|_| ResponseContent::Own(Bytes::new()))
}
