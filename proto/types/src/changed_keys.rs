//! The settings in which two specs differ, by their keys in a Compose file.
//!
//! Each part of a spec has a method `changed_keys` beside its fields. It names every field, so a new one does not
//! compile until it has a key. Keys are constants, so they cannot reveal a value.

/// Returns the keys that are marked as changed, in their order.
pub(crate) fn select(keys: &[(&'static str, bool)]) -> Vec<&'static str> {
    keys.iter()
        .filter(|(_, is_changed)| *is_changed)
        .map(|(key, _)| *key)
        .collect()
}
