//! The reverse proxy for routes. It terminates TLS, and chooses a service and a task for each request.
//!
//! A request reads the latest [`RouteIndex`], so a change of the routes touches no connection. Tasks come from the same
//! rotation as those of published ports, and drain in the same way.

mod access_log;
mod auth;
mod backend;
mod client;
mod compression;
mod connection;
mod counters;
mod exchange;
mod forward;
mod forward_auth;
mod headers;
mod index;
mod middleware;
mod own_response;
mod password_hash;
mod port_probe;
mod proxy_protocol;
mod request;
mod request_body;
mod request_headers;
mod request_line;
#[cfg(test)]
mod tests;
mod tls;

use std::{
    sync::{
        Arc, Mutex, OnceLock,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use muster_types::{
    lock::MutexExt,
    route::{report::RouteReport, table::RouteTable},
};
use tokio::time::sleep;

pub(super) use self::connection::serve;
use self::index::RouteIndex;
pub use self::port_probe::{PortState, probe_port};

const MAINTENANCE_INTERVAL: Duration = Duration::from_millis(500);
/// Number of closed or parked connections whose memory is worth returning to the kernel.
const TRIM_CONNECTIONS: usize = 256;
const ACCESS_LOG_BYTES_MAX: u64 = 64 << 20;
/// This log is always on.
const ERROR_LOG_BYTES_MAX: u64 = 8 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scheme {
    Http,
    Https,
}

#[derive(Debug, Default)]
pub(super) struct Router {
    index: Arc<Mutex<Arc<RouteIndex>>>,
    tls: OnceLock<Result<Arc<rustls::ServerConfig>, rustls::Error>>,
    pool: backend::ConnectionPool,
    passwords: auth::PasswordChecker,
    access_log: access_log::AccessLog,
    error_log: access_log::AccessLog,
    /// The reason why the health path fails.
    pub(super) obstacle: Mutex<Option<&'static str>>,
    clients: AtomicUsize,
    /// Connections that were parked since the last trim.
    released: AtomicUsize,
}

impl Router {
    pub(super) fn set_log_directory(&self, directory: &std::path::Path) {
        self.access_log
            .set_file(directory.join("access.log"), ACCESS_LOG_BYTES_MAX);
        self.error_log
            .set_file(directory.join("error.log"), ERROR_LOG_BYTES_MAX);
    }

    fn log(&self, entry: &access_log::AccessEntry) {
        if self.index().table.settings.access_log {
            self.access_log.write(entry);
        }
        if entry.error.is_some() {
            self.error_log.write(entry);
        }
    }

    /// Logs the error of a connection that has no readable request.
    fn log_failure(&self, peer: std::net::IpAddr, cause: String) {
        self.log(&access_log::AccessEntry {
            error: Some(access_log::field(cause)),
            ..access_log::AccessEntry::new(Some(peer), Duration::ZERO)
        });
    }

    fn index(&self) -> Arc<RouteIndex> {
        self.index.locked().clone()
    }

    /// Returns `None` if the table is the present one.
    pub(super) fn compile(&self, table: &Arc<RouteTable>) -> Option<RouteIndex> {
        let before = self.index();
        (before.table != *table).then(|| RouteIndex::new(table.clone(), &before))
    }

    pub(super) fn install(&self, index: RouteIndex) {
        *self.index.locked() = Arc::new(index);
    }

    /// Returns `None` for a published port.
    pub(super) fn scheme_at(&self, port: u16) -> Option<Scheme> {
        self.index()
            .table
            .ports()
            .zip([Scheme::Http, Scheme::Https])
            .find_map(|(own, scheme)| (own == port).then_some(scheme))
    }

    pub(super) fn report(&self) -> RouteReport {
        self.index().report()
    }

    /// Closes idle connections to tasks and frees memory while the future is polled.
    pub(super) async fn maintain(&self) {
        let mut peak = 0;
        loop {
            sleep(MAINTENANCE_INTERVAL).await;
            self.pool.expire();
            let clients = self.clients.load(Ordering::Relaxed);
            peak = clients.max(peak);
            if peak >= clients * 2 + TRIM_CONNECTIONS
                || self.released.load(Ordering::Relaxed) >= TRIM_CONNECTIONS
            {
                self.released.store(0, Ordering::Relaxed);
                peak = clients;
                trim_heap();
            }
        }
    }
}

/// glibc keeps free pages in the middle of its heaps.
fn trim_heap() {
    #[cfg(target_env = "gnu")]
    #[expect(unsafe_code, reason = "the function has no safe wrapper")]
    // SAFETY: `malloc_trim` takes no pointer and is thread-safe.
    unsafe {
        nix::libc::malloc_trim(0);
    }
}
