//! Conversion of single fields.

use std::{net::Ipv4Addr, str::FromStr, time::Duration};

use muster_types::{
    as_written::AsWritten,
    network::Subnet,
    parse::{ParseError, QuotedInput},
    time::{DURATION_MAX, Timestamp},
};

use super::{ConvertError, Result};

/// Converts a message that must be present.
pub(super) fn required<W, D: TryFrom<W, Error = ConvertError>>(
    field: &str,
    wire: Option<W>,
) -> Result<D> {
    present(field, wire).and_then(|wire| within(field, wire))
}

pub(super) fn present<W>(field: &str, wire: Option<W>) -> Result<W> {
    wire.ok_or_else(|| ConvertError::new(field, "is missing"))
}

pub(super) fn optional<W, D: TryFrom<W, Error = ConvertError>>(
    field: &str,
    wire: Option<W>,
) -> Result<Option<D>> {
    wire.map(|wire| within(field, wire)).transpose()
}

fn within<W, D: TryFrom<W, Error = ConvertError>>(field: &str, wire: W) -> Result<D> {
    D::try_from(wire).map_err(|error| error.within(field))
}

pub(super) fn list<W, D: TryFrom<W, Error = ConvertError>>(
    field: &str,
    wire: Vec<W>,
) -> Result<Vec<D>> {
    let each = wire.into_iter().enumerate();
    each.map(|(place, item)| {
        D::try_from(item).map_err(|error| error.within(&format!("{field}[{place}]")))
    })
    .collect()
}

/// Converts what a client of Docker's API wrote. The limit keeps the replicated state small.
pub(super) fn as_written(wire: String) -> Result<AsWritten> {
    if wire.len() > AsWritten::BYTES_MAX {
        let wrong = format!(
            "takes {} bytes and may take at most {}",
            wire.len(),
            AsWritten::BYTES_MAX
        );
        return Err(ConvertError::new("as_written", wrong));
    }
    Ok(AsWritten(wire))
}

/// Converts a list of strings with a parser for user input.
pub(super) fn parsed<T>(
    field: &str,
    strings: &[String],
    parse: fn(&str) -> std::result::Result<T, ParseError>,
) -> Result<Vec<T>> {
    let each = strings.iter().enumerate();
    each.map(|(place, text)| {
        parse(text).map_err(|error| {
            ConvertError::new(
                &format!("{field}[{place}]"),
                format!("is not valid: {error}"),
            )
        })
    })
    .collect()
}

/// Parses a value that has exactly one text form, such as an id or an address.
pub(super) fn text<T: FromStr>(field: &str, text: &str, kind: &str) -> Result<T> {
    text.parse().map_err(|_| {
        ConvertError::new(
            field,
            format!("is {}, which is not {kind}", QuotedInput(text)),
        )
    })
}

pub(super) fn subnet(field: &str, wire: &str) -> Result<Subnet> {
    text(field, wire, "a subnet like 10.0.0.0/16")
}

pub(super) fn address(field: &str, wire: &str) -> Result<Ipv4Addr> {
    text(field, wire, "an IPv4 address")
}

pub(super) fn id<T: FromStr>(field: &str, wire: &str) -> Result<T> {
    text(field, wire, "an id")
}

/// Converts an enum. Rejects the unspecified value and values of later versions.
pub(super) fn choice<W: TryFrom<i32>, D: TryFrom<W, Error = ConvertError>>(
    field: &str,
    wire: i32,
) -> Result<D> {
    let known = W::try_from(wire).map_err(|_| {
        ConvertError::new(
            field,
            format!("is {wire}, which this version does not know"),
        )
    })?;
    within(field, known)
}

pub(super) fn port(field: &str, wire: u32) -> Result<u16> {
    u16::try_from(wire)
        .map_err(|_| ConvertError::new(field, format!("is {wire}, which is above 65535")))
}

pub(super) fn at_most(field: &str, wire: u64, max: u64) -> Result<u64> {
    if wire <= max {
        Ok(wire)
    } else {
        Err(ConvertError::new(
            field,
            format!("is {wire}, which is above {max}"),
        ))
    }
}

/// Truncates to whole milliseconds, the precision of the wire. Domain values are never more
/// precise.
pub(super) fn to_millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

pub(super) fn duration(field: &str, millis: u64) -> Result<Duration> {
    at_most(field, millis, to_millis(DURATION_MAX)).map(Duration::from_millis)
}

pub(super) fn timestamp(field: &str, millis: u64) -> Result<Timestamp> {
    at_most(field, millis, Timestamp::MAX.millis()).map(Timestamp::from_millis)
}
