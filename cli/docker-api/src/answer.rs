//! Answers in the form that clients expect.

use std::io;

use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use http::{HeaderValue, Response, StatusCode, header};
use http_body_util::{BodyExt, Empty, Full, StreamBody, combinators::UnsyncBoxBody};
use hyper::body::Frame;
use serde::Serialize;

use crate::error::ApiError;

pub(crate) type Body = UnsyncBoxBody<Bytes, io::Error>;
pub(crate) type Answer = Response<Body>;
/// Result of a handler.
pub(crate) type Outcome = Result<Answer, ApiError>;

pub(crate) const JSON: HeaderValue = HeaderValue::from_static("application/json");

pub(crate) fn whole(bytes: impl Into<Bytes>) -> Body {
    Full::new(bytes.into())
        .map_err(|never| match never {})
        .boxed_unsync()
}

fn nothing() -> Body {
    Empty::new().map_err(|never| match never {}).boxed_unsync()
}

/// Returns the body of an answer. The line end is for people who look at it.
pub(crate) fn to_json(value: &impl Serialize) -> Result<Bytes, ApiError> {
    let mut bytes = Vec::new();
    write_json(&mut bytes, value)?;
    bytes.push(b'\n');
    Ok(bytes.into())
}

/// Appends a value.
pub(crate) fn write_json(into: &mut Vec<u8>, value: &impl Serialize) -> Result<(), ApiError> {
    serde_json::to_writer(into, value)
        .map_err(|error| ApiError::internal(format!("the answer cannot be written: {error}")))
}

/// Answers with a body that [`to_json`] has returned.
pub(crate) fn of_json(status: StatusCode, body: Bytes) -> Answer {
    let mut answer = Response::new(whole(body));
    *answer.status_mut() = status;
    answer.headers_mut().insert(header::CONTENT_TYPE, JSON);
    answer
}

/// Answers with a value.
pub(crate) fn json(status: StatusCode, value: &impl Serialize) -> Outcome {
    Ok(of_json(status, to_json(value)?))
}

pub(crate) fn ok(value: &impl Serialize) -> Outcome {
    json(StatusCode::OK, value)
}

/// Answers with a status alone.
pub(crate) fn empty(status: StatusCode) -> Answer {
    let mut answer = Response::new(nothing());
    *answer.status_mut() = status;
    answer
}

/// Answers with pieces that are sent one by one, as soon as they are there.
pub(crate) fn stream(
    content_type: &'static str,
    pieces: impl Stream<Item = io::Result<Bytes>> + Send + 'static,
) -> Answer {
    let body = StreamBody::new(pieces.map(|piece| piece.map(Frame::data)));
    let mut answer = Response::new(body.boxed_unsync());
    answer
        .headers_mut()
        .insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    answer
}

/// Clients read the message from exactly this form.
#[derive(Serialize)]
struct Message<'a> {
    message: &'a str,
}

impl From<ApiError> for Answer {
    fn from(refusal: ApiError) -> Self {
        let message = Message {
            message: &refusal.message,
        };
        json(refusal.status, &message).unwrap_or_else(|_| empty(refusal.status))
    }
}
