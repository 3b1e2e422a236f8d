//! A blocking HTTP client for services, registries and Docker's API.

use std::{path::Path, sync::Arc, time::Duration};

use anyhow::Result;
use reqwest::{Client, ClientBuilder, RequestBuilder, header::HeaderMap};
use serde_json::Value;
use tokio::runtime::{Builder, Runtime};

const TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone, Debug)]
pub struct Http {
    pub client: Client,
    runtime: Arc<Runtime>,
}

fn builder() -> ClientBuilder {
    // Routes have certificates of a cluster that exists only for this run.
    Client::builder()
        .no_proxy()
        .timeout(TIMEOUT)
        .tls_danger_accept_invalid_certs(true)
}

impl Http {
    /// Creates a client that makes a connection for each request.
    pub fn new() -> Result<Self> {
        // An error means that the process has a provider already.
        drop(rustls::crypto::ring::default_provider().install_default());
        let runtime = Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()?;
        Ok(Self {
            client: builder().pool_max_idle_per_host(0).build()?,
            runtime: Arc::new(runtime),
        })
    }

    /// Creates a client that keeps its connections.
    pub fn with(&self, configure: impl FnOnce(ClientBuilder) -> ClientBuilder) -> Result<Self> {
        Ok(Self {
            client: configure(builder()).build()?,
            runtime: self.runtime.clone(),
        })
    }

    pub fn at_socket(&self, path: &Path) -> Result<Self> {
        self.with(|builder| builder.unix_socket(path))
    }

    pub fn send(&self, request: RequestBuilder) -> Result<(HeaderMap, String)> {
        self.runtime.block_on(async {
            let response = request.send().await?;
            let status = response.status();
            let headers = response.headers().clone();
            let body = response.text().await?;
            anyhow::ensure!(status.is_success(), "{status}: {}", body.trim());
            Ok((headers, body))
        })
    }

    pub fn get(&self, url: &str) -> Result<String> {
        Ok(self.send(self.client.get(url))?.1)
    }

    /// Calls Docker's API: POST with a body, and GET without.
    pub fn api(&self, path: &str, body: Option<&Value>) -> Result<Value> {
        let url = format!("http://localhost/v1.41/{path}");
        let request = match body {
            Some(body) => self
                .client
                .post(url)
                .header("content-type", "application/json")
                .body(body.to_string()),
            None => self.client.get(url),
        };
        Ok(serde_json::from_str(&self.send(request)?.1)?)
    }
}
