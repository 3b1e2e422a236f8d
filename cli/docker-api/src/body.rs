//! Reads the body of a request, within limits of size and time.

use std::time::Duration;

use bytes::Bytes;
use http::StatusCode;
use http_body_util::{BodyExt, LengthLimitError, Limited};
use hyper::body::Incoming;
use tokio::time::timeout;

use crate::error::ApiError;

/// Maximum size of a body. The largest that clients send is a config: 1,000 KB in base 64.
const BODY_BYTES_MAX: usize = 4 << 20;

/// Maximum time for the head of a request, and for its body.
pub(crate) const REQUEST_MAX: Duration = Duration::from_secs(60);

/// Reads a whole body.
pub(crate) async fn read(body: Incoming) -> Result<Bytes, ApiError> {
    let read = Limited::new(body, BODY_BYTES_MAX).collect();
    match timeout(REQUEST_MAX, read).await {
        Ok(Ok(whole)) => Ok(whole.to_bytes()),
        Ok(Err(error)) if error.is::<LengthLimitError>() => Err(ApiError::new(
            StatusCode::PAYLOAD_TOO_LARGE,
            format!("the body of the request is larger than {BODY_BYTES_MAX} bytes"),
        )),
        Ok(Err(error)) => Err(ApiError::malformed(format!(
            "the request body is incomplete: {error}"
        ))),
        Err(_elapsed) => Err(ApiError::new(
            StatusCode::REQUEST_TIMEOUT,
            "the body of the request did not arrive in time",
        )),
    }
}
