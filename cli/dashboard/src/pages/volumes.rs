//! The list of volumes with the state of their backups, and the page of one.

use std::{collections::BTreeMap, ops::Range, time::Duration};

use maud::{Markup, html};
use muster_cli::commands::volume::{self, backups};
use muster_proto::v1::{self, volume::State, volume_operation::Kind};
use muster_types::problem::SubjectKind;

use crate::{
    actions::{ActionKind, button, restore_button},
    chart::Quantity,
    parts::{self, Tone, is_about},
    table::{Cell, table},
    view::{Loaded, ON_CHANGE, View},
};

/// For sizes, for which nodes walk their volumes, and for the lists of a store.
const RARELY: Range<Duration> = Duration::from_secs(300)..Duration::from_secs(300);

fn load(
    view: &View<'_>,
    names: Vec<String>,
) -> (
    Loaded<Vec<v1::Volume>>,
    impl Fn(&v1::Volume) -> Option<f32> + use<>,
) {
    let sizes = view.load(names.clone(), RARELY, |daemon, names| async move {
        let volumes = daemon.list_volumes(names, true).await?;
        Ok(volumes
            .iter()
            .filter_map(|one| Some((one.name.clone(), volume::size_bytes(one)? as f32)))
            .collect::<BTreeMap<_, _>>())
    });
    // A list of all does not wait for a node that is silent.
    let volumes = view.load((), ON_CHANGE, |daemon, ()| async move {
        daemon.list_volumes(Vec::new(), false).await
    });
    (volumes, move |volume| {
        sizes.get()?.get(&volume.name).copied()
    })
}

/// A volume keeps its last operation after that has ended.
fn active_operation(volume: &v1::Volume) -> Option<&v1::VolumeOperation> {
    use v1::volume_operation::Step;
    volume
        .operation
        .as_ref()
        .filter(|one| !matches!(one.step(), Step::Done | Step::Failed))
}

fn state(volume: &v1::Volume) -> (Tone, &'static str) {
    let tone = match (
        active_operation(volume).map(v1::VolumeOperation::kind),
        volume.state(),
    ) {
        (Some(Kind::Move), _) => return (Tone::Busy, "moving"),
        (Some(Kind::Backup), _) => return (Tone::Busy, "backing up"),
        (Some(Kind::Restore), _) => return (Tone::Busy, "restoring"),
        (Some(Kind::Verification), _) => return (Tone::Busy, "verifying"),
        (_, State::InUse) => Tone::Good,
        (_, State::New | State::Unused | State::Unspecified) => Tone::Idle,
        (
            _,
            State::Conflict
            | State::NodeDown
            | State::NodeRemoved
            | State::Superseded
            | State::Unconfirmed
            | State::Missing,
        ) => Tone::Bad,
    };
    (tone, volume::state(volume))
}

fn backup_state(view: &View<'_>, volume: &v1::Volume) -> (Tone, String) {
    let tone = match &volume.backup {
        None => return (Tone::Idle, "never".to_owned()),
        Some(backup) if backup.is_overdue || !backup.error.is_empty() => Tone::Bad,
        Some(backup) => backup.succeeded_at.map_or(Tone::Idle, |_| Tone::Good),
    };
    (tone, backups::age(volume.backup.as_ref(), view.now))
}

fn verification_state(view: &View<'_>, volume: &v1::Volume) -> (Tone, String) {
    let tone = match volume
        .backup
        .as_ref()
        .and_then(|backup| backup.verification.as_ref())
    {
        None => return (Tone::Idle, "never".to_owned()),
        Some(last) if last.is_overdue || !last.error.is_empty() => Tone::Bad,
        Some(last) => last.succeeded_at.map_or(Tone::Idle, |_| Tone::Good),
    };
    (tone, backups::verified(volume.backup.as_ref(), view.now))
}

/// Only a pinned volume has an id, and backups.
fn back_up(view: &View<'_>, volume: &v1::Volume) -> Markup {
    html! { @if !volume.id.is_empty() { (button(view, ActionKind::BackUp, &volume.name, 0)) } }
}

