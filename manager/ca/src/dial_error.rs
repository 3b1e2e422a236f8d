//! Reasons for which a node could not be reached, or is not the expected one. Each text is a
//! sentence and the next step.

use std::{error::Error, io};

use rustls::{CertificateError, OtherError};

#[derive(Debug, thiserror::Error)]
pub enum DialError {
    #[error(
        "cannot connect to {address}; check that a daemon of muster listens there and that no firewall is in between"
    )]
    Unreachable {
        address: String,
        #[source]
        source: io::Error,
    },
    #[error(
        "{address} did not respond in time; check the address, and that no firewall is in between"
    )]
    TimedOut { address: String },
    #[error(
        "the process that listens on {address} is not muster; name the address of a node, whose port is 7377 unless \
         another one was set"
    )]
    NotMuster { address: String },
    #[error(
        "the node at {address} does not belong to this cluster, or the cluster changed its CA while this node was \
         away; if the address is right, run `muster leave --force` here and join again"
    )]
    OtherAuthority { address: String },
    #[error(
        "the node at {address} does not belong to the cluster of the join token, or the cluster has a new \
         CA; get a new token with `muster join-token worker` on one of its managers, or, if the token is \
         new, try again in a moment"
    )]
    OtherToken { address: String },
    #[error(
        "the node at {address} is a worker, but hosts join through a manager; name the address that `muster \
         join-token` prints on a manager"
    )]
    NotManager { address: String },
    #[error(
        "the node at {address} is not {expected}; find its present address with `muster node ls`"
    )]
    OtherNode { address: String, expected: String },
    #[error(
        "the certificate of the node at {address} has expired by this host's clock; compare `date` on both hosts and \
         correct the wrong one, because a node with a right clock renews its certificate by itself"
    )]
    Expired { address: String },
    #[error(
        "the certificate of the node at {address} is not valid yet by this host's clock; compare `date` on both hosts \
         and correct the wrong one, because a node with a right clock renews its certificate by itself"
    )]
    NotYetValid { address: String },
    #[error(
        "the node at {address} rejected the connection's encryption; run the same version of muster on both"
    )]
    Rejected {
        address: String,
        #[source]
        source: rustls::Error,
    },
    #[error(
        "the node at {address} closed the connection before it was secured; try again in a moment"
    )]
    Closed {
        address: String,
        #[source]
        source: io::Error,
    },
    #[error(
        "this node's own certificate cannot be used; restore the data directory's `member` directory from a copy"
    )]
    OwnCertificate(#[source] super::error::CaError),
}

/// Marks that a server sent no root with the expected digest.
#[derive(Debug, thiserror::Error)]
#[error("none of the server's root certificates has the expected digest")]
pub(super) struct NotPinned;

/// Marks that a server's certificate is not from a muster cluster.
#[derive(Debug, thiserror::Error)]
#[error("the certificate names no node of a cluster")]
pub(super) struct NamesNoNode;

impl DialError {
    /// Converts the error of a failed handshake.
    pub(super) fn of_handshake(address: &str, expected: &str, error: io::Error) -> Self {
        let address = address.to_owned();
        let tls = error
            .get_ref()
            .and_then(|inner| inner.downcast_ref::<rustls::Error>())
            .cloned();
        let Some(tls) = tls else {
            return Self::Closed {
                address,
                source: error,
            };
        };
        match tls {
            rustls::Error::InvalidCertificate(wrong) => {
                Self::of_certificate(address, expected, &wrong)
            }
            // The other end speaks another protocol, or is a TLS server that does not know ours.
            rustls::Error::InvalidMessage(_)
            | rustls::Error::NoApplicationProtocol
            | rustls::Error::PeerIncompatible(_)
            | rustls::Error::AlertReceived(
                rustls::AlertDescription::ProtocolVersion
                | rustls::AlertDescription::NoApplicationProtocol
                | rustls::AlertDescription::UnrecognisedName
                | rustls::AlertDescription::HandshakeFailure,
            ) => Self::NotMuster { address },
            source => Self::Rejected { address, source },
        }
    }

    fn of_certificate(address: String, expected: &str, wrong: &CertificateError) -> Self {
        match wrong {
            CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
                Self::Expired { address }
            }
            CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
                Self::NotYetValid { address }
            }
            CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
                Self::OtherNode {
                    address,
                    expected: expected.to_owned(),
                }
            }
            CertificateError::Other(OtherError(error)) if error.is::<NotPinned>() => {
                Self::OtherToken { address }
            }
            CertificateError::Other(OtherError(error)) if error.is::<NamesNoNode>() => {
                Self::NotMuster { address }
            }
            _ => Self::OtherAuthority { address },
        }
    }

    /// Returns whether this host's clock is outside of the time of the other node's certificate.
    #[must_use]
    pub fn is_about_dates(&self) -> bool {
        matches!(self, Self::Expired { .. } | Self::NotYetValid { .. })
    }

    /// Returns the underlying reason from an error of tonic, if a connection could not be made.
    #[must_use]
    pub fn behind<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a Self> {
        std::iter::successors(Some(error), |&error| error.source()).find_map(|error| {
            // The source of an `io::Error` skips the error that it wraps.
            error
                .downcast_ref()
                .or_else(|| error.downcast_ref::<io::Error>()?.get_ref()?.downcast_ref())
        })
    }
}
