//! Former data as users see it, for `volume ls --former`, `rm --former`, `export --former`, `recover` and `prune`.

use std::time::Duration;

use muster_proto::v1::{self, FormerOrigin};
use muster_types::{show, time::Timestamp};

use super::size;
use crate::{
    connect::Daemon,
    error::Error,
    format::{
        list::{Column, List},
        text::{ago, one_line},
    },
    out::Out,
};

/// Characters of an id that the table shows.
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
    /// No names stand for all volumes. Warns of the nodes that do not respond.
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

    /// Fails if the leader would delete removed data at once. Only one that keeps it responds with a list.
    pub(super) async fn check_keeps_removed_data(&self) -> Result<(), Error> {
        let request = v1::ListClusterVolumesRequest {
            // No volume has this name, so no node has anything to measure.
            names: vec![String::new()],
            with_sizes: false,
            with_former: true,
        };
        let response = self.volumes().list_volumes(request).await?.into_inner();
        response.former.map(drop).ok_or_else(|| {
            Error::Failed(
                "nothing was changed: the leader runs a muster that keeps no removed data; upgrade the managers, \
                 or add --now to delete the data for good"
                    .to_owned(),
            )
        })
    }

    /// Returns the former data of the volume with this name, on one node or on all. `wanted` may be `VOLUME@ID` too.
    pub(super) async fn former_data_of(
        &self,
        wanted: &str,
        node: Option<&str>,
        out: &mut Out,
    ) -> Result<Vec<v1::FormerData>, Error> {
        let mut items = self.former_data(Vec::new(), out).await?;
        items.retain(|item| item.volume == wanted || is_named_by(item, wanted));
        if let Some(node) = node {
            let node_id = self.node(node).await?.id;
            items.retain(|item| item.node_id == node_id);
        }
        Ok(items)
    }
}

/// Returns the name by which commands take this item alone.
pub(super) fn reference(item: &v1::FormerData) -> String {
    format!("{}@{}", item.volume, short_id(item))
}

fn short_id(item: &v1::FormerData) -> String {
    item.id.chars().take(ID_CHARS).collect()
}

fn is_named_by(item: &v1::FormerData, wanted: &str) -> bool {
    wanted.rsplit_once('@').is_some_and(|(volume, id)| {
        volume == item.volume && !id.is_empty() && item.id.starts_with(id)
    })
}

pub(super) fn none_found(wanted: &str) -> Error {
    Error::Failed(format!(
        "no node that is up has former data of {wanted}; `muster volume ls --former` lists it"
    ))
}

/// Returns the only item, or else the only one that was the current data when it was removed.
pub(super) fn choose(
    wanted: &str,
    mut items: Vec<v1::FormerData>,
) -> Result<v1::FormerData, Error> {
    let references: Vec<String> = items.iter().map(reference).collect();
    if items.len() > 1 {
        items.retain(|item| item.origin() == FormerOrigin::Current);
    }
    match <[_; 1]>::try_from(items) {
        Ok([item]) => Ok(item),
        Err(_) if references.is_empty() => Err(none_found(wanted)),
        Err(_) => Err(Error::Failed(format!(
            "{wanted} has former data in several places; compare them with `muster volume ls --former`, and name \
             one of {}",
            show::listed(&references, NAMES_MAX)
        ))),
    }
}

/// Returns whether the item is still in the volume's own directory on its node.
pub(super) fn is_copy_of_node(item: &v1::FormerData) -> bool {
    item.origin() == FormerOrigin::OtherNode && item.remaining_ms.is_none()
}

pub(super) fn describe(item: &v1::FormerData) -> String {
    format!(
        "former data {} on {} ({})",
        reference(item),
        item.node_name,
        size(item.size_bytes)
    )
}

pub(super) fn table(items: &[v1::FormerData], now: Timestamp) -> List {
    let time = |millis: Option<u64>| {
        millis.map_or_else(|| "-".to_owned(), |at| ago(Timestamp::from_millis(at), now))
    };
    let rows = items.iter().map(|item| {
        vec![
            reference(item),
            item.volume.clone(),
            item.node_name.clone(),
            size(item.size_bytes),
            time(item.modified_at),
            origin(item).to_owned(),
            kept(item),
            time(item.since),
            one_line(&item.path),
        ]
    });
    List::new(COLUMNS, rows.collect())
}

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

fn kept(item: &v1::FormerData) -> String {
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
