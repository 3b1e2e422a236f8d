//! Metrics for Prometheus. The daemon writes them, because most of them are its own.

use http::{HeaderValue, Response, header};

use crate::{
    answer::{Outcome, whole},
    api::Api,
};

/// Prometheus' text format.
pub const METRICS_TYPE: HeaderValue =
    HeaderValue::from_static("text/plain; version=0.0.4; charset=utf-8");

pub(crate) async fn show(api: &Api) -> Outcome {
    let mut answer = Response::new(whole(api.daemon.metrics().await));
    answer
        .headers_mut()
        .insert(header::CONTENT_TYPE, METRICS_TYPE);
    Ok(answer)
}
