//! Begins the backup of several volumes or of a stack, and lists the backups of a stack.
//!
//! Volumes on one node with the same store and method are captured at one moment, by one operation. Each other node,
//! store or method, and each dump, has an operation of its own. All operations begin together, and
//! [`moments`] recognizes them by their ids.

use std::collections::BTreeMap;

use muster_core::{
    cluster::liveness::ClusterView,
    state::{
        BackupDemand, BackupPart, BackupReason, BackupStore, BackupSubject, OperationSpec, State,
    },
    volumes::{
        self, backup_settings,
        operations::{backups, groups},
    },
};
use muster_proto::v1;
use muster_types::{backup::BackupMethod, id::NodeId, show, stack::owner};
use tonic::Status;

use super::{
    NAMED_MAX, VolumesApi,
    backup::backup_spec,
    moments::{self, VolumeBackups},
    volume_name,
};
use crate::api::handling::request::RequestContext;

/// Maximum number of volumes in one request.
const VOLUMES_MAX: usize = 256;

/// What the stores have of a stack's volumes.
pub(super) struct StackListing {
    pub(super) lists: Vec<VolumeBackups>,
    /// The store and the key of each volume's repository.
    pub(super) repositories: BTreeMap<String, (BackupStore, Vec<u8>)>,
    pub(super) warnings: Vec<String>,
}

impl VolumesApi {
    pub(super) async fn begin_backups(
        &self,
        context: RequestContext,
        request: v1::BackUpVolumesRequest,
    ) -> Result<v1::BackUpVolumesResponse, Status> {
        let v1::BackUpVolumesRequest {
            stack,
            names,
            settings,
        } = request;
        let settings = settings.unwrap_or_default();
        if settings.command.is_some() || settings.service.is_some() || settings.accepts_size {
            return Err(Status::invalid_argument(
                "--command, --service and --accept-size are for one volume; back it up with a command of its own",
            ));
        }
        let (names, mut warnings) = self.handle.replica.read(|state| {
            if names.is_empty() {
                volumes_to_back_up(state, &stack)
            } else {
                Ok((with_groups(state, names, settings.is_alone), Vec::new()))
            }
        })?;
        if names.len() > VOLUMES_MAX {
            return Err(Status::invalid_argument(format!(
                "one command backs up at most {VOLUMES_MAX} volumes; name fewer"
            )));
        }
        let specs = self
            .plan_operations(|view| backup_specs(view, context, &names, &settings))
            .await?;
        if specs.len() > 1 {
            warnings.push(format!(
                "the backup has {} parts, which begin together but have different moments; only volumes \
                 on one node with the same store and the method snapshot or stop share a moment",
                specs.len()
            ));
        }
        Ok(v1::BackUpVolumesResponse {
            operations: self.begin_operations(context, specs).await?,
            warnings,
        })
    }

    pub(super) async fn stack_backups(
        &self,
        request: v1::ListStackBackupsRequest,
    ) -> Result<v1::ListStackBackupsResponse, Status> {
        let names = self
            .handle
            .replica
            .read(|state| volumes_of(state, &request.stack))?;
        let listing = self.list_stack(&names, &request.store).await?;
        Ok(v1::ListStackBackupsResponse {
            backups: moments::all(&listing.lists),
            warnings: listing.warnings,
        })
    }

    /// Lists the backups of each volume in the named store, or else in its own.
    pub(super) async fn list_stack(
        &self,
        names: &[String],
        store: &str,
    ) -> Result<StackListing, Status> {
        let mut listing = StackListing {
            lists: Vec::new(),
            repositories: BTreeMap::new(),
            warnings: Vec::new(),
        };
        for name in names {
            let (is_current, has_dumps) = self.handle.replica.read(|state| {
                let settings = backup_settings::all(state).remove(name);
                let policy = settings.map(|settings| settings.policy).unwrap_or_default();
                (
                    is_mounted(state, name) && !policy.declines_default,
                    matches!(policy.method, BackupMethod::Command(_)),
                )
            });
            // In a cluster with several stores, a volume without any backup has no store of its own.
            let has_stores = self
                .handle
                .replica
                .read(|state| !state.operations().stores.is_empty());
            if store.is_empty() && has_stores && self.stores.store_of(name, store).is_err() {
                listing
                    .lists
                    .push(VolumeBackups::new(name.clone(), is_current, Vec::new()));
                continue;
            }
            let (volume_store, listed) = self
                .stores
                .read_repositories(std::slice::from_ref(name), store, "")
                .await?;
            if !listed.error.is_empty() {
                listing
                    .warnings
                    .push(format!("{}, and is left out", listed.error));
            }
            let mut backups = listed.backups;
            // A dump that somebody has made by hand does not stand for the volume.
            if !has_dumps && backups.iter().any(|backup| !backup.is_dump) {
                backups.retain(|backup| !backup.is_dump);
            }
            listing
                .lists
                .push(VolumeBackups::new(name.clone(), is_current, backups));
            let key = listed.secrets.unwrap_or_default().key;
            listing
                .repositories
                .insert(name.clone(), (volume_store, key));
        }
        Ok(listing)
    }
}

