//! The errors of the image store.
//!
//! Users see these messages, so each says what happened and what to do next. Callers put a message after a colon, as
//! in "image web:1 cannot be pulled: …", and "it" in the message is that image.

use muster_archive::ArchiveError;
use thiserror::Error;

/// A registry did not return what was requested. The string inside is the reason in the registry's
/// words.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum RegistryError {
    #[error("its registry does not have it ({0}); check its name, or push it")]
    Missing(String),
    /// Some registries also respond this way for images that they do not have.
    #[error("its registry requires credentials that may read it ({0}); log in, and check its name")]
    Denied(String),
    #[error("its registry cannot be reached ({0}); check its name and this host's network")]
    Unreachable(String),
    #[error(
        "no TLS connection to its registry can be made ({0}); check the certificates in \
         /etc/docker/certs.d/HOST:PORT: ca.crt for the registry, client.cert and client.key for \
         this host"
    )]
    Tls(String),
    #[error(
        "its registry's certificate cannot be verified, because this host has no CA certificates; \
         install the package ca-certificates, or put the registry's CA into \
         /etc/docker/certs.d/HOST:PORT/ca.crt"
    )]
    NoHostRoots,
    #[error(
        "its registry limits the rate of requests ({0}); log in with `muster registry login` for \
         a higher limit, or wait"
    )]
    Limited(String),
    #[error("its registry gave no usable response ({0}); try again later")]
    Unknown(String),
}

/// The content of an image cannot be used on this host.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum ContentError {
    #[error("it is for {image}, and this host is {host}; build it for this platform too")]
    Platform { image: String, host: String },
    /// A digest differs, or a layer or document breaks the format.
    #[error("{0}; build and push it again")]
    Damaged(String),
    #[error(
        "the disk of {dir} is full ({free_mb} MB are free); remove unused images or other files"
    )]
    Full { dir: String, free_mb: u64 },
    #[error("this host cannot store it: {0}")]
    Host(String),
}

#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum PullError {
    #[error("{0}")]
    Name(String),
    #[error(transparent)]
    Registry(#[from] RegistryError),
    #[error(transparent)]
    Content(#[from] ContentError),
}

#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum LoadError {
    #[error("{0}; make the archive with `docker save`")]
    Archive(String),
    #[error("the archive is cut off; copy it again")]
    CutOff,
    #[error(transparent)]
    Content(#[from] ContentError),
}

impl From<ArchiveError> for LoadError {
    fn from(error: ArchiveError) -> Self {
        match error {
            ArchiveError::CutOff => Self::CutOff,
            ArchiveError::Invalid(reason) => Self::Archive(reason),
        }
    }
}

#[derive(Debug, Error)]
pub enum RemoveError {
    #[error("this host has no image of that name; `muster image ls` lists them")]
    Missing,
    #[error("a container uses the image; remove its service first")]
    Used,
    #[error(transparent)]
    Io(#[from] std::io::Error),
}
