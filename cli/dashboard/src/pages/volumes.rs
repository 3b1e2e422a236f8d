//! The dashboard's list of volumes with the state of their backups and standby copies, and the page of one volume.
//!
//! [`crate::pages`] calls this module each time a tab of the browser is rendered. The cluster's overview has no
//! volumes, so they are requested through [`View::load`]. Sizes and the contents of a store are expensive to get. They
//! are loaded separately and rarely, and the rest of a page does not wait for them.

use std::{cmp::Reverse, collections::BTreeMap, ops::Range, time::Duration};

use maud::{Markup, html};
use muster_cli::{
    commands::volume::{self, backups, standby},
    connect::Daemon,
    error::Error,
};
use muster_proto::v1::{
    self,
    volume::State,
    volume_operation::{Kind, Step},
};
use muster_types::problem::{Problem, SubjectKind};

use super::incidents;
use crate::{
    actions::{ActionKind, button, restore_button},
    chart::Quantity,
    parts::{self, Tone, is_about},
    table::{Cell, table},
    view::{Loaded, ON_CHANGE_OF_LISTS, View},
};

/// Interval between two requests for sizes, which make nodes walk their volumes, or for the backups in a store.
pub(super) const SLOW_REFRESH: Range<Duration> = Duration::from_secs(300)..Duration::from_secs(300);

/// The size of each volume in bytes, by its name. A volume that has not been measured has no entry.
type VolumeSizes = BTreeMap<String, f32>;

/// Loads the sizes of the volumes with these names, or of all volumes if `names` is empty.
fn load_sizes(view: &View<'_>, names: Vec<String>) -> Loaded<VolumeSizes> {
    view.load(names, SLOW_REFRESH, request_sizes)
}

async fn request_sizes(daemon: Daemon, names: Vec<String>) -> Result<VolumeSizes, Error> {
    let mut sizes = VolumeSizes::new();
    for volume in daemon.list_volumes(names, true).await? {
        if let Some(bytes) = volume::size_bytes(&volume) {
            sizes.insert(volume.name, bytes as f32);
        }
    }
    Ok(sizes)
}

fn volume_size(sizes: &Loaded<VolumeSizes>, volume: &v1::Volume) -> Option<f32> {
    sizes.get()?.get(&volume.name).copied()
}

/// Loads all volumes without their sizes. The page of one volume uses this list too, because the leader responds to a
/// request for all volumes without waiting for a node that does not respond.
pub(super) fn load_volumes(view: &View<'_>) -> Loaded<Vec<v1::Volume>> {
    view.load((), ON_CHANGE_OF_LISTS, |daemon, ()| async move {
        daemon.list_volumes(Vec::new(), false).await
    })
}

/// Returns the operation that is in progress. A volume also reports its last operation after that has finished.
fn active_operation(volume: &v1::Volume) -> Option<&v1::VolumeOperation> {
    volume
        .operation
        .as_ref()
        .filter(|operation| !matches!(operation.step(), Step::Done | Step::Failed))
}

/// Returns the volume's status. An operation in progress takes precedence over its state.
fn state(volume: &v1::Volume) -> (Tone, &'static str) {
    match active_operation(volume).map(v1::VolumeOperation::kind) {
        Some(Kind::Move) => return (Tone::Busy, "moving"),
        Some(Kind::Backup) => return (Tone::Busy, "backing up"),
        Some(Kind::Restore) => return (Tone::Busy, "restoring"),
        Some(Kind::Verification) => return (Tone::Busy, "verifying"),
        Some(Kind::Unspecified) | None => {}
    }
    let tone = match volume.state() {
        State::InUse => Tone::Good,
        State::New | State::Unused | State::Unspecified => Tone::Idle,
        State::Conflict
        | State::NodeDown
        | State::NodeRemoved
        | State::Superseded
        | State::Unconfirmed
        | State::Missing => Tone::Bad,
    };
    (tone, volume::state(volume))
}

fn backup_state(view: &View<'_>, volume: &v1::Volume) -> (Tone, String) {
    let Some(backup) = &volume.backup else {
        return (Tone::Idle, "never".to_owned());
    };
    let tone = outcome_tone(backup.succeeded_at, &backup.error, backup.is_overdue);
    (tone, backups::age(Some(backup), view.now))
}

fn standby_state(volume: &v1::Volume) -> (Tone, String) {
    let Some(status) = &volume.standby else {
        return (Tone::Idle, "none".to_owned());
    };
    let tone = if status.is_promoting {
        Tone::Busy
    } else if status.is_behind || !status.failure.is_empty() || is_node_lost(volume) {
        Tone::Bad
    } else if status.age_ms.is_none() {
        Tone::Busy
    } else {
        Tone::Good
    };
    (tone, standby::summary(status))
}

