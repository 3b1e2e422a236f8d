//! Responses in the form that clients expect.

use std::io;

use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use http::{HeaderValue, Response, StatusCode, header};
use http_body_util::{BodyExt, Empty, Full, StreamBody, combinators::UnsyncBoxBody};
use hyper::body::Frame;
use serde::Serialize;

use crate::error::ApiError;

pub(crate) type Body = UnsyncBoxBody<Bytes, io::Error>;
pub(crate) type ApiResponse = Response<Body>;
/// Result of a handler.
pub(crate) type Outcome = Result<ApiResponse, ApiError>;

pub(crate) const JSON: HeaderValue = HeaderValue::from_static("application/json");

pub(crate) fn whole(bytes: impl Into<Bytes>) -> Body {
    Full::new(bytes.into())
        .map_err(|never| match never {})
        .boxed_unsync()
}

fn nothing() -> Body {
    Empty::new().map_err(|never| match never {}).boxed_unsync()
}

/// Returns the body of a response. The trailing newline is for human readers.
pub(crate) fn to_json(value: &impl Serialize) -> Result<Bytes, ApiError> {
    let mut bytes = Vec::new();
    write_json(&mut bytes, value)?;
    bytes.push(b'\n');
    Ok(bytes.into())
}

/// Appends a value.
pub(crate) fn write_json(into: &mut Vec<u8>, value: &impl Serialize) -> Result<(), ApiError> {
    serde_json::to_writer(into, value)
        .map_err(|error| ApiError::internal(format!("the response cannot be written: {error}")))
}

/// Responds with a body that [`to_json`] has returned.
pub(crate) fn of_json(status: StatusCode, body: Bytes) -> ApiResponse {
    let mut response = Response::new(whole(body));
    *response.status_mut() = status;
    response.headers_mut().insert(header::CONTENT_TYPE, JSON);
    response
}

/// Responds with a value.
pub(crate) fn json(status: StatusCode, value: &impl Serialize) -> Outcome {
    Ok(of_json(status, to_json(value)?))
}

pub(crate) fn ok(value: &impl Serialize) -> Outcome {
    json(StatusCode::OK, value)
}

/// Responds with a status alone.
pub(crate) fn empty(status: StatusCode) -> ApiResponse {
    let mut response = Response::new(nothing());
    *response.status_mut() = status;
    response
}

/// Responds with a stream of chunks, each sent as soon as it is available.
pub(crate) fn stream(
    content_type: &'static str,
    pieces: impl Stream<Item = io::Result<Bytes>> + Send + 'static,
) -> ApiResponse {
    let body = StreamBody::new(pieces.map(|piece| piece.map(Frame::data)));
    let mut response = Response::new(body.boxed_unsync());
    response
        .headers_mut()
        .insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

/// Clients read the message from exactly this form.
#[derive(Serialize)]
struct Message<'a> {
    message: &'a str,
}

impl From<ApiError> for ApiResponse {
    fn from(rejection: ApiError) -> Self {
        let message = Message {
            message: &rejection.message,
        };
        json(rejection.status, &message).unwrap_or_else(|_| empty(rejection.status))
    }
}
