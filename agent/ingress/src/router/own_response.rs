//! Responses that the proxy makes itself.

use bytes::Bytes;
use hyper::{
    Response, StatusCode,
    header::{self, HeaderValue},
};

use super::{exchange::ResponseContent, headers, request_body::BodyError};

/// A response for which no task is needed.
pub(super) type OwnResponse = Box<Response<ResponseContent>>;

pub(super) fn text(status: StatusCode, text: impl Into<Bytes>) -> Response<ResponseContent> {
    let mut response = Response::new(ResponseContent::Own(text.into()));
    *response.status_mut() = status;
    response.headers_mut().insert(
        header::CONTENT_TYPE,
        HeaderValue::from_static("text/plain; charset=utf-8"),
    );
    response
}

pub(super) fn bad_request(why: &'static str) -> OwnResponse {
    text(StatusCode::BAD_REQUEST, why).into()
}

pub(super) fn body_error(error: BodyError) -> Response<ResponseContent> {
    let status = match error {
        BodyError::Incomplete => StatusCode::BAD_REQUEST,
        BodyError::TooLarge(_) => StatusCode::PAYLOAD_TOO_LARGE,
    };
    text(status, format!("{error}\n"))
}

pub(super) fn with_header(
    status: StatusCode,
    why: &'static str,
    name: &str,
    value: &str,
) -> OwnResponse {
    let mut response = text(status, why);
    headers::set(response.headers_mut(), name, value);
    response.into()
}
