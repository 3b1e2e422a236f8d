//! The dashboard's HTTP routes, and its rules for browsers.
//!
//! `SameSite` does not keep out an application on a sibling subdomain. So a GET returns no data, and the WebSocket and
//! each POST must come from the dashboard's own origin.

use std::{sync::Arc, time::Duration};

use http::{HeaderValue, Method, Request, Response, StatusCode, header, request::Parts};
use http_body_util::{BodyExt, Limited};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use muster_cli::connect::HttpService;
use muster_proto::access_token::{AccessSecret, SessionMask};
use serde_json::json;
use tokio::{sync::Semaphore, time::timeout};
use tokio_tungstenite::{
    WebSocketStream,
    tungstenite::{
        handshake::derive_accept_key,
        protocol::{Role, WebSocketConfig},
    },
};
use tonic::body::Body;

use crate::{
    actions,
    feed::Feeds,
    frame,
    parts::sentence,
    sessions::{MASK_HEADER, SessionCookie, Sessions},
    tab,
};

const BODY_BYTES_MAX: usize = 4 << 10;
const BODY_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum size of a browser's message, and so of a paste into a terminal.
const MESSAGE_BYTES_MAX: usize = 1 << 20;
const TABS_MAX: usize = 256;
const HEADERS: [(&str, &str); 6] = [
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src 'self'; base-uri 'none'; \
         form-action 'self'; frame-ancestors 'none'",
    ),
    ("x-content-type-options", "nosniff"),
    ("referrer-policy", "same-origin"),
    ("cache-control", "no-store"),
    ("cross-origin-opener-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
];
const ASSETS: [(&str, &str, &str); 6] = [
    (
        "/assets/dialog.js",
        "text/javascript",
        include_str!("../assets/dialog.js"),
    ),
    (
        "/assets/app.js",
        "text/javascript",
        include_str!("../assets/app.js"),
    ),
    (
        "/assets/logs.js",
        "text/javascript",
        include_str!("../assets/logs.js"),
    ),
    (
        "/assets/terminal.js",
        "text/javascript",
        include_str!("../assets/terminal.js"),
    ),
    (
        "/assets/style.css",
        "text/css",
        include_str!("../assets/style.css"),
    ),
    (
        "/assets/icon.svg",
        "image/svg+xml",
        include_str!("../assets/icon.svg"),
    ),
];

struct DashboardServer {
    sessions: Sessions,
    feeds: Arc<Feeds>,
    tabs: Arc<Semaphore>,
}

type Refusal = (StatusCode, String);

pub(crate) fn service(sessions: Sessions) -> HttpService {
    let server = Arc::new(DashboardServer {
        sessions,
        feeds: Arc::default(),
        tabs: Arc::new(Semaphore::new(TABS_MAX)),
    });
    HttpService::new(tower::service_fn(move |request: Request<Body>| {
        let server = Arc::clone(&server);
        async move {
            let mut response = server
                .respond(request)
                .await
                .unwrap_or_else(|(status, why)| with_status(status, outcome(Err(why))));
            for (name, value) in HEADERS {
                response
                    .headers_mut()
                    .insert(name, HeaderValue::from_static(value));
            }
            Ok(response)
        }
    }))
}

fn with_header(
    mut response: Response<Body>,
    name: header::HeaderName,
    value: &str,
) -> Response<Body> {
    response
        .headers_mut()
        .extend(value.parse::<HeaderValue>().ok().map(|value| (name, value)));
    response
}

fn with_status(status: StatusCode, mut response: Response<Body>) -> Response<Body> {
    *response.status_mut() = status;
    response
}

fn content(kind: &str, text: String) -> Response<Body> {
    with_header(
        Response::new(Body::new(text)),
        header::CONTENT_TYPE,
        &format!("{kind}; charset=utf-8"),
    )
}

/// An error that the page expects has status 200, because a browser logs any other in its console.
fn outcome(result: Result<String, String>) -> Response<Body> {
    let (Ok(text) | Err(text)) = &result;
    content(
        "application/json",
        json!({"ok": result.is_ok(), "html": sentence(text).0}).to_string(),
    )
}

fn malformed() -> Refusal {
    (
        StatusCode::BAD_REQUEST,
        "the request is malformed; reload the page".to_owned(),
    )
}

impl DashboardServer {
    fn signed_out(&self) -> Refusal {
        (StatusCode::UNAUTHORIZED, self.sessions.advice().to_owned())
    }

