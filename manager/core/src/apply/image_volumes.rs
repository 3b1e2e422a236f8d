//! Adds the volumes of an image to a service whose only task has them already, so nothing is rolled out.
//!
//! The task and the service get the same new template. Earlier specs with one replica get the mounts too, so a rollback
//! finds the data. The command is rejected if one of the names belongs to a pinned volume.

use std::{collections::BTreeMap, sync::Arc};

use muster_types::{
    id::TaskId,
    service::{Service, ServiceSpec},
    stack::owner,
    version::TemplateVersion,
};

use super::{EntryStamp, TouchedObjects};
use crate::{
    rejection::Rejection, services::task_steps, state::State, volumes::image_volumes::only_task,
};

/// Adds mounts of `volumes` to the task and its service, and to the specs that a rollback would return to. `volumes`
/// maps each target to the name of its volume.
pub(super) fn keep(
    state: &mut State,
    stamp: EntryStamp,
    task: TaskId,
    volumes: &BTreeMap<String, String>,
    touched: &mut TouchedObjects,
) -> Result<(), Rejection> {
    let before = state
        .task(task)
        .and_then(|task| state.service(task.service_id))
        .filter(|service| only_task(state, service).is_some_and(|only| only.id == task))
        .ok_or(Rejection::StaleTemplate)?
        .clone();
    // A node must not give the service the data of another.
    if let Some(name) = volumes
        .values()
        .find(|name| state.volumes().get(name).is_some())
    {
        return Err(Rejection::VolumeExists(name.clone()));
    }
    let mut spec = before.spec.clone();
    add_mounts(&mut spec, volumes);
    if spec == before.spec {
        return Ok(());
    }
    let template = Arc::new(spec.template());
    let template_version = TemplateVersion(stamp.position.index);
    let mut after = Service {
        version: stamp.version(),
        spec,
        template: Arc::clone(&template),
        template_version,
        ..before.clone()
    };
    if let Some(rollout) = &mut after.rollout {
        rollout.target = template_version;
    }
    // A rollback must find the data too.
    if let Some(previous) = &mut after.previous
        && previous.spec.mode.replicas() == Some(1)
    {
        let previous = Arc::make_mut(previous);
        add_mounts(&mut previous.spec, volumes);
        previous.template = Arc::new(previous.spec.template());
        if previous.template_version == before.template_version {
            previous.template_version = template_version;
        }
    }
    touched.service(Some(&before), Some(&after));
    state.put_service(after);
    let edited = state.edit_task(task, |task| {
        task.version = stamp.version();
        task_steps::change_template(task, template_version, &template);
    });
    if let Some((before, after)) = edited {
        touched.task(state, Some(&before), Some(&after));
    }
    add_to_revisions(state, &before.spec, volumes);
    Ok(())
}

/// Adds the mounts to the service in each revision of its stack, because a rollback of the stack must find the data.
fn add_to_revisions(state: &mut State, spec: &ServiceSpec, volumes: &BTreeMap<String, String>) {
    let Some(stack) = owner(&spec.labels).and_then(|name| state.stacks.rows.get_mut(name)) else {
        return;
    };
    for revision in &mut Arc::make_mut(stack).revisions {
        let release = Arc::make_mut(&mut revision.release);
        if let Some(service) = release.services.get_mut(&spec.name)
            && service.spec.mode.replicas() == Some(1)
        {
            add_mounts(&mut Arc::make_mut(service).spec, volumes);
        }
    }
}

fn add_mounts(spec: &mut ServiceSpec, volumes: &BTreeMap<String, String>) {
    for (target, name) in volumes {
        spec.add_kept(spec.kept_in(name.clone(), target));
    }
}
