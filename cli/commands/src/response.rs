//! Reads the daemon's responses into domain types and views. A response that cannot be converted is rejected as a
//! whole.

use muster_proto::convert::ConvertError;

use crate::error::Error;

/// Returns the error for a response that another version of the protocol may explain.
pub(crate) fn unreadable(what: &str, why: impl std::fmt::Display) -> Error {
    Error::Failed(format!(
        "cannot read the daemon's response: {what}: {why}; it may have another version, compare with `muster version`"
    ))
}

pub(crate) fn missing(what: &str) -> Error {
    unreadable(what, "it is missing")
}

/// Converts a part of a response to its domain type. `what` names the part in the error.
pub(crate) fn read<W, D: TryFrom<W, Error = ConvertError>>(
    what: &str,
    wire: W,
) -> Result<D, Error> {
    D::try_from(wire).map_err(|why| unreadable(what, why))
}

/// Converts a part that must be present.
pub(crate) fn required<W, D: TryFrom<W, Error = ConvertError>>(
    what: &str,
    wire: Option<W>,
) -> Result<D, Error> {
    read(what, wire.ok_or_else(|| missing(what))?)
}

/// Converts each part of a list to its domain type.
pub(crate) fn read_each<W, D: TryFrom<W, Error = ConvertError>>(
    what: &str,
    wire: Vec<W>,
) -> Result<Vec<D>, Error> {
    wire.into_iter().map(|part| read(what, part)).collect()
}

/// Converts a list of objects to their views.
pub fn all<W, D: TryFrom<W, Error = Error>>(wire: Vec<W>) -> Result<Vec<D>, Error> {
    wire.into_iter().map(D::try_from).collect()
}
