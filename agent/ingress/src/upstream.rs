//! An open connection to a backend. An [`Upstream`] holds its claim on the backend for as long as it lives.
//!
//! This module does not know how a backend is chosen or dialled.

use tokio::net::TcpStream;

use crate::{
    hop::pool::ReusableHop,
    nodes::{Duplex, IdleGrace, Stream},
    rotation::BackendClaim,
};

/// A way to a backend: a stream for a connection, and a socket or a stream for a flow.
pub(super) struct Upstream<L> {
    pub(super) link: L,
    pub(super) lease: BackendClaim,
}

/// A connection to a backend.
pub(super) enum Link {
    /// To a task of this node.
    Here(TcpStream),
    /// Through the task's node.
    Through(Stream, IdleGrace),
    /// Through the task's node, on a stream that can carry another client afterwards.
    Reusable(Box<ReusableHop>),
}

impl Link {
    pub(super) fn stream(&mut self) -> &mut dyn Duplex {
        match self {
            Link::Here(socket) => socket,
            Link::Through(stream, _) => stream,
            Link::Reusable(hop) => &mut hop.stream,
        }
    }

    pub(super) fn into_stream(self) -> Stream {
        match self {
            Link::Here(socket) => Box::new(socket),
            Link::Through(stream, _) => stream,
            Link::Reusable(hop) => Box::new(hop.stream),
        }
    }

    /// Closes a connection on which nothing is in flight.
    pub(super) fn release(self) {
        match self {
            Link::Here(_) | Link::Through(..) => {}
            Link::Reusable(hop) => hop.release(),
        }
    }

    pub(super) fn grace(&self) -> Option<&IdleGrace> {
        match self {
            Link::Here(_) => None,
            Link::Through(_, grace) => Some(grace),
            Link::Reusable(hop) => Some(&hop.grace),
        }
    }

    /// Returns the socket if its bytes are the backend's own.
    pub(super) fn socket(&self) -> Option<&TcpStream> {
        match self {
            Link::Here(socket) => Some(socket),
            Link::Through(..) | Link::Reusable(_) => None,
        }
    }
}