/// Returns the state of the worst backup among an application's volumes. Of equal states, the oldest counts.
pub(super) fn oldest_backup<'a>(view: &View<'_>, volumes: &[&v1::Volume]) -> Cell<'a> {
    let mut states = Vec::new();
    for volume in volumes {
        let state = backup_state(view, volume);
        if let Some(backup) = &volume.backup
            && state.0 != Tone::Idle
        {
            let age_ms = view
                .now
                .millis()
                .saturating_sub(backup.succeeded_at.unwrap_or(0));
            states.push((state, age_ms));
        }
    }
    worst_protection(states, volumes.len(), "never")
}

/// Like [`oldest_backup`], for standby copies.
pub(super) fn oldest_standby<'a>(volumes: &[&v1::Volume]) -> Cell<'a> {
    let mut states = Vec::new();
    for volume in volumes {
        if let Some(status) = &volume.standby {
            states.push((standby_state(volume), status.age_ms.unwrap_or(u64::MAX)));
        }
    }
    worst_protection(states, volumes.len(), "none")
}

/// `states` has a state and an age in milliseconds for each volume that has the protection.
fn worst_protection<'a>(
    states: Vec<((Tone, String), u64)>,
    volume_count: usize,
    if_unprotected: &'static str,
) -> Cell<'a> {
    if volume_count == 0 {
        return Cell::Ago(None);
    }
    let protected_count = states.len();
    let worst = states
        .into_iter()
        .min_by_key(|((tone, _), age_ms)| (*tone, Reverse(*age_ms)));
    match worst {
        None => Cell::status((Tone::Idle, if_unprotected)),
        Some((state, _)) if protected_count == volume_count => Cell::status(state),
        Some(((tone, words), _)) => Cell::status((
            tone,
            format!("{words} ({protected_count} of {volume_count} volumes)"),
        )),
    }
}

fn verification_state(view: &View<'_>, volume: &v1::Volume) -> (Tone, String) {
    let backup = volume.backup.as_ref();
    let Some(verification) = backup.and_then(|backup| backup.verification.as_ref()) else {
        return (Tone::Idle, "never".to_owned());
    };
    let tone = outcome_tone(
        verification.succeeded_at,
        &verification.error,
        verification.is_overdue,
    );
    (tone, backups::verified(backup, view.now))
}

/// Returns the tone for the status of a volume's backups, or of their verification.
fn outcome_tone(succeeded_at: Option<u64>, error: &str, is_overdue: bool) -> Tone {
    if is_overdue || !error.is_empty() {
        Tone::Bad
    } else if succeeded_at.is_some() {
        Tone::Good
    } else {
        Tone::Idle
    }
}

fn is_node_lost(volume: &v1::Volume) -> bool {
    matches!(volume.state(), State::NodeDown | State::NodeRemoved)
}

/// Renders the button that starts a backup. Only a pinned volume can be backed up, and only such a volume has an id.
fn backup_button(view: &View<'_>, volume: &v1::Volume) -> Markup {
    let can_back_up = !volume.id.is_empty() && !is_node_lost(volume);
    html! { @if can_back_up { (button(view, ActionKind::BackUp, &volume.name, 0)) } }
}

/// Renders the button that promotes the standby copy, if the volume's node is lost.
fn promote_button(view: &View<'_>, volume: &v1::Volume) -> Markup {
    let Some(status) = &volume.standby else {
        return Markup::default();
    };
    let kind = if standby::needs_host_off(status) {
        ActionKind::PromoteCopyOfHostOff
    } else {
        ActionKind::PromoteCopy
    };
    html! { @if status.can_promote && !status.is_promoting { (button(view, kind, &volume.name, 0)) } }
}

/// Renders the list of all volumes.
pub(super) fn list(view: &View<'_>) -> Markup {
    let sizes = load_sizes(view, Vec::new());
    let volumes = load_volumes(view);
    let content = volumes.show(|volumes| {
        let volumes: Vec<_> = volumes.iter().collect();
        volumes_table(view, "All volumes", &volumes, &sizes)
    });
    html! {
        (parts::header("Volumes", None, "Where the data is, and when it was last backed up", ""))
        (incidents::cards(view, |problem| problem.subject.kind == SubjectKind::Volume))
        (content)
    }
}