    async fn respond(&self, request: Request<Body>) -> Result<Response<Body>, Refusal> {
        let (request, body) = request.into_parts();
        let origin = self
            .sessions
            .origin(&request)
            .ok_or((StatusCode::MISDIRECTED_REQUEST, self.signed_out().1))?;
        let has = |name, value: &str| request.headers.get(name).is_some_and(|sent| sent == value);
        match (&request.method, request.uri.path()) {
            (&Method::GET, "/socket") if has("origin", &origin) => self.upgrade(&request).await,
            (&Method::POST, _)
                if has("origin", &origin) && has("sec-fetch-site", "same-origin") =>
            {
                let body = timeout(BODY_TIMEOUT, Limited::new(body, BODY_BYTES_MAX).collect())
                    .await
                    .ok()
                    .and_then(Result::ok)
                    .ok_or_else(malformed)?;
                self.post(&request, &String::from_utf8_lossy(&body.to_bytes()))
                    .await
            }
            (&Method::GET | &Method::HEAD, path) if path != "/socket" => {
                Ok(match ASSETS.iter().find(|asset| asset.0 == path) {
                    Some((_, kind, text)) => content(kind, (*text).to_owned()),
                    None => content(
                        "text/html",
                        frame::document(matches!(self.sessions, Sessions::Hosted)).0,
                    ),
                })
            }
            _ => Err((
                StatusCode::FORBIDDEN,
                "only the dashboard's own pages may send this request".to_owned(),
            )),
        }
    }

    fn with_cookie(&self, session: Option<SessionCookie>) -> Response<Body> {
        with_header(
            outcome(Ok(String::new())),
            header::SET_COOKIE,
            &self.sessions.set_cookie(session),
        )
    }

    /// Responds to a login. The cookie gets the masked secret, and a header has the mask for the page's storage.
    fn signed_in(&self, (bearer, life): SessionCookie) -> Response<Body> {
        let mask = SessionMask(AccessSecret(rand::random()));
        with_header(
            self.with_cookie(Some((mask.apply(bearer), life))),
            header::HeaderName::from_static(MASK_HEADER),
            &mask.to_string(),
        )
    }

    async fn post(&self, request: &Parts, body: &str) -> Result<Response<Body>, Refusal> {
        if request.uri.path() == "/login" {
            return self
                .sessions
                .log_in(request, body)
                .await
                .map(|session| self.signed_in(session))
                .map_err(|why| (StatusCode::UNAUTHORIZED, why));
        }
        if request.uri.path() == "/sign-in" {
            let form = serde_json::from_str(body).map_err(|_| malformed())?;
            let session = self.sessions.sign_in(request, form).await;
            return session
                .map(|session| self.signed_in(session))
                .map_err(|why| (StatusCode::UNAUTHORIZED, why));
        }
        let session = self
            .sessions
            .of(request)
            .await
            .ok_or_else(|| self.signed_out());
        Ok(match request.uri.path() {
            "/session" => outcome(session.map(|_| String::new()).map_err(|(_, why)| why)),
            "/logout" => session?.close().await.map_or_else(
                |error| outcome(Err(error.to_string())),
                |()| self.with_cookie(None),
            ),
            "/plan" => match actions::plan(
                &session?.daemon,
                serde_json::from_str(body).map_err(|_| malformed())?,
            )
            .await
            {
                Ok((plan, basis)) => content(
                    "application/json",
                    json!({"ok": true, "html": plan.0, "basis": basis}).to_string(),
                ),
                Err(error) => outcome(Err(error.to_string())),
            },
            "/action" => outcome(
                actions::run(
                    &session?.daemon,
                    serde_json::from_str(body).map_err(|_| malformed())?,
                )
                .await
                .map_err(|error| error.to_string()),
            ),
            _ => return Err(malformed()),
        })
    }

    async fn upgrade(&self, request: &Parts) -> Result<Response<Body>, Refusal> {
        let session = self
            .sessions
            .of(request)
            .await
            .ok_or_else(|| self.signed_out())?;
        let feeds = Arc::clone(&self.feeds);
        let (key, upgrade) = request
            .headers
            .get(header::SEC_WEBSOCKET_KEY)
            .zip(request.extensions.get::<OnUpgrade>().cloned())
            .ok_or_else(malformed)?;
        let place = Arc::clone(&self.tabs).try_acquire_owned().map_err(|_| {
            (
                StatusCode::TOO_MANY_REQUESTS,
                format!("{TABS_MAX} tabs are open; close some"),
            )
        })?;
        tokio::spawn(async move {
            let config = WebSocketConfig::default()
                .max_message_size(Some(MESSAGE_BYTES_MAX))
                .max_frame_size(Some(MESSAGE_BYTES_MAX))
                .read_buffer_size(BODY_BYTES_MAX);
            if let Ok(stream) = upgrade.await {
                tab::serve(
                    WebSocketStream::from_raw_socket(
                        TokioIo::new(stream),
                        Role::Server,
                        Some(config),
                    )
                    .await,
                    session,
                    &feeds,
                )
                .await;
            }
            drop(place);
        });
        let accept = derive_accept_key(key.as_bytes());
        let headers = [
            (header::CONNECTION, "upgrade"),
            (header::UPGRADE, "websocket"),
            (header::SEC_WEBSOCKET_ACCEPT, &accept),
        ];
        let mut response = with_status(StatusCode::SWITCHING_PROTOCOLS, Response::default());
        if let Some(mask) = request.headers.get(header::SEC_WEBSOCKET_PROTOCOL) {
            response
                .headers_mut()
                .insert(header::SEC_WEBSOCKET_PROTOCOL, mask.clone());
        }
        Ok(headers
            .into_iter()
            .fold(response, |response, (name, value)| {
                with_header(response, name, value)
            }))
    }
}
