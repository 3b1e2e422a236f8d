//! Restores the volumes of a stack from one of its backups, or from one of another stack.
//!
//! Everything is checked before the first operation begins. The volumes of one node and store are one operation, so
//! they are replaced together or not at all. The source's volumes are never a target. The targets keep their ids and
//! their repositories, so their later backups stay apart from those of the source.

use std::collections::{BTreeMap, BTreeSet};

use muster_core::{
    cluster::liveness::ClusterView,
    state::{OperationSpec, State},
    volumes::{
        self, backup_settings, node_name,
        operations::{groups, moves::VolumeGroup},
    },
};
use muster_proto::v1;
use muster_types::{id::NodeId, node::NodeState, parse::QuotedInput, show, stack::owner};
use tonic::Status;

use super::{
    NAMED_MAX, VolumesApi, check_local, chosen_node, moments,
    restore::{backup_to_restore, restore_target},
    restore_spec::{self, RestorePart},
    stack_backups::{StackListing, volumes_of},
};
use crate::api::handling::request::RequestContext;

impl VolumesApi {
    pub(super) async fn begin_stack_restore(
        &self,
        context: RequestContext,
        request: v1::RestoreStackRequest,
    ) -> Result<v1::RestoreStackResponse, Status> {
        let replica = &self.handle.replica;
        let stack = request.stack.as_str();
        let source_stack = match request.source_stack.as_str() {
            "" => stack,
            other => other,
        };
        let all_targets = replica.read(|state| volumes_of(state, stack))?;
        let sources = replica.read(|state| volumes_of(state, source_stack))?;
        let listing = self.list_stack(&sources, &request.store).await?;
        let mut backup = choose(&listing, source_stack, &request.backup_id)?;
        replica.read(|state| check_groups(state, &backup, source_stack))?;
        let targets = replica
            .read(|state| match_volumes(state, (source_stack, &sources), (stack, &all_targets)));
        let mut warnings = listing.warnings.clone();
        warnings.extend(assign_targets(&mut backup, &targets, &all_targets)?);
        if request.backup_id.is_empty() {
            warnings.extend(check_latest(&listing, &backup, source_stack)?);
        }
        if !request.confirmed_ids.is_empty() && request.confirmed_ids != backup.backup_ids() {
            return Err(Status::failed_precondition(
                "the backups or the volumes have changed meanwhile; try again",
            ));
        }
        let mut parts = Vec::new();
        for part in &backup.parts {
            self.refresh(&part.target).await?;
            parts.push(self.restore_part(&listing, part, source_stack, stack)?);
        }
        let specs = self
            .plan_operations(|view| restore_specs(view, context, &request, parts))
            .await?;
        for part in &mut backup.parts {
            let spec = specs.iter().find(|spec| spec.has_volume(&part.target));
            if let Some(node) = spec.and_then(OperationSpec::target) {
                part.node_name = replica.read(|state| node_name(state, node));
            }
        }
        let operations = if request.is_dry_run {
            Vec::new()
        } else {
            self.begin_operations(context, specs).await?
        };
        Ok(v1::RestoreStackResponse {
            backup: Some(backup),
            operations,
            warnings,
        })
    }

    /// Returns the restore of one volume, and the name of its store.
    fn restore_part(
        &self,
        listing: &StackListing,
        part: &v1::stack_backup::Part,
        source_stack: &str,
        stack: &str,
    ) -> Result<(String, RestorePart), Status> {
        let (Some(backup), Some((store, key))) =
            (&part.backup, listing.repositories.get(&part.volume))
        else {
            return Err(Status::internal("a backup has no repository"));
        };
        let mut load = None;
        if backup.is_dump {
            load = Some(self.handle.replica.read(|state| {
                let service = same_service(state, &part.volume, source_stack, stack);
                restore_spec::dump_load(state, &part.target, &part.volume, None, service.as_deref())
            })?);
        }
        let restore_part = RestorePart {
            target: part.target.clone(),
            source: part.volume.clone(),
            key: self.sealed(key)?,
            backup: backup_to_restore(store, backup),
            load,
        };
        Ok((store.name.clone(), restore_part))
    }
}

