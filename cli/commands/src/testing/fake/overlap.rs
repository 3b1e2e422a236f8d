//! Holds the calls of a method until enough of them are in flight. A command that sends them one after another fails.

use std::{collections::BTreeMap, convert::Infallible, sync::Arc, time::Duration};

use http::{Request, Response};
use tokio::{sync::Barrier, time::timeout};
use tonic::{Status, body::Body, service::Routes};
use tower::{Layer, ServiceExt, service_fn};

use crate::connect::HttpService;

/// Time after which a call that has remained alone is rejected.
const ARRIVAL_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone, Debug)]
pub(super) struct OverlapLayer(Arc<BTreeMap<&'static str, Barrier>>);

impl OverlapLayer {
    pub(super) fn new(counts: &[(&'static str, usize)]) -> Self {
        let barriers = counts
            .iter()
            .map(|&(method, count)| (method, Barrier::new(count)));
        Self(Arc::new(barriers.collect()))
    }

    async fn respond(
        self,
        inner: HttpService,
        request: Request<Body>,
    ) -> Result<Response<Body>, Infallible> {
        let method = request.uri().path().rsplit('/').next().unwrap_or_default();
        let barrier = self.0.get(method);
        if let Some(barrier) = barrier
            && timeout(ARRIVAL_TIMEOUT, barrier.wait()).await.is_err()
        {
            return Ok(Status::internal("the calls do not overlap").into_http());
        }
        inner.oneshot(request).await
    }
}

impl Layer<Routes> for OverlapLayer {
    type Service = HttpService;

    fn layer(&self, routes: Routes) -> HttpService {
        let this = self.clone();
        let inner = HttpService::new(routes);
        HttpService::new(service_fn(move |request: Request<Body>| {
            this.clone().respond(inner.clone(), request)
        }))
    }
}
