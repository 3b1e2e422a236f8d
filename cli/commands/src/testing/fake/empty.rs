//! A stand-in for a large gRPC service of which the tested commands only need a few default responses.

use std::{
    convert::Infallible,
    future::ready,
    marker::PhantomData,
    task::{Context, Poll},
};

use futures_util::future::BoxFuture;
use http::{HeaderMap, HeaderValue, Request, Response, header::CONTENT_TYPE};
use http_body_util::{BodyExt, Full};
use hyper::body::Bytes;
use tonic::{Status, body::Body, server::NamedService};

/// The gRPC frame of a message in which no field is set: one byte of flags, and a length of zero.
const EMPTY_MESSAGE: &[u8] = &[0; 5];

/// Takes the place of the generated server `S`. It responds to the listed methods with an empty message, and rejects
/// all others.
#[derive(Clone)]
pub(super) struct EmptyResponses<S> {
    methods: &'static [&'static str],
    server: PhantomData<S>,
}

impl<S> EmptyResponses<S> {
    pub(super) fn to(methods: &'static [&'static str]) -> Self {
        Self {
            methods,
            server: PhantomData,
        }
    }
}

impl<S: NamedService> NamedService for EmptyResponses<S> {
    const NAME: &'static str = S::NAME;
}

impl<S> tower::Service<Request<Body>> for EmptyResponses<S> {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response<Body>, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let method = request.uri().path().rsplit('/').next().unwrap_or_default();
        let response = if self.methods.contains(&method) {
            empty_response()
        } else {
            Status::unimplemented("the fake daemon lacks this call").into_http()
        };
        Box::pin(async move {
            // A response before the end of the request would reset the client's stream.
            drop(request.into_body().collect().await);
            Ok(response)
        })
    }
}

fn empty_response() -> Response<Body> {
    let mut trailers = HeaderMap::new();
    trailers.insert("grpc-status", HeaderValue::from_static("0"));
    let body =
        Full::new(Bytes::from_static(EMPTY_MESSAGE)).with_trailers(ready(Some(Ok(trailers))));
    Response::builder()
        .header(CONTENT_TYPE, "application/grpc")
        .body(Body::new(body))
        .expect("the header is valid")
}
