//! Test strategies for tasks and for what agents get and report.

use std::{net::IpAddr, sync::Arc};

use muster_types::{
    assignment::{Assignment, Backend, IngressService, TaskReport},
    task::{Evidence, Slot, TaskStatus, Template},
    task_state::{DesiredState, TaskState},
    version::Fence,
};
use proptest::{collection::vec, option, prelude::*, sample::select};

use super::{
    limits, networks::assigned_network, node_id, port, service_id, strings, task_id, task_spec,
    text, timestamp,
};

fn slot() -> impl Strategy<Value = Slot> {
    prop_oneof![
        any::<u32>().prop_map(Slot::Number),
        node_id().prop_map(Slot::Node)
    ]
}

pub(crate) fn assignment() -> impl Strategy<Value = Assignment> {
    let ids = (task_id(), service_id(), text(), slot(), any::<u64>());
    let desired = select(vec![
        DesiredState::Ready,
        DesiredState::Running,
        DesiredState::Shutdown,
        DesiredState::Remove,
    ]);
    let networks = vec(assigned_network(), 0..3);
    (
        ids,
        desired,
        task_spec(),
        vec(port(), 0..3),
        limits(),
        networks,
    )
        .prop_map(|(ids, desired, spec, host_ports, limits, networks)| {
            let (task_id, service_id, service_name, slot, fence) = ids;
            Assignment {
                task_id,
                service_id,
                service_name,
                slot,
                fence: Fence(fence),
                desired,
                template: Arc::new(Template { spec, host_ports }),
                limits,
                networks,
                no_new_privileges: false,
                volumes: Vec::new(),
                awaits_volumes: false,
                awaits_writers: false,
                data_owner: None,
                has_private_ipc: false,
                skips_image_check: false,
                is_confined: false,
                awaited_ports: Default::default(),
            }
        })
}

pub(crate) fn ingress_service() -> impl Strategy<Value = IngressService> {
    let backend = (task_id(), node_id(), any::<IpAddr>(), text()).prop_map(
        |(task_id, node_id, address, node_address)| Backend {
            task_id,
            node_id,
            address,
            node_address,
        },
    );
    (service_id(), vec(port(), 0..4), vec(backend, 0..4)).prop_map(
        |(service_id, mut ports, backends)| {
            // The message has a list for each protocol, and one for the ports with an address.
            ports.sort_by_key(|port| match port.host_ip {
                None => (false, Some(port.protocol)),
                Some(_) => (true, None),
            });
            IngressService {
                service_id,
                ports,
                backends,
                is_primary: false,
            }
        },
    )
}

fn status() -> impl Strategy<Value = TaskStatus> {
    let evidence = (strings(), option::of(text()), any::<bool>()).prop_map(
        |(log_tail, health, oom_killed)| {
            Box::new(Evidence {
                log_tail,
                health,
                oom_killed,
            })
        },
    );
    let times = (timestamp(), option::of(timestamp()));
    let words = (text(), option::of(text()), any::<Option<i32>>());
    let container = (
        option::of(text()),
        any::<Option<IpAddr>>(),
        option::of(evidence),
        any::<bool>(),
    );
    (select(TaskState::ALL.to_vec()), times, words, container).prop_map(
        |(state, times, words, container)| {
            let (container_id, address, evidence, removed) = container;
            TaskStatus {
                state,
                at: times.0,
                running_at: times.1,
                message: words.0,
                error: words.1,
                exit_code: words.2,
                container_id,
                address,
                evidence,
                removed,
                checks: Default::default(),
            }
        },
    )
}

pub(crate) fn task_report() -> impl Strategy<Value = TaskReport> {
    (task_id(), any::<u64>(), status()).prop_map(|(task_id, fence, status)| TaskReport {
        task_id,
        fence: Fence(fence),
        status,
    })
}
