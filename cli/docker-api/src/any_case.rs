//! Reads JSON as Docker does, which takes the names of fields in any case. Users of docker-py rely on it:
//! the library sends their dictionaries as they are.

use serde::{
    Deserializer,
    de::{
        DeserializeOwned, IntoDeserializer, Visitor,
        value::{MapDeserializer, SeqDeserializer},
    },
    forward_to_deserialize_any,
};
use serde_json::{Error, Map, Value};

pub(crate) fn from_slice<T: DeserializeOwned>(text: &[u8]) -> Result<T, Error> {
    let value: Value = serde_json::from_slice(text)?;
    T::deserialize(AnyCase(value))
}

struct AnyCase(Value);

/// Gives each field the name under which it is known.
fn renamed(object: Map<String, Value>, known: &[&str]) -> Map<String, Value> {
    let name = |written: String| {
        let mut same = known
            .iter()
            .filter(|name| name.eq_ignore_ascii_case(&written));
        match same.next() {
            Some(name) if !known.contains(&written.as_str()) => (*name).to_owned(),
            _ => written,
        }
    };
    object
        .into_iter()
        .map(|(written, value)| (name(written), value))
        .collect()
}

impl<'de> Deserializer<'de> for AnyCase {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.0 {
            Value::Array(values) => {
                visitor.visit_seq(SeqDeserializer::new(values.into_iter().map(AnyCase)))
            }
            Value::Object(fields) => {
                let fields = fields
                    .into_iter()
                    .map(|(name, value)| (name, AnyCase(value)));
                visitor.visit_map(MapDeserializer::new(fields))
            }
            plain => plain.deserialize_any(visitor),
        }
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        let value = match self.0 {
            Value::Object(object) => Value::Object(renamed(object, fields)),
            other => other,
        };
        Self(value).deserialize_any(visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.0 {
            Value::Null => visitor.visit_none(),
            value => visitor.visit_some(Self(value)),
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.0.deserialize_enum(name, variants, visitor)
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf unit unit_struct
        seq tuple tuple_struct map identifier ignored_any
    }
}

impl IntoDeserializer<'_, Error> for AnyCase {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use serde::Deserialize;

    use super::*;

    #[derive(Debug, Default, PartialEq, Deserialize)]
    #[serde(default, rename_all = "PascalCase")]
    struct Spec {
        name: String,
        labels: BTreeMap<String, String>,
        parts: Vec<Spec>,
        order: Option<u64>,
    }

    #[test]
    fn names_of_fields_have_any_case_and_those_of_labels_keep_theirs() {
        let text =
            br#"{"name":"web","LABELS":{"name":"a","Name":"b"},"parts":[{"order":1}],"x":{}}"#;
        let part = Spec {
            order: Some(1),
            ..Spec::default()
        };
        let labels =
            [("name", "a"), ("Name", "b")].map(|(name, value)| (name.to_owned(), value.to_owned()));
        let expected = Spec {
            name: "web".to_owned(),
            labels: labels.into(),
            parts: vec![part],
            order: None,
        };
        assert_eq!(from_slice::<Spec>(text).expect("a spec"), expected);
    }

    #[test]
    fn other_types_are_rejected() {
        for text in [
            r#"{"name":1}"#,
            r#"{"parts":{}}"#,
            r#"{"order":-1}"#,
            "[1]",
            "{",
            "",
        ] {
            assert!(from_slice::<Spec>(text.as_bytes()).is_err(), "{text}");
        }
    }
}
