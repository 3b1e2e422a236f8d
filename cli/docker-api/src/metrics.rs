//! Metrics for Prometheus. The daemon writes them, because most of them are its own.

use http::{HeaderValue, Response, header};

use crate::{
    api::Api,
    response::{Outcome, whole},
};

/// Prometheus' text format.
pub const METRICS_TYPE: HeaderValue =
    HeaderValue::from_static("text/plain; version=0.0.4; charset=utf-8");

pub(crate) async fn show(api: &Api) -> Outcome {
    let mut response = Response::new(whole(api.daemon.metrics().await));
    response
        .headers_mut()
        .insert(header::CONTENT_TYPE, METRICS_TYPE);
    Ok(response)
}
