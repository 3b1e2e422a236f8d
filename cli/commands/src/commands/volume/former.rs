//! Finds, names and describes former data: the data of a removed volume, and data that other data has replaced.
//!
//! `volume ls --former`, `rm --former`, `export --former`, `recover` and `prune` use this module. Each piece of former
//! data on one node is an *item*. Users refer to one item as `VOLUME@ID`, where any prefix of the id is accepted.
//!
//! Only nodes that respond report their items, so a list may be incomplete. The user is warned in that case. Managers
//! of version 0.3 have no list of former data, and the requests in this module then fail.

use std::time::Duration;

use muster_proto::v1::{self, FormerOrigin};
use muster_types::{show, time::Timestamp};

use super::format_size;
use crate::{
    connect::Daemon,
    error::Error,
    format::{
        list::{Column, List},
        text::{ago, one_line},
    },
    out::Out,
};

/// Number of characters of an id that tables and messages show.
const ID_CHARS: usize = 12;
/// Maximum number of nodes or ids in a message. The others are counted.
const NAMES_MAX: usize = 8;

const COLUMNS: &[Column] = &[
    Column::new("ID", "ID"),
    Column::new("Name", "VOLUME"),
    Column::new("Node", "NODE"),
    Column::new("Size", "SIZE"),
    Column::new("Changed", "CHANGED"),
    Column::new("Origin", "ORIGIN"),
    Column::new("Kept", "KEPT"),
    Column::on_request("Since", "SINCE"),
    Column::on_request("Path", "PATH"),
];

impl Daemon {
    /// Returns the former data of the volumes with these names, or of all volumes if `names` is empty. Prints a warning
    /// if some nodes do not respond.
    pub(super) async fn former_data(
        &self,
        names: Vec<String>,
        out: &mut Out,
    ) -> Result<Vec<v1::FormerData>, Error> {
        let request = v1::ListClusterVolumesRequest {
            names,
            with_sizes: false,
            with_former: true,
        };
        let response = self.volumes().list_volumes(request).await?.into_inner();
        let list = response.former.ok_or_else(|| {
            let reason = "the leader runs a muster that does not list former data";
            Error::Failed(format!("{reason}; upgrade the managers first"))
        })?;
        if !list.silent_nodes.is_empty() {
            out.warn(&[format!(
                "the former data on {} is unknown; start or upgrade those hosts to see it",
                show::listed(&list.silent_nodes, NAMES_MAX)
            )]);
        }
        Ok(list.items)
    }

    /// Fails if the leader would delete the data of a removed volume at once, as version 0.3 does. Only a leader that
    /// keeps such data responds with a list of former data.
    pub(in crate::commands) async fn check_keeps_removed_data(&self) -> Result<(), Error> {
        let request = v1::ListClusterVolumesRequest {
            // No volume has this name, so no node has anything to measure.
            names: vec![String::new()],
            with_sizes: false,
            with_former: true,
        };
        let response = self.volumes().list_volumes(request).await?.into_inner();
        if response.former.is_none() {
            return Err(Error::Failed(
                "nothing was changed: the leader runs a muster that keeps no removed data; upgrade the managers, \
                 or delete the data for good with `muster volume rm --now VOLUME`"
                    .to_owned(),
            ));
        }
        Ok(())
    }

    /// Returns the items that `selector` refers to, which is a volume's name or `VOLUME@ID`. With a `node`, returns
    /// only the items on that node.
    pub(super) async fn former_data_of(
        &self,
        selector: &str,
        node: Option<&str>,
        out: &mut Out,
    ) -> Result<Vec<v1::FormerData>, Error> {
        let mut items = self.former_data(Vec::new(), out).await?;
        items.retain(|item| item.volume == selector || is_named_by(item, selector));
        if let Some(node) = node {
            let node_id = self.node(node).await?.id;
            items.retain(|item| item.node_id == node_id);
        }
        Ok(items)
    }
}

/// Returns `VOLUME@ID`, with which a command selects this item alone.
pub(super) fn reference(item: &v1::FormerData) -> String {
    format!("{}@{}", item.volume, short_id(item))
}

