//! Typed access to the keys of a mapping. Each key has a [`KeySupport`], so none is ignored
//! silently.

use std::{collections::BTreeMap, time::Duration};

use muster_types::parse::{self, ParseError};

use crate::{
    finding::{Findings, Location},
    similar::nearest,
    yaml::{Map, Node, Value},
};

/// Effect of a key in Muster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KeySupport {
    /// The key is honoured, or explained by the code that reads it.
    Read,
    /// The key is for other commands, or says what is true anyway.
    Harmless,
    /// The key has no effect. The message says what happens instead.
    NoEffect(&'static str),
    /// The key takes something away from the service, and Muster cannot enforce that. `except` are the values that
    /// take nothing away, and only have no effect.
    Restricts {
        except: &'static [&'static str],
        instead: &'static str,
    },
    /// The service would not work without the key. The message says what to do.
    Unsupported(&'static str),
}

pub(crate) type Keys = &'static [(&'static str, KeySupport)];

#[derive(Debug)]
pub(crate) struct FieldReader<'a> {
    /// Path of the mapping, such as `services.web`.
    pub(crate) path: String,
    pub(crate) at: Location,
    map: &'a Map,
}

impl<'a> FieldReader<'a> {
    /// Opens a mapping, and reports its unknown and unsupported keys. Returns `None` for other
    /// values.
    pub(crate) fn open(
        node: &'a Node,
        path: String,
        keys: Keys,
        findings: &mut Findings,
    ) -> Option<Self> {
        let map = match &node.value {
            Value::Map(map) => map,
            Value::Null => return None,
            Value::Text(_) | Value::List(_) => {
                let text = format!(
                    "it is {}, but has to be a mapping; write key: value below it",
                    node.kind()
                );
                findings.error(node.at, &path, text);
                return None;
            }
        };
        for (key, value) in map {
            let below = || join(&path, key);
            match keys
                .iter()
                .find(|(known, _)| known == key)
                .map(|(_, support)| support)
            {
                Some(KeySupport::Read | KeySupport::Harmless) => {}
                Some(KeySupport::NoEffect(_) | KeySupport::Restricts { .. }) if is_off(value) => {}
                Some(KeySupport::Restricts { except, instead })
                    if !value.as_text().is_some_and(|text| except.contains(&text)) =>
                {
                    findings.unsupported(value.key, &below(), unenforced(instead));
                }
                Some(KeySupport::NoEffect(instead) | KeySupport::Restricts { instead, .. }) => {
                    findings.warning(
                        value.key,
                        &below(),
                        format!("this has no effect: {instead}"),
                    )
                }
                Some(KeySupport::Unsupported(why)) => {
                    findings.unsupported(value.key, &below(), *why)
                }
                None if key == "x-muster" => findings.warning(
                    value.key,
                    &below(),
                    "this has no effect: it belongs at the top level, or directly below a \
                     service, a volume or a mount",
                ),
                None if key.starts_with("x-") => {}
                None => {
                    let advice = match nearest(key, keys.iter().map(|(known, _)| *known)) {
                        Some(near) => format!("did you mean {near}?"),
                        None if path.is_empty() && value.get("image").is_some() => {
                            "write services: above it, and indent it below".to_owned()
                        }
                        None => "check its name and its indentation, or begin it with x- if it is \
                                 your own"
                            .to_owned(),
                    };
                    findings.error(
                        value.key,
                        &below(),
                        format!("there is no such key; {advice}"),
                    );
                }
            }
        }
        Some(Self {
            path,
            at: node.at,
            map,
        })
    }

