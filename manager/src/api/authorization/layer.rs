//! Tower layer that consults the authorization table before a call reaches a service, at the port
//! and at the local socket.

use std::{
    sync::Arc,
    task::{Context, Poll},
};

use futures_util::future::{Either, Ready, ready};
use muster_ca::PresentedCertificate;
use muster_raft::platform::clock::Clock;
use tonic::body::Body;
use tower::{Layer, Service};

use super::{Caller, MemberList, decide};

/// A layer for tonic's server. At the port, the layer expects [`PresentedCertificate`] among a call's
/// extensions, where the connection puts it. A call without it counts as a call without a
/// certificate. The layer adds the [`muster_ca::PeerIdentity`] and the [`Caller`] to the
/// extensions.
#[derive(Clone, Debug)]
pub struct AuthorizationLayer(Listener);

#[derive(Clone, Debug)]
enum Listener {
    Port(Arc<dyn MemberList>, Arc<dyn Clock>),
    Socket,
}

impl AuthorizationLayer {
    #[must_use]
    pub fn at_port(roll: Arc<dyn MemberList>, clock: Arc<dyn Clock>) -> Self {
        Self(Listener::Port(roll, clock))
    }

    #[must_use]
    pub fn at_socket() -> Self {
        Self(Listener::Socket)
    }
}

impl<S> Layer<S> for AuthorizationLayer {
    type Service = AuthorizationService<S>;

    fn layer(&self, inner: S) -> AuthorizationService<S> {
        AuthorizationService {
            listener: self.0.clone(),
            inner,
        }
    }
}

#[derive(Clone, Debug)]
pub struct AuthorizationService<S> {
    listener: Listener,
    inner: S,
}

impl<S, B> Service<http::Request<B>> for AuthorizationService<S>
where
    S: Service<http::Request<B>, Response = http::Response<Body>>,
{
    type Response = http::Response<Body>;
    type Error = S::Error;
    type Future = Either<S::Future, Ready<Result<Self::Response, S::Error>>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, mut request: http::Request<B>) -> Self::Future {
        let caller = match &self.listener {
            Listener::Socket => Caller::Local,
            Listener::Port(roll, clock) => {
                let presented = request
                    .extensions()
                    .get()
                    .copied()
                    .unwrap_or(PresentedCertificate::Nothing);
                if let PresentedCertificate::Certificate(identity)
                | PresentedCertificate::NotYetValid(identity)
                | PresentedCertificate::LongExpired(identity) = presented
                {
                    request.extensions_mut().insert(identity);
                }
                Caller::of(presented, clock.now(), &**roll)
            }
        };
        match decide(request.uri().path(), caller) {
            Ok(()) => {
                request.extensions_mut().insert(caller);
                Either::Left(self.inner.call(request))
            }
            Err(denied) => {
                tracing::debug!(?caller, rpc = request.uri().path(), "denied");
                Either::Right(ready(Ok(denied.status().into_http())))
            }
        }
    }
}
