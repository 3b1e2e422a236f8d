//! The query's `filters`, which limit a list.
//!
//! An object has to pass every filter. It passes one if any of the filter's values fits, and `label` only if
//! all of them fit.

use std::{collections::BTreeMap, time::SystemTime};

use muster_types::{parse, rfc3339::UtcTime, time::Timestamp};
use serde::Deserialize;

use crate::{call::Call, error::ApiError};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Filters(BTreeMap<String, Vec<String>>);

/// Clients in Go send an object with true for each value, all others a list.
#[derive(Deserialize)]
#[serde(untagged)]
enum Values {
    List(Vec<String>),
    Set(BTreeMap<String, bool>),
}

impl Filters {
    /// Reads the filters, and rejects those that are not in `known`.
    pub(crate) fn of(call: &Call, known: &[&str]) -> Result<Self, ApiError> {
        let Some(text) = call.value("filters").filter(|text| !text.is_empty()) else {
            return Ok(Self::default());
        };
        let read: BTreeMap<String, Values> = serde_json::from_str(text)
            .map_err(|error| ApiError::malformed(format!("invalid filters: {error}")))?;
        if let Some(unknown) = read.keys().find(|name| !known.contains(&name.as_str())) {
            return Err(ApiError::malformed(format!("invalid filter '{unknown}'")));
        }
        let filters = read.into_iter().map(|(name, values)| {
            let values = match values {
                Values::List(values) => values,
                Values::Set(values) => values
                    .into_iter()
                    .filter(|(_, on)| *on)
                    .map(|(value, _)| value)
                    .collect(),
            };
            (name, values)
        });
        Ok(Self(
            filters.filter(|(_, values)| !values.is_empty()).collect(),
        ))
    }

    /// Returns every filter with its values.
    pub(crate) fn all(&self) -> impl Iterator<Item = (&str, Vec<&str>)> {
        let filters = self.0.iter();
        filters.map(|(name, values)| (name.as_str(), values.iter().map(String::as_str).collect()))
    }

    /// Returns all filters except those with these names.
    pub(crate) fn without(&self, names: &[&str]) -> Self {
        let mut filters = self.0.clone();
        filters.retain(|name, _| !names.contains(&name.as_str()));
        Self(filters)
    }

    /// Returns the values of a filter. Empty if there is none.
    pub(crate) fn values(&self, name: &str) -> &[String] {
        self.0.get(name).map(Vec::as_slice).unwrap_or_default()
    }

    /// Returns whether one of the filter's values fits, or there is no such filter.
    pub(crate) fn passes(&self, name: &str, fits: impl Fn(&str) -> bool) -> bool {
        let values = self.values(name);
        values.is_empty() || values.iter().any(|value| fits(value))
    }

    /// Returns whether an object passes the filters `label` and `label!` of a prune.
    pub(crate) fn selects_labels(&self, labels: &BTreeMap<String, String>) -> bool {
        self.passes_labels("label", labels)
            && !self
                .values("label!")
                .iter()
                .any(|label| has_label(labels, label))
    }

    /// Reads the filter `until`: a time, or the duration since then.
    pub(crate) fn until(&self) -> Result<Timestamp, ApiError> {
        let text = match self.values("until") {
            [] => return Ok(Timestamp::MAX),
            [text] => text,
            _ => {
                return Err(ApiError::malformed(
                    "invalid filter 'until': write one time",
                ));
            }
        };
        let seconds = text
            .split_once('.')
            .filter(|(_, fraction)| fraction.parse::<u64>().is_ok());
        let times = [
            text.clone(),
            format!("{text}Z"),
            format!("{text}T00:00:00Z"),
        ];
        let millis = if let Ok(seconds) = seconds
            .map_or(text.as_str(), |(seconds, _)| seconds)
            .parse::<u64>()
        {
            seconds.checked_mul(1_000)
        } else if let Some(time) = times.iter().find_map(|time| UtcTime::parse(time)) {
            time.unix_millis()
        } else {
            let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
            parse::duration(text)
                .ok()
                .and_then(|age| u64::try_from(now.saturating_sub(age).as_millis()).ok())
        };
        millis.map(Timestamp::from_millis).ok_or_else(|| {
            ApiError::malformed(format!(
                "invalid filter 'until'={text}: write a time, or a duration like 24h"
            ))
        })
    }

    /// Returns whether the filter is absent or requests this value.
    pub(crate) fn passes_flag(&self, name: &str, value: bool) -> bool {
        self.passes(name, |wanted| matches!(wanted, "true" | "1") == value)
    }

    /// Returns whether the labels have everything that the filter wants: `key` or `key=value`.
    pub(crate) fn passes_labels(&self, name: &str, labels: &BTreeMap<String, String>) -> bool {
        self.values(name)
            .iter()
            .all(|wanted| has_label(labels, wanted))
    }
}

fn has_label(labels: &BTreeMap<String, String>, wanted: &str) -> bool {
    match wanted.split_once('=') {
        Some((key, value)) => labels.get(key).is_some_and(|held| held == value),
        None => labels.contains_key(wanted),
    }
}

#[cfg(test)]
mod tests {
    use http::{HeaderMap, Method};

    use super::*;

    fn read(filters: &str) -> Result<Filters, ApiError> {
        let query: String = form_urlencoded::byte_serialize(filters.as_bytes()).collect();
        let uri = format!("/services?filters={query}").parse().expect("a URI");
        let call = Call::new(Method::GET, &uri, HeaderMap::new())?;
        Filters::of(&call, &["name", "label"])
    }

    #[test]
    fn both_forms_mean_the_same() {
        let list = read(r#"{"name":["web"],"label":["a","b=c"]}"#).expect("a list");
        let set = read(r#"{"name":{"web":true,"no":false},"label":{"a":true,"b=c":true}}"#);
        assert_eq!(Ok(list), set);
        assert_eq!(read(""), Ok(Filters::default()));
        assert_eq!(read(r#"{"name":[]}"#), Ok(Filters::default()));
    }

    #[test]
    fn an_unknown_filter_is_rejected() {
        for wrong in [r#"{"nam":["web"]}"#, r#"{"name":"web"}"#, "[", "null", "3"] {
            let rejected = read(wrong).expect_err(wrong);
            assert_eq!(rejected.status.as_u16(), 400, "{wrong}");
        }
    }

    #[test]
    fn one_value_has_to_fit_but_all_labels() {
        let filters = read(r#"{"name":["a","b"],"label":["x","y=1"]}"#).expect("filters");
        assert!(filters.passes("name", |value| value == "b"));
        assert!(!filters.passes("name", |value| value == "c"));
        assert!(filters.passes("other", |_| false));
        let labels = |pairs: &[(&str, &str)]| {
            pairs
                .iter()
                .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()))
                .collect()
        };
        assert!(filters.passes_labels("label", &labels(&[("x", ""), ("y", "1")])));
        assert!(!filters.passes_labels("label", &labels(&[("x", ""), ("y", "2")])));
        assert!(!filters.passes_labels("label", &labels(&[("y", "1")])));
    }

    #[test]
    fn fuzz_filters() {
        let sample = r#"{"name":{"web":true},"label":["a","b=c"]}"#;
        muster_fuzz::text(&[sample], |input| read(input).is_ok());
        let times = [
            "1700000000.5",
            "2026-01-02T03:04:05+01:00",
            "2026-01-02",
            "24h",
        ];
        muster_fuzz::text(&times, |input| {
            let filter = ("until".to_owned(), vec![input.to_owned()]);
            Filters(BTreeMap::from([filter])).until().is_ok()
        });
    }
}