    /// Returns the value of a key, unless it is empty.
    pub(crate) fn get(&self, key: &str) -> Option<&'a Node> {
        self.map.get(key).filter(|node| !node.is_null())
    }

    /// Returns the last part of the path, which is the key of the mapping.
    pub(crate) fn name(&self) -> &str {
        self.path.strip_prefix("services.").unwrap_or(&self.path)
    }

    pub(crate) fn path(&self, key: &str) -> String {
        join(&self.path, key)
    }

    /// Opens the mapping below a key.
    pub(crate) fn below(
        &self,
        key: &str,
        keys: Keys,
        findings: &mut Findings,
    ) -> Option<FieldReader<'a>> {
        FieldReader::open(self.get(key)?, self.path(key), keys, findings)
    }

    pub(crate) fn text(&self, key: &str, findings: &mut Findings) -> Option<&'a str> {
        let node = self.get(key)?;
        if node.as_text().is_none() {
            let text = format!(
                "it is {}, but has to be a single value; put it behind the colon",
                node.kind()
            );
            findings.error(node.at, &self.path(key), text);
        }
        node.as_text()
    }

    /// Reads a value with one of the parsers for flags.
    pub(crate) fn parse<T>(
        &self,
        key: &str,
        parser: impl Fn(&str) -> Result<T, ParseError>,
        findings: &mut Findings,
    ) -> Option<T> {
        let text = self.text(key, findings)?;
        match parser(text) {
            Ok(value) => Some(value),
            Err(error) => {
                findings.error(self.get(key)?.at, &self.path(key), error.to_string());
                None
            }
        }
    }

    pub(crate) fn duration(&self, key: &str, findings: &mut Findings) -> Option<Duration> {
        self.parse(key, parse::duration, findings)
    }

    pub(crate) fn whole(&self, key: &str, max: u32, findings: &mut Findings) -> Option<u32> {
        self.parse(key, |text| parse::whole(text, 0..=max), findings)
    }

    /// Reads a truth value, in all words that Compose files use.
    pub(crate) fn truth(&self, key: &str, findings: &mut Findings) -> Option<bool> {
        let parser = |text: &str| match text.to_ascii_lowercase().as_str() {
            "yes" | "y" | "on" => Ok(true),
            "no" | "n" | "off" => Ok(false),
            _ => parse::truth(text),
        };
        self.parse(key, parser, findings)
    }

    /// Returns the entries of a list of strings.
    pub(crate) fn strings(&self, key: &str, findings: &mut Findings) -> Vec<(&'a str, Location)> {
        let mut strings = Vec::new();
        for node in self.list(key, findings) {
            match node.as_text() {
                Some(text) => strings.push((text, node.at)),
                None => {
                    let text = format!(
                        "an entry is {}; put it in quotes if it is a string",
                        node.kind()
                    );
                    findings.error(node.at, &self.path(key), text);
                }
            }
        }
        strings
    }

    pub(crate) fn words(&self, key: &str, findings: &mut Findings) -> Vec<String> {
        self.strings(key, findings)
            .into_iter()
            .map(|(text, _)| text.to_owned())
            .collect()
    }

    pub(crate) fn list(&self, key: &str, findings: &mut Findings) -> &'a [Node] {
        match self.get(key).map(|node| (&node.value, node)) {
            Some((Value::List(list), _)) => list,
            Some((_, node)) => {
                let text = format!(
                    "it is {}, but has to be a list; write a dash before each entry",
                    node.kind()
                );
                findings.error(node.at, &self.path(key), text);
                &[]
            }
            None => &[],
        }
    }

    /// Returns the entries of a mapping whose keys are names.
    pub(crate) fn entries(&self, key: &str, findings: &mut Findings) -> Vec<(&'a str, &'a Node)> {
        match self.get(key).map(|node| (&node.value, node)) {
            Some((Value::Map(map), _)) => map
                .iter()
                .map(|(name, node)| (name.as_str(), node))
                .collect(),
            Some((_, node)) => {
                let text = format!(
                    "it is {}, but has to be a mapping; write name: value below it",
                    node.kind()
                );
                findings.error(node.at, &self.path(key), text);
                Vec::new()
            }
            None => Vec::new(),
        }
    }

    /// Returns a mapping of strings. An entry without a value is empty.
    pub(crate) fn pairs(&self, key: &str, findings: &mut Findings) -> BTreeMap<String, String> {
        let mut pairs = BTreeMap::new();
        for (name, node) in self.entries(key, findings) {
            if node.as_text().is_none() && !node.is_null() {
                let text = format!(
                    "the value of {name} is {}; put it in quotes if it is a string",
                    node.kind()
                );
                findings.error(node.at, &self.path(key), text);
            }
            let value = node.as_text().unwrap_or_default();
            pairs.insert(name.to_owned(), value.to_owned());
        }
        pairs
    }
}

/// Returns the error for a restriction that would have no effect.
pub(crate) fn unenforced(instead: &str) -> String {
    format!("muster cannot enforce this: {instead}; remove it if the service may run without it")
}

/// Returns whether the value turns the key off, so it does not matter that it is unsupported.
pub(super) fn is_off(node: &Node) -> bool {
    match &node.value {
        Value::Null => true,
        Value::Text(text) => text.is_plain && text.text.eq_ignore_ascii_case("false"),
        Value::List(list) => list.is_empty(),
        Value::Map(map) => map.is_empty(),
    }
}

fn join(path: &str, key: &str) -> String {
    match path {
        "" => key.to_owned(),
        path => format!("{path}.{key}"),
    }
}