pub(super) fn list(view: &View<'_>) -> Markup {
    let (volumes, size) = load(view, Vec::new());
    let all = volumes.show(|volumes| {
        let rows = volumes.iter().map(|volume| {
            vec![
                Cell::Link("volumes", &volume.name),
                Cell::status(state(volume)),
                Cell::Link("nodes", &volume.node_name),
                Cell::Number(size(volume), Quantity::Bytes),
                Cell::text(volume.services.join(", ")),
                Cell::status(backup_state(view, volume)),
                Cell::status(verification_state(view, volume)),
                Cell::Time(volume.backup.as_ref().and_then(|it| it.next_at)),
                Cell::Custom(0, back_up(view, volume)),
            ]
        });
        let columns = [
            "Name",
            "Status",
            "Node",
            "Size",
            "Services",
            "Last backup",
            "Verified",
            "Next backup",
            "",
        ];
        table(
            view,
            "All volumes",
            &columns,
            "No volumes yet. A service creates one when it first mounts it.",
            rows.collect(),
        )
    });
    html! {
        (parts::header("Volumes", None, "Where the data is, and when it was last backed up", ""))
        (parts::problems(view, |problem| problem.subject.kind == SubjectKind::Volume))
        (all)
    }
}

pub(super) fn one(view: &View<'_>, name: &str) -> Option<Markup> {
    let (volumes, size) = load(view, vec![name.to_owned()]);
    let Some(all) = volumes.get() else {
        return Some(
            html! { (parts::header(name, None, "Volume", "")) (volumes.show(|_| Markup::default())) },
        );
    };
    let volume = all.iter().find(|volume| volume.name == name)?;
    let policy = volume.backup.clone().unwrap_or_default();
    let details = parts::facts(&[
        (
            "Last operation",
            html! {
                @if let Some(it) = &volume.operation {
                    p.bad[!it.error.is_empty()] { (parts::message(&volume::progress::describe(it))) }
                }
                @if let Some(it) = active_operation(volume) {
                    progress value=(it.done_bytes) max=(it.total_bytes.max(1))
                        aria-label="Copied bytes" {}
                }
            },
        ),
        ("Node", parts::link("nodes", &volume.node_name)),
        (
            "Size",
            html! { @if let Some(size) = size(volume) { (Quantity::Bytes.format(size)) } },
        ),
        (
            "Services",
            html! { @for service in &volume.services { div { (parts::link("services", service)) } } },
        ),
        ("Last backup", parts::status(backup_state(view, volume))),
        ("Verified", parts::status(verification_state(view, volume))),
        ("Store", html! { (policy.store) }),
        ("Schedule", html! { (policy.schedule) }),
        ("Method", html! { (policy.method) }),
        ("Keeps", html! { (policy.keep) }),
    ]);
    let actions = html! {
        (back_up(view, volume))
        @if policy.succeeded_at.is_some() { (button(view, ActionKind::Verify, name, 0)) }
    };
    Some(html! {
        (parts::header(name, Some(state(volume)), "Volume", actions))
        (parts::problems(view, is_about(SubjectKind::Volume, name)))
        (parts::section("Details", "", details))
        (stored_backups(view, name, &policy))
    })
}

fn stored_backups(view: &View<'_>, name: &str, policy: &v1::BackupStatus) -> Markup {
    let request = v1::ListBackupsRequest {
        name: name.to_owned(),
        store: String::new(),
    };
    let stored = view.load(
        (request, policy.succeeded_at),
        RARELY,
        |daemon, (request, _)| async move {
            Ok(daemon.volumes().list_backups(request).await?.into_inner())
        },
    );
    stored.show(|stored| {
        let bytes = |bytes: u64| Cell::Number(Some(bytes as f32), Quantity::Bytes);
        let rows = stored.backups.iter().rev().map(|one| {
            let is_verified = policy
                .verification
                .iter()
                .any(|last| last.backup_id == one.id && last.error.is_empty());
            vec![
                Cell::text(one.short_id()),
                Cell::Time(Some(one.created_at)),
                Cell::text(&one.method),
                bytes(one.size_bytes),
                bytes(one.added_bytes),
                Cell::text(one.describe_origin()),
                if is_verified {
                    Cell::status((Tone::Good, "verified"))
                } else {
                    Cell::text("")
                },
                if one.is_dump {
                    Cell::Message("a dump needs `volume restore --as`".into())
                } else {
                    Cell::Custom(0, restore_button(view, name, &one.id))
                },
            ]
        });
        let columns = [
            "ID", "Created", "Method", "Size", "Added", "Origin", "Check", "",
        ];
        html! {
            @for warning in &stored.warnings { p.bad { (parts::sentence(warning)) } }
            (table(view, "Backups", &columns, "No backups yet.", rows.collect()))
        }
    })
}
