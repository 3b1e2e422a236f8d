//! Turns the dumps of a restore into data, before the restore replaces anything.
//!
//! For each dump, a single run of the volume's service starts on an empty scratch volume. It is isolated like the run
//! of a [verification], but gets the project's files as a first deployment would. The steps are:
//!
//! | Step | What happens |
//! |---|---|
//! | `Copy` | the node reads all backups from the store, and creates the scratch volumes |
//! | `Start` | the runs start, and pass their health checks |
//! | `Check` | the node passes each dump to its command |
//! | `Clean` | the runs stop as their services would |
//! | `Upload` | the data of each scratch volume takes the place of its dump |
//! | `Stop` | as in any restore |
//!
//! The application keeps its present data until the last step. So no client sees an empty or a half-loaded database,
//! and a failure loses nothing.

use muster_types::{file::FileLayout, id::ServiceId, mount::Mount, service::ServiceSpec};

use super::verification;
use crate::state::{OperationSpec, State, VolumeOperation};

/// Returns the spec of the run for the load with this index. It returns `None` if the service is gone, or no longer
/// mounts the volume.
pub(crate) fn run_spec(
    state: &State,
    operation: &OperationSpec,
    index: usize,
    run: ServiceId,
) -> Option<ServiceSpec> {
    let load = operation.loads().get(index)?;
    let service = state.service(load.service)?;
    let mounted = verification::slot_with(state, service, &load.volume)?;
    let mut spec =
        verification::isolated_run(state, service, operation.id, run, operation.writer()?);
    let scratch = verification::scratch_name(operation.id, index);
    let container = &mut spec.task.container;
    let original = &service.spec.task.container;
    for (number, mount) in std::mem::take(&mut container.mounts)
        .into_iter()
        .enumerate()
    {
        let is_loaded = mounted
            .iter()
            .any(|volume| volume.mount.target == mount.target && volume.name == load.volume);
        // The server needs its configuration to set up the data, and the volume that has it may be lost.
        if !is_loaded && original.seeds(&mount) {
            let files = original.files.iter();
            let seeds =
                files.filter(|file| file.layout == FileLayout::Seed && mount.is_at(&file.target));
            container.files.extend(seeds.cloned());
            let name = format!("{scratch}-{number}");
            let source = verification::scratch_volume(&name, mount.volume_part(), true);
            container.mounts.push(Mount { source, ..mount });
            continue;
        }
        if !is_loaded {
            container
                .mounts
                .extend(verification::harmless(state, mount));
            continue;
        }
        // A new volume gets the files of the image, and a path of the host does not.
        let no_copy = mount.volume_options().is_none_or(|options| options.no_copy);
        let source = verification::scratch_volume(&scratch, mount.volume_part(), no_copy);
        container.mounts.push(Mount { source, ..mount });
    }
    verification::finish_mounts(state, &mut spec);
    Some(spec)
}

/// Returns whether the node has reported the exit of all runs, so nothing writes to the scratch volumes.
pub(super) fn have_stopped(state: &State, operation: &VolumeOperation) -> bool {
    let runs = operation.run_ids().into_iter();
    let mut tasks = runs.flat_map(|run| state.tasks_of_service(run));
    !tasks.any(muster_types::task::Task::holds_resources)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use muster_types::{
        file::{FileKind, FileMount, SealedContent},
        id::{NodeId, OperationId},
        parse,
    };

    use super::*;
    use crate::{
        plan::schedule::fixture,
        state::{DumpLoad, OperationKind, OperationStep, RestoreOptions, StoredBackup},
    };

    #[test]
    fn a_dump_is_loaded_on_a_scratch_volume_before_any_task_stops() {
        let mut service = fixture::service(1);
        let mounts = [
            "source=db,target=/db",
            "source=uploads,target=/uploads",
            "source=conf,target=/conf",
        ];
        let container = &mut service.spec.task.container;
        container.mounts = mounts.map(|text| parse::mount(text).expect("valid")).into();
        container.stop_signal = Some("SIGINT".to_owned());
        let seed = FileMount {
            target: "/conf".to_owned(),
            layout: FileLayout::Seed,
            ..FileMount::new(FileKind::Secret, "archive")
        };
        container.files = vec![seed.clone()];
        service.template = Arc::new(service.spec.template());
        let options = RestoreOptions {
            loads: vec![DumpLoad {
                volume: "db".to_owned(),
                service: service.id,
                command: vec!["psql".to_owned()],
            }],
            ..RestoreOptions::default()
        };
        let mut state = State::default();
        state.put_service(service);
        let operation = OperationSpec {
            id: OperationId::from_bits(7),
            volumes: vec!["db".to_owned()],
            kind: OperationKind::Restore {
                to: NodeId::from_bits(1),
                store: "nas".to_owned(),
                of: "db".to_owned(),
                backup: StoredBackup::default(),
                key: SealedContent::new(Vec::new()),
                others: Vec::new(),
                options: Some(Box::new(options)),
            },
            bytes_per_second: 0,
        };
        assert!(operation.steps().contains(&OperationStep::Check));
        assert_eq!(operation.steps().last(), Some(&OperationStep::Stop));

        let run = run_spec(&state, &operation, 0, ServiceId::from_bits(7)).expect("a run");
        let container = &run.task.container;
        let sources: Vec<_> = container
            .mounts
            .iter()
            .filter_map(Mount::data_source)
            .collect();
        let scratch = verification::scratch_name(operation.id, 0);
        let seeded = format!("{scratch}-2");
        assert_eq!(sources, [scratch.as_str(), seeded.as_str()]);
        assert_eq!(container.files, [seed]);
        assert!(container.is_verification());
        assert_eq!(container.stop_signal.as_deref(), Some("SIGINT"));
    }
}
