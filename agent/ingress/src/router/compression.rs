//! Compresses text. The encoder flushes whenever the task pauses, and types that are always streams are left alone.

use std::{convert::Infallible, future::ready, pin::Pin};

use http_body_util::Either;
use hyper::{
    HeaderMap, Request, Response, StatusCode,
    body::Body,
    header::{self, HeaderValue},
};
use tower::{ServiceExt, service_fn};
use tower_http::compression::{
    Compression, CompressionBody, CompressionLevel, predicate::SizeAbove,
};

use super::{exchange::ResponseBody, headers};

/// A smaller body fits into one packet.
const BYTES_MIN: u64 = 1_024;
/// Higher levels take much more CPU time for a few percent.
const LEVEL: CompressionLevel = CompressionLevel::Precise(3);

pub(super) type ClientBody = Either<ResponseBody, Pin<Box<CompressionBody<ResponseBody>>>>;

pub(super) fn accepted(headers: &HeaderMap) -> Vec<HeaderValue> {
    headers
        .get_all(header::ACCEPT_ENCODING)
        .iter()
        .cloned()
        .collect()
}

fn is_compressible(response: &Response<ResponseBody>) -> bool {
    let fields = response.headers();
    let media = headers::items(fields, &header::CONTENT_TYPE, b';')
        .next()
        .unwrap_or_default()
        .to_ascii_lowercase();
    let is_text = match str::from_utf8(&media).unwrap_or_default().split_once('/') {
        Some(("text", kind)) => kind != "event-stream",
        Some(
            ("application", "javascript" | "x-javascript" | "json" | "xml" | "wasm")
            | ("font", "otf" | "ttf"),
        ) => true,
        Some((_, kind)) => kind.split_once('+').is_some_and(|(base, suffix)| {
            matches!(suffix, "json" | "xml")
                && !base.starts_with("grpc")
                && !matches!(base, "connect" | "stream")
        }),
        None => false,
    };
    is_text
        && response.status() != StatusCode::PARTIAL_CONTENT
        && response
            .body()
            .size_hint()
            .exact()
            .is_none_or(|bytes| bytes >= BYTES_MIN)
        && !response.body().is_end_stream()
        && !fields.contains_key(header::CONTENT_ENCODING)
        && !headers::items(fields, &header::CACHE_CONTROL, b',')
            .any(|item| item.eq_ignore_ascii_case(b"no-transform"))
}

pub(super) async fn apply(
    accepted: Vec<HeaderValue>,
    response: Response<ResponseBody>,
) -> Response<ClientBody> {
    if !is_compressible(&response) {
        return response.map(Either::Left);
    }
    // The library compresses only around a service. This one returns the body of its request.
    let mut request = Request::new(response);
    request.headers_mut().extend(
        accepted
            .into_iter()
            .map(|value| (header::ACCEPT_ENCODING, value)),
    );
    let inner = service_fn(|request: Request<Response<ResponseBody>>| {
        ready(Ok::<_, Infallible>(request.into_body()))
    });
    let Ok(mut response) = Compression::new(inner)
        .quality(LEVEL)
        .compress_when(SizeAbove::new(0))
        .oneshot(request)
        .await;
    // A strong validator stands for exact bytes.
    if response.headers().contains_key(header::CONTENT_ENCODING)
        && let Some(tag) = response.headers_mut().get_mut(header::ETAG)
        && tag.as_bytes().starts_with(b"\"")
        && let Ok(weak) = HeaderValue::try_from([b"W/", tag.as_bytes()].concat())
    {
        *tag = weak;
    }
    response.map(|body| Either::Right(Box::pin(body)))
}
