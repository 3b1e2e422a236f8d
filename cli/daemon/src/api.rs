//! The services that the daemon itself offers on this host, unlike those of a manager.

pub(crate) mod docker_api;
pub(crate) mod host_engine;
pub(crate) mod images;
pub(crate) mod local;
pub(crate) mod local_user;
pub(crate) mod metrics;