fn is_mounted(state: &State, name: &str) -> bool {
    let mut mounted = state
        .services()
        .flat_map(|service| volumes::of_service(state, service));
    mounted.any(|volume| volume.name == name)
}

/// Returns the volumes of a stack. Fails if it has none.
pub(super) fn volumes_of(state: &State, stack: &str) -> Result<Vec<String>, Status> {
    let names = groups::of_stack(state, stack);
    if !names.is_empty() {
        return Ok(names);
    }
    if state
        .services()
        .any(|service| owner(&service.spec.labels) == Some(stack))
    {
        return Err(Status::failed_precondition(format!(
            "stack {stack} has no pinned volume; `muster volume ls` lists the volumes"
        )));
    }
    Err(Status::not_found(format!(
        "there is no stack {}; `muster stack ls` lists them",
        stack.escape_debug()
    )))
}

/// Returns the volumes of a stack that have data and accept backups, and a warning about those that decline them.
fn volumes_to_back_up(state: &State, stack: &str) -> Result<(Vec<String>, Vec<String>), Status> {
    let settings = backup_settings::all(state);
    let mut names = volumes_of(state, stack)?;
    names.retain(|name| {
        state
            .volumes()
            .get(name)
            .is_some_and(|volume| volume.content.has_data())
    });
    let (declined, names): (Vec<String>, Vec<String>) = names.into_iter().partition(|name| {
        settings
            .get(name)
            .is_some_and(|settings| settings.policy.store.is_empty())
    });
    if names.is_empty() {
        return Err(Status::failed_precondition(format!(
            "each volume of stack {stack} has no data yet, or has `backup: none`; `muster volume ls` \
             lists them, and `muster volume backup` takes their names"
        )));
    }
    let mut warnings = Vec::new();
    if !declined.is_empty() {
        warnings.push(format!(
            "the backup leaves out what has `backup: none`: {}",
            show::listed(&declined, NAMED_MAX)
        ));
    }
    Ok((names, warnings))
}

/// Resolves the names, and adds the volumes that a backup of each one would include.
fn with_groups(state: &State, names: Vec<String>, is_alone: bool) -> Vec<String> {
    let policies = backups::policies(state);
    let mut all = Vec::new();
    for name in names {
        let name = volume_name(state, name);
        let group = if is_alone {
            vec![name]
        } else {
            groups::backed_up_with(state, &policies, &name)
        };
        for member in group {
            if !all.contains(&member) {
                all.push(member);
            }
        }
    }
    all
}

/// Volumes that one operation could capture at one moment.
struct Capture {
    node: Option<NodeId>,
    store: String,
    method: BackupMethod,
    names: Vec<String>,
}

/// Checks the backup of each volume as if it were requested alone, and joins those that can share a moment.
fn backup_specs(
    view: ClusterView<'_>,
    context: RequestContext,
    names: &[String],
    settings: &v1::BackUpVolumeRequest,
) -> Result<Vec<OperationSpec>, Status> {
    let mut parts: BTreeMap<String, BackupPart> = BTreeMap::new();
    let mut captures: Vec<Capture> = Vec::new();
    for name in names {
        if name.is_empty() {
            return Err(Status::invalid_argument(
                "the name of a volume is empty; write one",
            ));
        }
        let request = v1::BackUpVolumeRequest {
            name: name.clone(),
            is_alone: true,
            ..settings.clone()
        };
        let Some(part) = backup_spec(view, context, request)?.backup_parts().pop() else {
            continue;
        };
        let node = view
            .state
            .volumes()
            .get(name)
            .and_then(|volume| volume.node);
        let policy = &part.policy;
        let shared = captures.iter_mut().find(|capture| {
            policy.method.has_moment()
                && capture.node == node
                && capture.store == policy.store
                && capture.method == policy.method
        });
        match shared {
            Some(capture) => capture.names.push(name.clone()),
            None => captures.push(Capture {
                node,
                store: policy.store.clone(),
                method: policy.method.clone(),
                names: vec![name.clone()],
            }),
        }
        parts.insert(name.clone(), part);
    }
    let batches = captures
        .iter()
        .flat_map(|capture| groups::batches(view.state, &capture.names, &capture.method));
    let mut specs = Vec::new();
    for (batch, index) in batches.zip(0_u16..) {
        let mut members = batch
            .into_iter()
            .filter_map(|name| parts.remove_entry(&name));
        let Some((first, first_part)) = members.next() else {
            continue;
        };
        let reason = BackupReason::Demand(BackupDemand {
            names_retention: settings.keep.is_some(),
            ..BackupDemand::default()
        });
        let spec = backups::spec(
            moments::operation_id(context.operation(), index),
            (&BackupSubject::Volume(first), first_part),
            members.collect(),
            reason,
        );
        specs.push(OperationSpec {
            bytes_per_second: settings.bytes_per_second,
            ..spec
        });
    }
    Ok(specs)
}