/// Renders the volumes of a stack or a service, or nothing if it has none.
pub(super) fn section(view: &View<'_>, volumes: &[&v1::Volume]) -> Markup {
    if volumes.is_empty() {
        return Markup::default();
    }
    let names = volumes.iter().map(|volume| volume.name.clone()).collect();
    volumes_table(view, "Volumes", volumes, &load_sizes(view, names))
}

/// Position of the column of standby copies. The table has it only if a volume has a standby.
const STANDBY_COLUMN: usize = 7;

fn volumes_table(
    view: &View<'_>,
    title: &str,
    volumes: &[&v1::Volume],
    sizes: &Loaded<VolumeSizes>,
) -> Markup {
    let mut rows: Vec<_> = volumes
        .iter()
        .map(|volume| volume_row(view, volume, volume_size(sizes, volume)))
        .collect();
    let mut columns = vec![
        "Name",
        "Status",
        "Node",
        "Size",
        "Services",
        "Last backup",
        "Verified",
        "",
    ];
    if volumes.iter().any(|volume| volume.standby.is_some()) {
        columns.insert(STANDBY_COLUMN, "Standby");
        for (row, volume) in rows.iter_mut().zip(volumes) {
            row.insert(STANDBY_COLUMN, Cell::status(standby_state(volume)));
        }
    }
    table(
        view,
        title,
        &columns,
        "No volumes yet. A service creates one when it first mounts it.",
        rows,
    )
}

fn volume_row<'a>(view: &View<'_>, volume: &'a v1::Volume, size: Option<f32>) -> Vec<Cell<'a>> {
    vec![
        Cell::Link("volumes", &volume.name),
        Cell::status(state(volume)),
        Cell::Link("nodes", &volume.node_name),
        Cell::Number(size, Quantity::Bytes),
        Cell::Message(volume.services.join(", ").into()),
        Cell::status(backup_state(view, volume)),
        Cell::status(verification_state(view, volume)),
        Cell::Custom(
            0,
            html! { (promote_button(view, volume)) (backup_button(view, volume)) },
        ),
    ]
}

/// Renders the page of one volume. Returns `None` if the volumes are loaded and none has this name.
pub(super) fn detail(view: &View<'_>, name: &str) -> Option<Markup> {
    let sizes = load_sizes(view, vec![name.to_owned()]);
    let loaded_volumes = load_volumes(view);
    let Some(volumes) = loaded_volumes.get() else {
        // Without a value, `show` renders a placeholder or the error.
        return Some(html! {
            (parts::header(name, None, "Volume", ""))
            (loaded_volumes.show(|_| Markup::default()))
        });
    };
    let volume = volumes.iter().find(|volume| volume.name == name)?;
    let backup_status = volume.backup.clone().unwrap_or_default();
    let facts = volume_facts(view, volume, &backup_status, volume_size(&sizes, volume));
    let actions = html! {
        (promote_button(view, volume))
        (backup_button(view, volume))
        @if backup_status.succeeded_at.is_some() { (button(view, ActionKind::Verify, name, 0)) }
    };
    Some(html! {
        (parts::header(name, Some(state(volume)), "Volume", actions))
        (incidents::cards(view, |problem| concerns_volume(problem, volume)))
        (parts::section("Details", "", facts))
        (stored_backups(view, name, &backup_status))
    })
}

/// A lost volume with a standby copy has no problem of its own, so the problems of its node count then.
fn concerns_volume(problem: &Problem, volume: &v1::Volume) -> bool {
    let is_of_node = is_about(SubjectKind::Node, &volume.node_name)(problem);
    is_about(SubjectKind::Volume, &volume.name)(problem) || (is_of_node && is_node_lost(volume))
}

fn volume_facts(
    view: &View<'_>,
    volume: &v1::Volume,
    backup_status: &v1::BackupStatus,
    size: Option<f32>,
) -> Markup {
    let last_operation = html! {
        @if let Some(operation) = &volume.operation {
            p.bad[!operation.error.is_empty()] { (parts::message(&volume::progress::describe(operation))) }
        }
        @if let Some(operation) = active_operation(volume) {
            progress value=(operation.done_bytes) max=(operation.total_bytes.max(1)) aria-label="Copied bytes" {}
        }
    };
    let size = html! { @if let Some(size) = size { (Quantity::Bytes.format(size)) } };
    let services = html! {
        @for service in &volume.services { div { (parts::link("services", service)) } }
    };
    let standby_copy = html! {
        @if let Some(status) = &volume.standby {
            (parts::status(standby_state(volume)))
            @if !status.failure.is_empty() { p.bad { (parts::sentence(&status.failure)) } }
        }
    };
    let failover = html! {
        @if let Some(status) = &volume.standby { (parts::message(&standby::failover(status))) }
    };
    let lost_period = html! {
        @if let Some(period) = &volume.lost_period {
            (parts::time(period.from)) " to " (parts::time(period.until)) ", on " (period.node_name)
        }
    };
    parts::facts(&[
        ("Last operation", last_operation),
        ("Node", parts::link("nodes", &volume.node_name)),
        ("Size", size),
        ("Services", services),
        ("Standby", standby_copy),
        ("Failover", failover),
        ("Lost period", lost_period),
        ("Last backup", parts::status(backup_state(view, volume))),
        (
            next_backup_label(backup_status),
            backup_status.next_at.map(parts::time).unwrap_or_default(),
        ),
        ("Verified", parts::status(verification_state(view, volume))),
        ("Store", html! { (backup_status.store) }),
        ("Schedule", html! { (backup_status.schedule) }),
        ("Method", html! { (backup_status.method) }),
        ("Keeps", html! { (backup_status.keep) }),
    ])
}

