//! The dashboard. It is a client of the RPCs with its user's rights, and has no data of its own.
//!
//! It runs in `muster dashboard` ([`open`]) and on the managers behind the access host ([`hosted`]). A browser gets an
//! empty frame from `server`, and opens one WebSocket. `tab` renders one of the `pages` whenever its data has changed,
//! and sends it. `maud` escapes every string, and the script only merges the HTML into the document.

mod actions;
mod ansi;
mod chart;
mod feed;
mod frame;
mod live_view;
mod local;
mod location;
mod logs;
mod outbox;
mod pages;
mod parts;
mod server;
mod sessions;
mod tab;
mod table;
mod terminal;
mod view;

pub use local::open;

/// Returns the service for the access host. The caller checks `Host`, and puts a service for RPCs into each request.
#[must_use]
pub fn hosted() -> muster_cli::connect::HttpService {
    server::service(sessions::Sessions::Hosted)
}
