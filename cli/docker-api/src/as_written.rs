//! Keeps what a client wrote, where Muster would show something else.
//!
//! Clients read an object, change a field and send everything back, and some compare the response with what
//! they sent. A spec of Muster has no place for "the client left this section out", and none for settings
//! that nothing acts on. The differences between the written object and the shown one are therefore kept
//! beside the spec, and are applied to the shown one later.
//!
//! Each difference has the value that would be shown. It no longer applies once that value has changed,
//! because somebody has changed the setting with another client.

use muster_types::as_written::AsWritten;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// One field that was written otherwise. `None` stands for a field that is not there.
#[derive(Debug, Serialize, Deserialize)]
struct Difference(Vec<String>, Option<Value>, Option<Value>);

/// Returns what has to be kept so that `shown` can be turned into `written`.
pub(crate) fn difference(shown: &Value, written: &Value) -> AsWritten {
    let mut found = Vec::new();
    compare(&mut Vec::new(), Some(shown), Some(written), &mut found);
    if found.is_empty() {
        return AsWritten::default();
    }
    // Values that were read from JSON can be written as JSON.
    AsWritten(serde_json::to_string(&found).unwrap_or_default())
}

fn compare(
    path: &mut Vec<String>,
    shown: Option<&Value>,
    written: Option<&Value>,
    found: &mut Vec<Difference>,
) {
    let shown = present(shown);
    let written = present(written);
    if shown == written {
        return;
    }
    if let (Some(Value::Object(shown)), Some(Value::Object(written))) = (shown, written) {
        let only_written = written.keys().filter(|key| !shown.contains_key(*key));
        for key in shown.keys().chain(only_written) {
            path.push(key.clone());
            compare(path, shown.get(key), written.get(key), found);
            path.pop();
        }
        return;
    }
    found.push(Difference(path.clone(), shown.cloned(), written.cloned()));
}

/// Null means the same as a field that is not there, and is read like it from the kept text.
fn present(value: Option<&Value>) -> Option<&Value> {
    value.filter(|value| !value.is_null())
}

/// Returns another text with the same meaning. Docker gives an object a new version also if a client wrote it
/// back unchanged, and some clients check the version.
pub(crate) fn written_again(kept: &AsWritten) -> AsWritten {
    let mut kept: Vec<Difference> = serde_json::from_str(&kept.0).unwrap_or_default();
    // A difference without a path is in no place.
    kept.push(Difference(Vec::new(), None, None));
    AsWritten(serde_json::to_string(&kept).unwrap_or_default())
}

/// Choice for the fields that the client left out: a response can lack them, or have Muster's values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LeftOut {
    Missing,
    FilledIn,
}

/// Turns a shown object into the one that a client wrote.
pub(crate) fn apply(kept: &AsWritten, shown: &mut Value) {
    apply_except(kept, shown, LeftOut::Missing);
}

/// Like [`apply`], with a choice for the fields that the client left out.
pub(crate) fn apply_except(kept: &AsWritten, shown: &mut Value, left_out: LeftOut) {
    if kept.is_empty() {
        return;
    }
    // A string from a newer version may have another format. The object is then shown as Muster sees it.
    let kept: Vec<Difference> = serde_json::from_str(&kept.0).unwrap_or_default();
    for Difference(path, before, after) in kept {
        let Some((field, way)) = path.split_last() else {
            continue;
        };
        let mut place = Some(&mut *shown);
        for part in way {
            place = place.and_then(|value| value.get_mut(part));
        }
        let is_wanted = after.is_some() || left_out == LeftOut::Missing;
        if let Some(Value::Object(place)) = place
            && present(place.get(field)) == before.as_ref()
            && is_wanted
        {
            put(place, field, after);
        }
    }
}

fn put(place: &mut Map<String, Value>, field: &str, value: Option<Value>) {
    match value {
        Some(value) => drop(place.insert(field.to_owned(), value)),
        None => drop(place.remove(field)),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    fn value() -> impl Strategy<Value = Value> {
        let leaf = prop_oneof![
            any::<bool>().prop_map(Value::from),
            any::<i64>().prop_map(Value::from),
            "[a-c]{0,2}".prop_map(Value::from)
        ];
        leaf.prop_recursive(4, 32, 4, |inner| {
            prop_oneof![
                prop::collection::vec(inner.clone(), 0..3).prop_map(Value::from),
                prop::collection::btree_map("[a-d]", inner, 0..4)
                    .prop_map(|fields| Value::Object(fields.into_iter().collect())),
            ]
        })
    }

    fn object() -> impl Strategy<Value = Value> {
        prop::collection::btree_map("[a-d]", value(), 0..4)
            .prop_map(|fields| Value::Object(fields.into_iter().collect()))
    }

    proptest! {
        #[test]
        fn the_written_object_comes_back(shown in object(), written in object()) {
            let kept = difference(&shown, &written);
            prop_assert_eq!(kept.is_empty(), shown == written);
            let mut again = shown;
            apply(&kept, &mut again);
            prop_assert_eq!(again, written);
        }
    }

    #[test]
    fn null_counts_as_missing() {
        let mut shown = json!({"a": null, "b": 1});
        let kept = difference(&shown, &json!({"a": 2, "b": null}));
        apply(&kept, &mut shown);
        assert_eq!(shown, json!({"a": 2}));
    }

    #[test]
    fn an_object_that_is_written_again_looks_the_same() {
        let shown = json!({"a": 1});
        let written = json!({"b": 2});
        let kept = difference(&shown, &written);
        let again = written_again(&kept);
        assert_ne!(again, kept);
        let mut object = shown.clone();
        apply(&again, &mut object);
        assert_eq!(object, written);
    }

    #[test]
    fn a_setting_that_was_changed_elsewhere_is_shown() {
        let shown = json!({"Name": "web", "UpdateConfig": {"Parallelism": 1}});
        let kept = difference(&shown, &json!({"Name": "web", "Isolation": "default"}));
        let mut later = json!({"Name": "web", "UpdateConfig": {"Parallelism": 2}});
        apply(&kept, &mut later);
        let expected =
            json!({"Name": "web", "UpdateConfig": {"Parallelism": 2}, "Isolation": "default"});
        assert_eq!(later, expected);
    }

    #[test]
    fn a_text_that_is_not_understood_changes_nothing() {
        for text in [
            "",
            "x",
            "[1]",
            r#"[[[],null,1]]"#,
            r#"[[["a","b"],null,1]]"#,
        ] {
            let mut shown = json!({"a": 1});
            apply(&AsWritten(text.to_owned()), &mut shown);
            assert_eq!(shown, json!({"a": 1}), "{text}");
        }
    }
}
