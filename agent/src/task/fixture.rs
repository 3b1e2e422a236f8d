//! Assignments for unit tests.

use std::{collections::BTreeMap, sync::Arc};

use muster_types::{
    assignment::Assignment,
    container::ContainerSpec,
    id::{ServiceId, TaskId},
    isolation::OnIsolation,
    placement::Placement,
    resources::{Limits, ResourceRequirements},
    restart::RestartPolicy,
    task::{Slot, TaskSpec, Template},
    task_state::DesiredState,
    version::Fence,
};

pub(crate) fn assignment(number: u128) -> Arc<Assignment> {
    let spec = TaskSpec {
        container: ContainerSpec {
            labels: BTreeMap::new(),
            ..ContainerSpec::new("web:1")
        },
        resources: ResourceRequirements::default(),
        restart: RestartPolicy::default(),
        placement: Placement::default(),
        force_update: 0,
        on_isolation: OnIsolation::default(),
        networks: Vec::new(),
        has_compose_semantics: false,
    };
    Arc::new(Assignment {
        task_id: TaskId::from_bits(number),
        service_id: ServiceId::from_bits(1),
        service_name: "web".to_owned(),
        slot: Slot::Number(1),
        fence: Fence(7),
        desired: DesiredState::Running,
        template: Arc::new(Template {
            spec,
            host_ports: Vec::new(),
        }),
        limits: Limits {
            memory_bytes: 64 << 20,
            ..Limits::default()
        },
        networks: Vec::new(),
        no_new_privileges: false,
        volumes: Vec::new(),
        awaits_volumes: false,
        awaits_writers: false,
        data_owner: None,
        has_private_ipc: false,
        skips_image_check: false,
        is_confined: false,
        awaited_ports: Default::default(),
    })
}
