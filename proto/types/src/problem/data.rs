//! The reason and the next step of the problems with writers and former data, in words.

use crate::{
    project::{IMAGE_VOLUMES_LABEL, KEEP, SCRATCH},
    time::Timestamp,
    writer::SHARING_ADVICE,
};

pub(super) fn second_writer(detail: &str) -> (String, String) {
    (
        format!("it writes to {detail}, and none of them declares that"),
        format!("remove one of them, or mount the data read-only; {SHARING_ADVICE}"),
    )
}

pub(super) fn replicas_share_data(data: &str) -> (String, String) {
    (
        format!("several of its tasks write to {data}, and it does not declare that"),
        format!("keep one replica, or give each its own data; {SHARING_ADVICE}"),
    )
}

pub(super) fn writer_starts_first(data: &str) -> (String, String) {
    (
        format!(
            "it writes to {data}, so its old task stops first despite start-first, and its next deployment is rejected"
        ),
        format!("remove that order; {SHARING_ADVICE}"),
    )
}

pub(super) fn missed_writes(
    volume: &str,
    node: &str,
    lost_period: Option<(Timestamp, Timestamp)>,
) -> (String, String) {
    let reason = match lost_period {
        Some((from, until)) => format!(
            "its promoted standby copy lacks the writes between {from} and {until}, which node {node} keeps as former \
             data"
        ),
        None => format!(
            "node {node} was away while it got other data, and has former data with writes that exist nowhere else"
        ),
    };
    (
        reason,
        format!(
            "save them with `muster volume export --former --node {node} {volume} FILE`, or dismiss them with \
             `muster volume rm --former --node {node} {volume}`"
        ),
    )
}

pub(super) fn not_kept(service: &str, node: &str, detail: &str) -> (String, String) {
    (
        format!(
            "node {node} cannot pin its data in {detail}, so that data is deleted when its task stops"
        ),
        format!(
            "save the data with `muster cp`, run `muster service update --label-add {IMAGE_VOLUMES_LABEL}={KEEP} \
             --accept empty-volume {service}`, and copy it back; or add the label {IMAGE_VOLUMES_LABEL}={SCRATCH} if \
             it does not need that data"
        ),
    )
}
