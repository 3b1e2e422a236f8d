//! Empties the buffer into the sink, and tries again until the sink has taken or rejected each line.

use std::{convert::Infallible, sync::Arc, time::Duration};

use muster_dial::{
    log_sink::{SinkUrl, SyslogServer},
    tls,
};
use muster_types::{log_sink::LogSinkOrders, show};
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsConnector;

use super::{
    LogShipper,
    buffer::DiskBuffer,
    http::HttpSink,
    record::{self, SinkRecord},
    syslog,
};

const SEND_TIMEOUT: Duration = Duration::from_secs(20);
/// The delay grows by this with each failure.
const RETRY_STEP: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(30);
/// A sink that has worked may fail this often in a row, as at its restart, before that is a problem.
const FAILURES_TOLERATED: u32 = 3;
/// Rejected requests between two checks that the sink takes other lines.
const PROBE_EVERY: u32 = 32;

/// No reason has the URL.
pub(super) struct SendFailure {
    pub(super) reason: String,
    /// The sink may take other lines.
    pub(super) blames_content: bool,
}

impl<E: std::error::Error> From<E> for SendFailure {
    fn from(error: E) -> Self {
        let mut cause: &dyn std::error::Error = &error;
        while let Some(source) = cause.source() {
            cause = source;
        }
        Self {
            reason: cause.to_string(),
            blames_content: false,
        }
    }
}

enum SinkClient {
    Http(HttpSink),
    Syslog(SyslogServer, TlsConnector),
}

impl SinkClient {
    async fn new(url: &str) -> Result<Self, SendFailure> {
        let tls = tls::trusting(tokio::task::spawn_blocking(tls::host_roots).await?);
        Ok(match url.parse::<SinkUrl>()? {
            SinkUrl::Http(url) => Self::Http(HttpSink::new(url, tls)?),
            SinkUrl::Syslog(server) => Self::Syslog(server, Arc::new(tls).into()),
        })
    }

    async fn send(&self, records: &[u8]) -> Result<(), SendFailure> {
        let sending = async {
            match self {
                Self::Http(sink) => sink.send(records).await,
                Self::Syslog(server, tls) => syslog::send(server, tls, records)
                    .await
                    .map_err(SendFailure::from),
            }
        };
        timeout(SEND_TIMEOUT, sending).await.unwrap_or_else(|_| {
            Err(SendFailure {
                reason: format!(
                    "it does not respond within {}",
                    show::duration(SEND_TIMEOUT)
                ),
                blames_content: false,
            })
        })
    }
}

/// The sink of one setting.
struct SinkSession {
    orders: LogSinkOrders,
    /// Set once the sink has taken a line.
    client: Option<SinkClient>,
    failures: u32,
}

impl LogShipper {
    pub(super) async fn send_all(&self, buffer: &DiskBuffer) -> Infallible {
        // The taken file, and its unsent parts with the oldest last. They outlast a change of the setting.
        let mut taken = None;
        let mut parts = Vec::new();
        loop {
            let orders = self.ordered(|orders| orders.log_sink.clone()).await;
            let mut session = SinkSession {
                orders: orders.clone(),
                client: None,
                failures: 0,
            };
            loop {
                let work = async {
                    self.deliver(&mut session, &mut parts).await;
                    if taken.is_none() {
                        buffer.appended().await;
                    }
                };
                tokio::select! {
                    biased;
                    () = self.ordered(|now| (now.log_sink.as_ref() != Some(&orders)).then_some(())) => break,
                    () = work => {}
                }
                if let Some(number) = taken.take() {
                    buffer.remove(number).await;
                }
                loop {
                    match buffer.take().await {
                        Ok(segment) => {
                            taken = segment.as_ref().map(|segment| segment.number);
                            parts.extend(
                                segment
                                    .map(|segment| segment.records)
                                    .filter(|all| !all.is_empty()),
                            );
                            break;
                        }
                        Err(error) => {
                            tracing::warn!(%error, "cannot read a file of the log sink's buffer");
                            self.report(|report| report.losses.unread_logs += 1);
                        }
                    }
                }
            }
        }
    }

    async fn deliver(&self, session: &mut SinkSession, parts: &mut Vec<Vec<u8>>) {
        loop {
            let failure = self.attempt(session, parts).await.err();
            session.failures = if failure.is_some() {
                session.failures.saturating_add(1)
            } else {
                0
            };
            let is_problem = session.client.is_none() || session.failures > FAILURES_TOLERATED;
            self.report(|report| {
                report.tried = Some(session.orders.set_at);
                report.send_failure = failure.filter(|_| is_problem).map(|failure| failure.reason);
            });
            if session.failures == 0 {
                return;
            }
            sleep((RETRY_STEP * session.failures).min(RETRY_MAX)).await;
        }
    }

    async fn attempt(
        &self,
        session: &mut SinkSession,
        parts: &mut Vec<Vec<u8>>,
    ) -> Result<(), SendFailure> {
        let client = match &mut session.client {
            Some(client) => client,
            untried => {
                let client = SinkClient::new(&session.orders.url.0).await?;
                client
                    .send(&self.own_line("this node sends its logs here"))
                    .await?;
                untried.insert(client)
            }
        };
        let mut rejections = 0_u32;
        while let Some(part) = parts.last_mut() {
            match client.send(part).await {
                Ok(()) => _ = parts.pop(),
                Err(failure) if failure.blames_content => {
                    // A sink that rejects everything must not empty the buffer.
                    rejections += 1;
                    if rejections % PROBE_EVERY == 1 {
                        let note = format!("the sink has rejected lines: {}", failure.reason);
                        client.send(&self.own_line(&note)).await?;
                    }
                    let half = record::lines(part).count() / 2;
                    if half == 0 {
                        parts.pop();
                        self.report(|report| report.losses.rejected += 1);
                    } else {
                        let bytes: usize = record::lines(part).take(half).map(<[u8]>::len).sum();
                        let older = part.drain(..bytes).collect();
                        parts.push(older);
                    }
                }
                Err(failure) => return Err(failure),
            }
        }
        Ok(())
    }

    pub(super) fn own_line(&self, message: &str) -> Vec<u8> {
        let record = SinkRecord {
            time: self.context.clock.now().to_string().into(),
            message: message.into(),
            host: self.context.host.as_str().into(),
            service: "muster".into(),
            ..SinkRecord::default()
        };
        let mut line = Vec::new();
        record.write(&mut line);
        line
    }
}
