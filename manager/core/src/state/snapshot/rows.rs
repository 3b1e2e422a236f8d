//! Rows of one table in a snapshot.

use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Rows of a table, shared with the state to be written or read from a snapshot.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum TableRows<T, R> {
    Held(Vec<Arc<T>>),
    Read(Vec<R>),
}

impl<T, R: Serialize + for<'a> From<&'a T>> Serialize for TableRows<T, R> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            TableRows::Held(rows) => serializer.collect_seq(rows.iter().map(|row| R::from(row))),
            TableRows::Read(rows) => serializer.collect_seq(rows),
        }
    }
}

impl<'de, T, R: Deserialize<'de>> Deserialize<'de> for TableRows<T, R> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Vec::deserialize(deserializer).map(TableRows::Read)
    }
}

impl<T, R> TableRows<T, R> {
    pub(super) fn into_rows<E>(
        self,
        read: impl Fn(R) -> Result<T, E>,
    ) -> impl Iterator<Item = Result<Arc<T>, E>> {
        let (held, rows) = match self {
            TableRows::Held(held) => (held, Vec::new()),
            TableRows::Read(rows) => (Vec::new(), rows),
        };
        held.into_iter()
            .map(Ok)
            .chain(rows.into_iter().map(move |row| read(row).map(Arc::new)))
    }
}
