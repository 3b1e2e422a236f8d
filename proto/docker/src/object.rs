//! The rules of Docker's JSON objects.
//!
//! Docker leaves empty fields out, except for a few. It ignores fields that it does not know, and reads
//! null like a field that is missing.

use std::collections::BTreeMap;

use serde::{
    Deserialize, Deserializer,
    de::{self, DeserializeOwned, Visitor},
};

pub type StringMap = BTreeMap<String, String>;

/// Defines objects. The fields in square brackets are written even if they are empty.
macro_rules! objects {
    ($(
        $(#[$about:meta])*
        $name:ident {
            $($(#[$rule:meta])* $field:ident: $kind:ty,)*
        } $([
            $($(#[$kept_rule:meta])* $kept:ident: $kept_kind:ty,)+
        ])?
    )*) => {$(
        $(#[$about])*
        #[derive(Clone, Debug, Default, PartialEq, serde::Serialize, serde::Deserialize)]
        #[serde(rename_all = "PascalCase", default)]
        pub struct $name {
            $(
                #[serde(
                    deserialize_with = "crate::object::or_default",
                    skip_serializing_if = "crate::object::is_default"
                )]
                $(#[$rule])*
                pub $field: $kind,
            )*
            $($(
                #[serde(deserialize_with = "crate::object::or_default")]
                $(#[$kept_rule])*
                pub $kept: $kept_kind,
            )+)?
        }
    )*};
}
pub(crate) use objects;

pub(crate) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

pub(crate) fn or_default<'de, D, T>(from: D) -> Result<T, D::Error>
where
    D: Deserializer<'de>,
    T: Default + Deserialize<'de>,
{
    Ok(Option::deserialize(from)?.unwrap_or_default())
}

objects! {
    Empty {}

    Driver {
        name: String,
        options: StringMap,
    }
}

/// Returns the names of all fields that an object can have.
#[must_use]
pub fn field_names<T: DeserializeOwned>() -> &'static [&'static str] {
    let mut names: &'static [&'static str] = &[];
    // The recorder has no value to offer, so the result is always an error.
    let _ = T::deserialize(NameRecorder(&mut names));
    names
}

/// Records the names that a derived `Deserialize` passes to its deserializer.
struct NameRecorder<'a>(&'a mut &'static [&'static str]);

impl<'de> Deserializer<'de> for NameRecorder<'_> {
    type Error = de::value::Error;

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Self::Error> {
        Err(de::Error::custom("there is no value"))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Self::Error> {
        *self.0 = fields;
        self.deserialize_any(visitor)
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf option unit
        unit_struct newtype_struct seq tuple tuple_struct map enum identifier ignored_any
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::{
        service::{Mode, ServiceSpec},
        task::Limits,
    };

    #[test]
    fn field_names_are_those_of_the_json() {
        assert_eq!(field_names::<Limits>(), ["NanoCPUs", "MemoryBytes", "Pids"]);
    }

    #[test]
    fn empty_fields_are_left_out() {
        let spec = serde_json::to_value(ServiceSpec::default()).expect("JSON");
        let expected = json!({"Name": "", "Labels": {}, "TaskTemplate": {"ContainerSpec": {}, "ForceUpdate": 0}});
        assert_eq!(spec, expected);
    }

    #[test]
    fn null_and_unknown_fields_are_as_good_as_missing() {
        let text = r#"{"Name":null,"Labels":null,"Mode":{"Global":{},"Replicated":null},"X":1}"#;
        let read: ServiceSpec = serde_json::from_str(text).expect("a spec");
        let mode = Mode {
            global: Some(Empty {}),
            ..Mode::default()
        };
        assert_eq!(
            read,
            ServiceSpec {
                mode: Some(mode),
                ..ServiceSpec::default()
            }
        );
    }
}