/// The first default backup does not wait for the time of its schedule.
fn next_backup_label(backup_status: &v1::BackupStatus) -> &'static str {
    if backup_status.succeeded_at.is_none() && !backup_status.default_store.is_empty() {
        "First backup"
    } else {
        "Next backup"
    }
}

/// Renders the backups that the volume's store has.
fn stored_backups(view: &View<'_>, name: &str, backup_status: &v1::BackupStatus) -> Markup {
    let request = v1::ListBackupsRequest {
        name: name.to_owned(),
        store: String::new(),
    };
    // The time of the last backup is part of the key, so a new backup loads the list again at once.
    let key = (request, backup_status.succeeded_at);
    let response = view.load(key, SLOW_REFRESH, |daemon, (request, _)| async move {
        Ok(daemon.volumes().list_backups(request).await?.into_inner())
    });
    response.show(|response| backups_table(view, name, response, backup_status))
}

fn backups_table(
    view: &View<'_>,
    volume_name: &str,
    response: &v1::ListBackupsResponse,
    backup_status: &v1::BackupStatus,
) -> Markup {
    let rows = response
        .backups
        .iter()
        .rev()
        .map(|backup| backup_row(view, volume_name, backup, backup_status));
    let columns = [
        "ID", "Created", "Method", "Size", "Added", "Origin", "Check", "",
    ];
    html! {
        @for warning in &response.warnings { p.bad { (parts::sentence(warning)) } }
        (table(view, "Backups", &columns, "No backups yet.", rows.collect()))
    }
}

fn backup_row<'a>(
    view: &View<'_>,
    volume_name: &str,
    backup: &'a v1::StoredBackup,
    backup_status: &v1::BackupStatus,
) -> Vec<Cell<'a>> {
    let is_verified = backup_status
        .verification
        .as_ref()
        .is_some_and(|verification| {
            verification.backup_id == backup.id && verification.error.is_empty()
        });
    let check = if is_verified {
        Cell::status((Tone::Good, "verified"))
    } else {
        Cell::text("")
    };
    let action = if backup.is_dump {
        let id = backup.short_id();
        Cell::Message(
            format!("load this dump with `muster volume restore {volume_name} --from {id}`").into(),
        )
    } else {
        Cell::Custom(
            0,
            restore_button(view, ActionKind::Restore, volume_name, &backup.id),
        )
    };
    vec![
        Cell::text(backup.short_id()),
        Cell::Time(Some(backup.created_at)),
        Cell::text(&backup.method),
        Cell::Number(Some(backup.size_bytes as f32), Quantity::Bytes),
        Cell::Number(Some(backup.added_bytes as f32), Quantity::Bytes),
        Cell::text(backup.describe_origin()),
        check,
        action,
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_young_copy_of_a_lost_volume_is_not_good() {
        let mut volume = v1::Volume {
            standby: Some(v1::StandbyStatus {
                age_ms: Some(5_000),
                ..v1::StandbyStatus::default()
            }),
            ..v1::Volume::default()
        };
        volume.set_state(State::InUse);
        assert_eq!(standby_state(&volume).0, Tone::Good);
        volume.set_state(State::NodeDown);
        assert_eq!(standby_state(&volume).0, Tone::Bad);
    }

    #[test]
    fn the_first_default_backup_is_not_shown_as_one_of_the_schedule() {
        let mut status = v1::BackupStatus {
            default_store: "offsite".to_owned(),
            ..v1::BackupStatus::default()
        };
        assert_eq!(next_backup_label(&status), "First backup");
        status.succeeded_at = Some(1);
        assert_eq!(next_backup_label(&status), "Next backup");
    }
}
