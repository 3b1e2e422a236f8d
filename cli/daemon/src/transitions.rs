//! The commands that change the membership of this host, and their checks.

pub(crate) mod force;
pub(crate) mod join;
pub(crate) mod leave;
pub(crate) mod quorum;
pub(crate) mod restore;
