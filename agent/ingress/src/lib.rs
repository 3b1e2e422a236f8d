//! The ingress opens every published port on this host and forwards connections to ready tasks.
//!
//! It has two halves. The daemon opens the sockets and describes the backends in a view
//! ([`Handle`], [`Ingress`]). A [`Proxy`] accepts the clients and carries their bytes. It runs in the
//! ingress process, which outlives the daemon (`docs/adr/0030-a-process-for-the-ingress.md`).
//! Simulated containers exit with the daemon, so their proxy runs in the daemon.
//!
//! A draining task loses no request. New connections go to other tasks. An HTTP/1 connection moves
//! to another task between two requests, invisibly to the client. Any other connection lasts until
//! either peer closes it.
//!
//! A task on another node is reached through that node's proxy ([`Proxy::accept_relay`]). That
//! proxy refuses connections to a draining task, so no request is lost if this node learns of the
//! drain late.
//!
//! Clients at the two ports of the routes go to `router`, which chooses a task for each request.
//!
//! The ingress knows no task states, managers or containers. Backends are addresses that the agent
//! offers ([`Handle::offer`]) or that another node knows.

mod accept;
mod clients;
mod dial;
mod handle;
mod health;
mod hop;
mod http;
mod listener;
mod nodes;
mod port;
mod ports;
pub mod process;
mod proxy;
mod read_first;
mod relay;
mod rotation;
mod router;
mod shared;
mod supervisor;
pub mod traffic;
mod udp;
mod upstream;
mod view;

pub use self::{
    handle::Handle,
    health::Health,
    nodes::{DialNode, IdleGrace, Stream},
    proxy::Proxy,
    router::{PortState, probe_port},
    supervisor::{Config, Ingress},
    view::{SocketName, Sockets},
};

#[cfg(test)]
mod fake;
#[cfg(test)]
mod tests;
