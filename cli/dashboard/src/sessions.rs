//! Login codes and sessions. `muster dashboard` keeps them in its memory, and managers in the replicated state.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use http::{header, request::Parts};
use muster_cli::{
    connect::{Daemon, HttpService},
    environment::{CommandEnvironment, ProcessEnvironment},
    error::Error,
};
use muster_proto::{
    access_token::{AccessSecret, Bearer, PrintedToken, SessionMask},
    v1,
};
use muster_types::{
    access::{LOGIN_VALIDITY, SESSION_LENGTHS, TokenKind},
    id::TokenId,
    lock::MutexExt,
    time::Timestamp,
    trust::Digest,
};
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;
use tonic::Code;

/// A check that takes longer waits for a leader, and the page then says so. Each later call is checked too.
const CHECK_TIMEOUT: Duration = Duration::from_secs(4);
/// Carries the [`SessionMask`], in the response to a login and in each later request.
pub(crate) const MASK_HEADER: &str = "muster-mask";
const LINK_USED: &str =
    "this link was used already or has expired; get another with `muster dashboard`";

pub(crate) enum Sessions {
    Local(Arc<LocalSessions>),
    Hosted,
}

pub(crate) struct LocalSessions {
    /// Random, so no other program on this machine gets the cookie.
    pub(crate) host: String,
    daemon: Daemon,
    context: Option<String>,
    length: Duration,
    issued: Mutex<Vec<IssuedSecret>>,
}

#[derive(serde::Deserialize)]
pub(crate) struct SignInForm {
    token: String,
    hours: Option<u32>,
}

/// The secret of a new session, and its life.
pub(crate) type SessionCookie = (Bearer, Duration);

struct IssuedSecret {
    kind: TokenKind,
    hash: Digest,
    expires_at: Instant,
    closed: CancellationToken,
}

#[derive(Clone)]
pub(crate) struct Session {
    pub(crate) bearer: Bearer,
    pub(crate) daemon: Daemon,
    /// The name of the context, or the address.
    pub(crate) context: Option<String>,
    pub(crate) is_hosted: bool,
    pub(crate) closed: CancellationToken,
}

impl LocalSessions {
    pub(crate) fn new(daemon: Daemon, context: Option<String>, length: Duration) -> Self {
        Self {
            host: format!("muster-{:016x}.localhost", rand::random::<u64>()),
            daemon,
            context,
            length,
            issued: Mutex::default(),
        }
    }

    pub(crate) fn new_code(&self) -> Bearer {
        self.issue(TokenKind::LoginCode, LOGIN_VALIDITY)
    }

    fn issue(&self, kind: TokenKind, validity: Duration) -> Bearer {
        let secret = AccessSecret(rand::random());
        self.issued.locked().push(IssuedSecret {
            kind,
            hash: secret.hash(),
            expires_at: Instant::now() + validity,
            closed: CancellationToken::new(),
        });
        Bearer {
            id: TokenId::from_bits(rand::random()),
            secret,
        }
    }

    /// A login code is found only once.
    fn find(&self, kind: TokenKind, bearer: Bearer) -> Option<CancellationToken> {
        let mut issued = self.issued.locked();
        issued.retain(|one| one.expires_at > Instant::now() && !one.closed.is_cancelled());
        let found = issued
            .iter()
            .find(|one| one.kind == kind && bearer.secret.has_hash(&one.hash))?;
        if kind == TokenKind::LoginCode {
            found.closed.cancel();
        }
        Some(found.closed.clone())
    }
}

fn manager(request: &Parts, bearer: Bearer) -> Option<Daemon> {
    Some(Daemon::of_service(request.extensions.get::<HttpService>()?.clone()).with_bearer(bearer))
}

/// The only header of a WebSocket that a page can set is its protocol.
fn mask(request: &Parts) -> Option<SessionMask> {
    let headers = &request.headers;
    headers
        .get(MASK_HEADER)
        .or(headers.get(header::SEC_WEBSOCKET_PROTOCOL))?
        .to_str()
        .ok()?
        .parse()
        .ok()
}

impl Sessions {
    /// Returns the dashboard's own origin, or `None` if the request is for another host.
    pub(crate) fn origin(&self, request: &Parts) -> Option<String> {
        let host = request.headers.get(header::HOST)?.to_str().ok()?;
        match self {
            Self::Local(local) => {
                (host.split(':').next() == Some(&local.host)).then(|| format!("http://{host}"))
            }
            Self::Hosted => Some(format!("https://{host}")),
        }
    }

    /// Safari keeps no secure cookie from `localhost`.
    fn cookie(&self) -> (&'static str, &'static str) {
        match self {
            Self::Local(_) => ("muster=", ""),
            Self::Hosted => ("__Host-muster=", "; Secure"),
        }
    }

