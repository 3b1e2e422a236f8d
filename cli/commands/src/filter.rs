//! `--filter key=value` with docker's meaning: values of one key are alternatives, and different
//! keys must all match.

use std::{collections::BTreeMap, str::FromStr};

use crate::error::Error;

/// Keys with a fixed set of values, which are case-insensitive.
const CHOICES: [&str; 3] = ["role", "mode", "desired-state"];

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Filter {
    pub(crate) key: String,
    pub(crate) value: String,
}

impl FromStr for Filter {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.split_once('=') {
            Some((key, value)) if !key.is_empty() => {
                let key = key.trim().to_ascii_lowercase();
                let value = value.trim();
                let is_choice = CHOICES.contains(&key.as_str());
                Ok(Self {
                    key,
                    value: if is_choice {
                        value.to_ascii_lowercase()
                    } else {
                        value.to_owned()
                    },
                })
            }
            Some(_) | None => {
                Err("it has no key before an equals sign; write it like name=web".to_owned())
            }
        }
    }
}

/// The filters of one command, by key.
#[derive(Debug)]
pub struct Filters(BTreeMap<String, Vec<String>>);

impl Filters {
    /// Rejects keys that the command does not know.
    pub fn new(filters: &[Filter], known: &[&str]) -> Result<Self, Error> {
        let mut by_key: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for Filter { key, value } in filters {
            if !known.contains(&key.as_str()) {
                return Err(Error::Usage(format!(
                    "there is no filter '{key}'; this command has {}",
                    known.join(", ")
                )));
            }
            by_key.entry(key.clone()).or_default().push(value.clone());
        }
        Ok(Self(by_key))
    }

    /// Returns true if there is no filter, so everything passes.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Rejects values of a key that can never match.
    pub fn check(
        &self,
        key: &str,
        is_known: impl Fn(&str) -> bool,
        known: &str,
    ) -> Result<(), Error> {
        match self
            .0
            .get(key)
            .into_iter()
            .flatten()
            .find(|value| !is_known(value))
        {
            Some(value) => Err(Error::Usage(format!(
                "there is no {key} '{value}'; it is one of {known}"
            ))),
            None => Ok(()),
        }
    }

    /// Returns true if one of the key's values passes, or if the key has none.
    pub fn any(&self, key: &str, passes: impl Fn(&str) -> bool) -> bool {
        self.0
            .get(key)
            .is_none_or(|values| values.iter().any(|value| passes(value)))
    }

    /// Returns true if every value of the key passes. This suits labels, whose values contain keys
    /// of their own.
    pub fn all(&self, key: &str, passes: impl Fn(&str) -> bool) -> bool {
        self.0
            .get(key)
            .is_none_or(|values| values.iter().all(|value| passes(value)))
    }
}

/// Matches `key` or `key=value` against the labels.
#[must_use]
pub fn label(labels: &BTreeMap<String, String>, filter_value: &str) -> bool {
    match filter_value.split_once('=') {
        Some((key, value)) => labels.get(key).is_some_and(|known| known == value),
        None => labels.contains_key(filter_value),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn filters(texts: &[&str]) -> Result<Filters, Error> {
        let parsed: Vec<Filter> = texts.iter().map(|text| text.parse().unwrap()).collect();
        Filters::new(&parsed, &["name", "label"])
    }

    #[test]
    fn values_of_a_key_are_alternatives_and_labels_must_all_match() {
        let both = filters(&["name=web", "name=db", "label=a", "label=b=1"]).unwrap();
        assert!(both.any("name", |name| name == "db"));
        assert!(!both.any("name", |name| name == "cache"));
        let labels = BTreeMap::from([
            ("a".to_owned(), String::new()),
            ("b".to_owned(), "1".to_owned()),
        ]);
        assert!(both.all("label", |filter_value| label(&labels, filter_value)));
        assert!(!both.all("label", |filter_value| filter_value == "a"));
        assert!(filters(&[]).unwrap().any("name", |_| false));
    }

    #[test]
    fn unknown_keys_are_rejected() {
        let error = filters(&["size=3"]).unwrap_err();
        assert_eq!(
            error.to_string(),
            "there is no filter 'size'; this command has name, label"
        );
        assert!("name".parse::<Filter>().is_err());
    }

    #[test]
    fn choices_are_read_in_any_case() {
        let value = |text: &str| text.parse::<Filter>().map(|filter| filter.value);
        assert_eq!(value("Role=Manager").as_deref(), Ok("manager"));
        assert_eq!(value("name=Web").as_deref(), Ok("Web"));
    }
}