/// Returns the backup with this id, or the latest one for an empty id.
fn choose(listing: &StackListing, stack: &str, id: &str) -> Result<v1::StackBackup, Status> {
    let lists = &listing.lists;
    if id.is_empty() {
        let anchor = moments::latest_anchor(lists).ok_or_else(|| {
            Status::not_found(format!(
                "this cluster has made no backup of stack {stack}; make one with `muster stack backup {stack}`, \
                 or choose one from `muster stack backups {stack}` with --backup"
            ))
        })?;
        return Ok(moments::around(lists, anchor));
    }
    match moments::with_prefix(lists, id).as_slice() {
        [anchor] => Ok(moments::around(lists, anchor)),
        [] => Err(Status::not_found(format!(
            "stack {stack} has no backup {}; `muster stack backups {stack}` lists them, and --from-stack \
             reads those of another stack",
            QuotedInput(id)
        ))),
        _ => Err(Status::invalid_argument(format!(
            "several backups begin with {id}; give more of the id"
        ))),
    }
}

/// Rejects a backup that would give one task the files of different moments.
fn check_groups(state: &State, backup: &v1::StackBackup, stack: &str) -> Result<(), Status> {
    let group_of = |name: &str| groups::written_with(state, name);
    let Some((volume, other)) = moments::torn_group(backup, group_of) else {
        return Ok(());
    };
    Err(Status::failed_precondition(format!(
        "a task writes volumes {volume} and {other} together, and backup {} does not have them from one moment; \
         choose another from `muster stack backups {stack}` with --backup",
        backup.short_id()
    )))
}

/// Rejects a backup that the user has not named if a part of it has shrunk. Warns of later backups of single volumes.
fn check_latest(
    listing: &StackListing,
    backup: &v1::StackBackup,
    stack: &str,
) -> Result<Option<String>, Status> {
    let mut with_later = Vec::new();
    for part in &backup.parts {
        let Some(stored) = &part.backup else {
            continue;
        };
        if stored.shrunk_from_bytes.is_some() {
            return Err(Status::failed_precondition(format!(
                "the latest backup of volume {} has shrunk; restore it with `--backup {}`, or choose another \
                 from `muster stack backups {stack}`",
                part.volume,
                backup.short_id()
            )));
        }
        let list = listing.lists.iter().find(|list| list.volume == part.volume);
        let latest = list.and_then(moments::VolumeBackups::latest);
        if latest.is_some_and(|latest| latest.id != stored.id) {
            with_later.push(part.volume.clone());
        }
    }
    Ok((!with_later.is_empty()).then(|| {
        format!(
            "there are later backups of {}, but not of the other volumes; `muster stack backups {stack}` \
             lists them",
            show::listed(&with_later, NAMED_MAX)
        )
    }))
}

/// Gives each part its target, and removes the parts without one. Returns warnings about both sides' leftovers.
fn assign_targets(
    backup: &mut v1::StackBackup,
    targets: &BTreeMap<String, String>,
    all_targets: &[String],
) -> Result<Vec<String>, Status> {
    let mut unmatched = Vec::new();
    for part in &mut backup.parts {
        match targets.get(&part.volume) {
            Some(target) => part.target.clone_from(target),
            None => unmatched.push(part.volume.clone()),
        }
    }
    backup.parts.retain(|part| !part.target.is_empty());
    if backup.parts.is_empty() {
        return Err(Status::failed_precondition(
            "no volume of the backup has a counterpart in the stack; deploy both stacks from the same \
             file, or restore single volumes with `muster volume restore VOLUME --from ID`",
        ));
    }
    let mut untouched = all_targets.to_vec();
    untouched.retain(|name| backup.parts.iter().all(|part| part.target != *name));
    let mut warnings = Vec::new();
    if !unmatched.is_empty() {
        let names = show::listed(&unmatched, NAMED_MAX);
        warnings.push(format!(
            "the stack has no counterpart of {names}, so that data is not restored"
        ));
    }
    if !untouched.is_empty() {
        let names = show::listed(&untouched, NAMED_MAX);
        warnings.push(format!(
            "the backup has nothing for {names}, so that data stays as it is"
        ));
    }
    Ok(warnings)
}

/// Returns the name of a volume or a service in its stack's file.
fn key_in<'a>(stack: &str, name: &'a str) -> Option<&'a str> {
    name.strip_prefix(stack)?.strip_prefix('_')
}