    /// Returns the value of `Set-Cookie`. `None` removes the cookie.
    pub(crate) fn set_cookie(&self, session: Option<SessionCookie>) -> String {
        let (name, secure) = self.cookie();
        let (value, age) = session
            .map(|(bearer, life)| (bearer.to_string(), life.as_secs()))
            .unwrap_or_default();
        format!("{name}{value}; Path=/; Max-Age={age}; HttpOnly; SameSite=Strict{secure}")
    }

    /// Exchanges a token for a session, so the browser does not keep the token.
    pub(crate) async fn sign_in(
        &self,
        request: &Parts,
        form: SignInForm,
    ) -> Result<SessionCookie, String> {
        // Mail and chat programs wrap long lines.
        let token = form
            .token
            .split_whitespace()
            .collect::<String>()
            .parse::<PrintedToken>();
        let daemon = manager(request, token.map_err(|error| error.to_string())?.bearer)
            .ok_or(self.advice())?;
        let secret = AccessSecret(rand::random());
        let login = v1::SecretHash {
            hash: secret.hash().to_string(),
            session_ms: form.hours.map(|hours| u64::from(hours) * 3_600_000),
        };
        let created = daemon
            .access()
            .create_login(login)
            .await
            .map_err(|status| Error::from(status).to_string())?;
        let id = created.into_inner().id.parse().map_err(|_| LINK_USED)?;
        self.log_in(request, &Bearer { id, secret }.to_string())
            .await
    }

    pub(crate) fn advice(&self) -> &'static str {
        match self {
            Self::Local(_) => "run `muster dashboard`, and open the link that it prints",
            Self::Hosted => "enter a token, or scan the code that `muster dashboard --qr` draws",
        }
    }

    pub(crate) async fn log_in(
        &self,
        request: &Parts,
        code: &str,
    ) -> Result<SessionCookie, String> {
        let code: Bearer = code
            .parse()
            .map_err(|_| "this link is incomplete; get another with `muster dashboard`")?;
        if let Self::Local(local) = self {
            local.find(TokenKind::LoginCode, code).ok_or(LINK_USED)?;
            return Ok((local.issue(TokenKind::Session, local.length), local.length));
        }
        let session = Bearer {
            secret: AccessSecret(rand::random()),
            ..code
        };
        let hash = v1::SecretHash {
            hash: session.secret.hash().to_string(),
            session_ms: None,
        };
        let access = |bearer| {
            manager(request, bearer)
                .map(|daemon| daemon.access())
                .ok_or(LINK_USED)
        };
        match access(code)?.open_session(hash).await {
            Ok(_) => {}
            Err(status) if status.code() == Code::Unauthenticated => {
                return Err(LINK_USED.to_owned());
            }
            Err(status) => return Err(Error::from(status).to_string()),
        }
        // The managers enforce the end, so a cookie may outlive it.
        let end = access(session)?
            .get_access(v1::GetAccessRequest {})
            .await
            .ok()
            .and_then(|it| it.get_ref().expires_at);
        let life = end.map(|end| Timestamp::from_millis(end).since(ProcessEnvironment.now()));
        Ok((session, life.unwrap_or(*SESSION_LENGTHS.end())))
    }

    /// Returns the session of a request. A cookie is valid only together with its mask.
    pub(crate) async fn of(&self, request: &Parts) -> Option<Session> {
        let cookies = request
            .headers
            .get_all(header::COOKIE)
            .iter()
            .filter_map(|line| std::str::from_utf8(line.as_bytes()).ok());
        let bearer = cookies
            .flat_map(|line| line.split(';'))
            .find_map(|cookie| {
                cookie
                    .trim_ascii()
                    .strip_prefix(self.cookie().0)?
                    .parse()
                    .ok()
            })?;
        let bearer = mask(request)?.apply(bearer);
        let (daemon, context, closed) = match self {
            Self::Local(local) => (
                local.daemon.clone(),
                local.context.clone(),
                local.find(TokenKind::Session, bearer)?,
            ),
            Self::Hosted => (manager(request, bearer)?, None, CancellationToken::new()),
        };
        let checked = timeout(
            CHECK_TIMEOUT,
            daemon.access().get_access(v1::GetAccessRequest {}),
        )
        .await;
        let is_rejected =
            matches!(checked, Ok(Err(status)) if status.code() == Code::Unauthenticated);
        (!is_rejected).then_some(Session {
            bearer,
            daemon,
            context,
            is_hosted: matches!(self, Self::Hosted),
            closed,
        })
    }
}

impl Session {
    pub(crate) async fn close(&self) -> Result<(), Error> {
        self.closed.cancel();
        if self.is_hosted {
            self.daemon
                .access()
                .close_session(v1::CloseSessionRequest {})
                .await?;
        }
        Ok(())
    }
}
