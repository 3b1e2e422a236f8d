//! YAML as a tree in which each value knows its location.
//!
//! Scalars keep their original spelling, because a Compose key decides what its value means:
//! `0440` is a number in one place and a string in another.

mod compose;
mod syntax;
pub(crate) mod typed;

use std::collections::BTreeMap;

pub use compose::{SizeBudget, compose, size};

use crate::finding::Location;

pub type Map = BTreeMap<String, Node>;

#[derive(Clone, Debug)]
pub struct Node {
    /// Place of the value.
    pub at: Location,
    /// Location of the key that the value belongs to. Values without a key repeat their own location.
    pub key: Location,
    pub mark: MergeTag,
    pub value: Value,
}

/// Tags of the Compose specification for merging.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum MergeTag {
    #[default]
    None,
    /// `!reset` removes the value that it is merged with.
    Reset,
    /// `!override` replaces the value that it is merged with.
    Override,
}

#[derive(Clone, Debug)]
pub enum Value {
    Null,
    Text(Scalar),
    List(Vec<Node>),
    Map(Map),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Scalar {
    pub text: String,
    /// The scalar was written without quotes, so it may stand for a number or a boolean.
    pub is_plain: bool,
    /// Variables were replaced in the scalar.
    pub is_replaced: bool,
}

impl Node {
    #[must_use]
    pub fn new(at: Location, value: Value) -> Self {
        Self {
            at,
            key: at,
            mark: MergeTag::None,
            value,
        }
    }

    /// Creates a quoted text.
    #[must_use]
    pub fn text(at: Location, text: impl Into<String>) -> Self {
        let text = Scalar {
            text: text.into(),
            is_plain: false,
            is_replaced: false,
        };
        Self::new(at, Value::Text(text))
    }

    /// Creates a scalar that stands for a number or a boolean.
    #[must_use]
    pub fn plain(at: Location, text: impl Into<String>) -> Self {
        let text = Scalar {
            text: text.into(),
            is_plain: true,
            is_replaced: false,
        };
        Self::new(at, Value::Text(text))
    }

    #[must_use]
    pub fn map(at: Location, entries: impl IntoIterator<Item = (&'static str, Node)>) -> Self {
        let entries = entries
            .into_iter()
            .map(|(key, node)| (key.to_owned(), node));
        Self::new(at, Value::Map(entries.collect()))
    }

    #[must_use]
    pub fn as_text(&self) -> Option<&str> {
        match &self.value {
            Value::Text(text) => Some(&text.text),
            Value::Null | Value::List(_) | Value::Map(_) => None,
        }
    }

    #[must_use]
    pub fn as_map(&self) -> Option<&Map> {
        match &self.value {
            Value::Map(map) => Some(map),
            Value::Null | Value::Text(_) | Value::List(_) => None,
        }
    }

    #[must_use]
    pub fn as_list(&self) -> Option<&[Node]> {
        match &self.value {
            Value::List(list) => Some(list),
            Value::Null | Value::Text(_) | Value::Map(_) => None,
        }
    }

    pub fn as_map_mut(&mut self) -> Option<&mut Map> {
        match &mut self.value {
            Value::Map(map) => Some(map),
            Value::Null | Value::Text(_) | Value::List(_) => None,
        }
    }

    /// Returns the value of a key, if this is a mapping that has it.
    #[must_use]
    pub fn get(&self, key: &str) -> Option<&Node> {
        self.as_map()?.get(key)
    }

    /// Returns a key as a string.
    #[must_use]
    pub fn text_of(&self, key: &str) -> Option<&str> {
        self.get(key)?.as_text()
    }

    #[must_use]
    pub fn is_null(&self) -> bool {
        matches!(self.value, Value::Null)
    }

    /// Describes the kind of value, for messages about a wrong one.
    #[must_use]
    pub fn kind(&self) -> &'static str {
        match self.value {
            Value::Null => "empty",
            Value::Text(_) => "a single value",
            Value::List(_) => "a list",
            Value::Map(_) => "a mapping",
        }
    }
}