/// Returns where the services of a stack mount each volume: the key of the service, the number of the slot, and the
/// path in the container.
fn mount_places(state: &State, stack: &str) -> BTreeMap<(String, usize, String), String> {
    let mut places = BTreeMap::new();
    for service in state.services() {
        let key = key_in(stack, &service.spec.name);
        let Some(key) = key.filter(|_| owner(&service.spec.labels) == Some(stack)) else {
            continue;
        };
        for (number, slot) in volumes::distinct_slots(service).enumerate() {
            for mounted in volumes::of_slot(state, service, &service.template, slot) {
                let place = (key.to_owned(), number, mounted.mount.target.clone());
                places.insert(place, mounted.name.into_owned());
            }
        }
    }
    places
}

/// Returns the target of each source volume. Each argument is a stack with its volumes.
///
/// Two volumes match if they have the same key. Of the others, such as unnamed volumes and paths of the host, two match
/// if the same service mounts them at the same place.
fn match_volumes(
    state: &State,
    (source_stack, sources): (&str, &[String]),
    (stack, targets): (&str, &[String]),
) -> BTreeMap<String, String> {
    if source_stack == stack {
        return sources
            .iter()
            .map(|name| (name.clone(), name.clone()))
            .collect();
    }
    let source_places = mount_places(state, source_stack);
    let mut free: BTreeSet<&String> = targets.iter().collect();
    // The source stack must keep all data that it uses.
    for name in source_places.values() {
        free.remove(name);
    }
    let mut matches = BTreeMap::new();
    for source in sources {
        let Some(key) = key_in(source_stack, source) else {
            continue;
        };
        let target = format!("{stack}_{key}");
        if free.remove(&target) {
            matches.insert(source.clone(), target);
        }
    }
    for (place, target) in mount_places(state, stack) {
        if let Some(source) = source_places.get(&place)
            && sources.contains(source)
            && !matches.contains_key(source)
            && free.remove(&target)
        {
            matches.insert(source.clone(), target);
        }
    }
    matches
}

/// Returns the service of `stack` with the key of the one that makes the dumps of the volume `source`.
fn same_service(state: &State, source: &str, source_stack: &str, stack: &str) -> Option<String> {
    let settings = backup_settings::all(state).remove(source)?;
    let key = key_in(source_stack, settings.source.service()?)?;
    let name = format!("{stack}_{key}");
    state.service_named(&name).is_some().then_some(name)
}

/// Returns one restore for each present node and store. `parts` has the store of each volume.
///
/// A volume stays on its node if that is up. All other volumes go to one node, which is that of the first ones if it
/// takes them.
fn restore_specs(
    view: ClusterView<'_>,
    context: RequestContext,
    request: &v1::RestoreStackRequest,
    parts: Vec<(String, RestorePart)>,
) -> Result<Vec<OperationSpec>, Status> {
    let state = view.state;
    let named = chosen_node(state, &request.node)?;
    let is_up = |node: &NodeId| view.liveness.of(*node) == NodeState::Ready;
    let mut by_place: BTreeMap<(Option<NodeId>, String), Vec<RestorePart>> = BTreeMap::new();
    for (store, part) in parts {
        check_local(state, &part.target)?;
        let node = state
            .volumes()
            .get(&part.target)
            .and_then(|volume| volume.node);
        by_place.entry((node, store)).or_default().push(part);
    }
    let mut home = by_place.keys().filter_map(|(node, _)| *node).find(is_up);
    let mut specs = Vec::new();
    for ((node, store), parts) in &by_place {
        let volumes: Vec<String> = parts.iter().map(|part| part.target.clone()).collect();
        let is_lost = !node.as_ref().is_some_and(is_up);
        let suitable_home =
            home.filter(|home| is_lost && check_node(view, &volumes, *home).is_ok());
        let to = restore_target(view, &volumes, named.or(suitable_home))?;
        if *node != Some(to) {
            check_node(view, &volumes, to)?;
        }
        home.get_or_insert(to);
        specs.push(OperationSpec {
            id: context.about(&volumes[0]).operation(),
            kind: restore_spec::kind(state, to, store, parts, None)?,
            volumes,
            bytes_per_second: request.bytes_per_second,
        });
    }
    Ok(specs)
}

/// Checks that the node takes each of the volumes with its tasks.
fn check_node(view: ClusterView<'_>, names: &[String], node: NodeId) -> Result<(), Status> {
    names
        .iter()
        .try_for_each(|name| VolumeGroup::of(view.state, name).check_target(view, node))
        .map_err(super::rejected)
}
