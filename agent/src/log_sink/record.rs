//! A log line as one line of JSON. The buffer and an HTTP sink have the same format.

use std::borrow::Cow;

use serde::{Deserialize, Serialize};

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct SinkRecord<'a> {
    /// RFC 3339 in UTC.
    #[serde(borrow)]
    pub(super) time: Cow<'a, str>,
    #[serde(borrow)]
    pub(super) message: Cow<'a, str>,
    pub(super) stream: OutputStream,
    #[serde(borrow)]
    pub(super) host: Cow<'a, str>,
    #[serde(borrow, skip_serializing_if = "str::is_empty")]
    pub(super) stack: Cow<'a, str>,
    #[serde(borrow)]
    pub(super) service: Cow<'a, str>,
    #[serde(borrow, skip_serializing_if = "str::is_empty")]
    pub(super) task: Cow<'a, str>,
    #[serde(borrow, skip_serializing_if = "str::is_empty")]
    pub(super) task_id: Cow<'a, str>,
}

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum OutputStream {
    #[default]
    Stdout,
    Stderr,
}

impl SinkRecord<'_> {
    pub(super) fn write(&self, out: &mut Vec<u8>) {
        serde_json::to_writer(&mut *out, self).expect("strings can be written to memory");
        out.push(b'\n');
    }
}

pub(super) fn lines(records: &[u8]) -> impl Iterator<Item = &[u8]> {
    records.split_inclusive(|byte| *byte == b'\n')
}