fn short_id(item: &v1::FormerData) -> String {
    item.id.chars().take(ID_CHARS).collect()
}

fn is_named_by(item: &v1::FormerData, selector: &str) -> bool {
    selector.rsplit_once('@').is_some_and(|(volume, id)| {
        volume == item.volume && !id.is_empty() && item.id.starts_with(id)
    })
}

pub(super) fn none_found(selector: &str) -> Error {
    Error::Failed(format!(
        "no node that is up has former data of {selector}; `muster volume ls --former` lists it"
    ))
}

/// Chooses the item for a command that works on a single one.
///
/// Among several items, it chooses the data that was current when its volume was removed. It fails if that does not
/// leave exactly one item.
pub(super) fn choose(
    selector: &str,
    mut items: Vec<v1::FormerData>,
) -> Result<v1::FormerData, Error> {
    let references: Vec<String> = items.iter().map(reference).collect();
    if items.len() > 1 {
        items.retain(|item| item.origin() == FormerOrigin::Current);
    }
    match <[_; 1]>::try_from(items) {
        Ok([item]) => Ok(item),
        Err(_) if references.is_empty() => Err(none_found(selector)),
        Err(_) => Err(Error::Failed(format!(
            "{selector} has former data in several places; compare them with `muster volume ls --former`, and name \
             one of {}",
            show::listed(&references, NAMES_MAX)
        ))),
    }
}

/// Returns whether the item is a node's outdated copy of the volume. Such a copy is still in the volume's own
/// directory, so requests name it by its node and not by its id.
pub(super) fn is_copy_of_node(item: &v1::FormerData) -> bool {
    item.origin() == FormerOrigin::OtherNode && item.remaining_ms.is_none()
}

pub(super) fn describe(item: &v1::FormerData) -> String {
    format!(
        "former data {} on {} ({})",
        reference(item),
        item.node_name,
        format_size(item.size_bytes)
    )
}

pub(super) fn table(items: &[v1::FormerData], now: Timestamp) -> List {
    let rows = items.iter().map(|item| row(item, now));
    let remaining = items
        .iter()
        .map(|item| item.remaining_ms.map(Duration::from_millis));
    List::new(COLUMNS, rows.collect())
        .with_bytes("Size", items.iter().map(|item| item.size_bytes))
        .with_unix_times("Changed", items.iter().map(|item| item.modified_at))
        .with_durations("Kept", remaining)
        .with_unix_times("Since", items.iter().map(|item| item.since))
}

fn row(item: &v1::FormerData, now: Timestamp) -> Vec<String> {
    vec![
        reference(item),
        item.volume.clone(),
        item.node_name.clone(),
        format_size(item.size_bytes),
        format_age(item.modified_at, now),
        origin(item).to_owned(),
        retention(item),
        format_age(item.since, now),
        one_line(&item.path),
    ]
}

fn format_age(unix_millis: Option<u64>, now: Timestamp) -> String {
    match unix_millis {
        Some(millis) => ago(Timestamp::from_millis(millis), now),
        None => "-".to_owned(),
    }
}

/// Says how the item became former data.
fn origin(item: &v1::FormerData) -> &'static str {
    match item.origin() {
        _ if item.has_missed_writes => "returned host",
        _ if item.moved_generation.is_some() => "move",
        FormerOrigin::Current => "removed volume",
        FormerOrigin::Replaced | FormerOrigin::OtherNode => "replaced",
        FormerOrigin::Upload => "abandoned upload",
        FormerOrigin::ProjectFiles => "project files",
        FormerOrigin::Unspecified => "unknown",
    }
}

/// Says how long the item is kept.
fn retention(item: &v1::FormerData) -> String {
    const DAY: Duration = Duration::from_hours(24);
    match item.remaining_ms.map(Duration::from_millis) {
        Some(remaining) if remaining < DAY => "less than a day".to_owned(),
        Some(remaining) => {
            let days = usize::try_from(remaining.as_secs() / DAY.as_secs()).unwrap_or_default();
            show::counted(days, "more day")
        }
        None if item.is_prunable => "a day, if unchanged".to_owned(),
        None => "until removed".to_owned(),
    }
}
