//! Tests for the view that the network process gets, and for the waits of tasks.

use std::{sync::Arc, time::Duration};

use muster_types::network::{
    AssignedNetwork, AttachedContainer, ForeignContainer, NetworkTask, Subnet,
};
use tokio::time::timeout;

use super::*;
use crate::task::fixture;

const NODE: NodeId = NodeId::from_bits(1);

fn network(id: u128) -> NodeNetwork {
    let subnet = Subnet::around([10, 9, 0, 0].into(), 24);
    NodeNetwork {
        id: NetworkId::from_bits(id),
        name: "app".into(),
        number: 1,
        subnet,
        gateway: [10, 9, 0, 1].into(),
        node_address: "192.0.2.1:7377".to_owned(),
        internal: false,
        encrypted: true,
        mtu: 1450,
        containers: Vec::new(),
        peers: Vec::new(),
    }
}

fn service(network: u128, id: u128) -> NetworkService {
    NetworkService {
        network_id: NetworkId::from_bits(network),
        service_id: ServiceId::from_bits(id),
        names: vec!["web".into()],
        virtual_address: None,
        tasks: Vec::new(),
        stack: String::new(),
        member_names: Vec::new(),
        has_fixed_address: false,
        awaits_successor: false,
    }
}

fn assignment(number: u128) -> Arc<Assignment> {
    let mut assignment = fixture::assignment(number);
    let network = network(1);
    Arc::make_mut(&mut assignment)
        .networks
        .push(AssignedNetwork {
            id: network.id,
            name: network.name,
            subnet: network.subnet,
            address: [10, 9, 0, 7].into(),
            gateway: network.gateway,
            internal: false,
            mtu: network.mtu,
        });
    assignment
}

fn delta(networks: &[u128], services: &[(u128, u128)]) -> NetworkDelta {
    NetworkDelta {
        networks: networks.iter().copied().map(network).collect(),
        services: services
            .iter()
            .map(|(network, id)| service(*network, *id))
            .collect(),
        ..NetworkDelta::default()
    }
}

/// Returns a change after which a service has these tasks.
fn listing(tasks: &[TaskId]) -> NetworkDelta {
    let task = |task: &TaskId| NetworkTask {
        task_id: *task,
        node_id: NODE,
        address: [10, 9, 0, 7].into(),
        is_ready: false,
        names: Vec::new(),
        presence: muster_types::network::Presence::default(),
        keep_for: Default::default(),
        is_member: false,
        role: None,
    };
    let service = NetworkService {
        tasks: tasks.iter().map(task).collect(),
        ..service(1, 5)
    };
    NetworkDelta {
        services: vec![service],
        ..NetworkDelta::default()
    }
}

/// Returns the numbers of the networks and services in the view.
fn shown(networks: &Networks) -> (Vec<u128>, Vec<u128>) {
    let view = networks.wanted().borrow().view.clone();
    (
        view.networks
            .iter()
            .map(|network| network.id.bits())
            .collect(),
        view.services
            .iter()
            .map(|service| service.service_id.bits())
            .collect(),
    )
}

#[test]
fn differences_add_up_and_a_complete_message_replaces() {
    let networks = Networks::new(NODE, NetworkList::default(), None);
    networks.apply(Extent::Complete, delta(&[1], &[(1, 5)]));
    networks.apply(Extent::Difference, delta(&[2], &[(2, 6)]));
    assert_eq!(shown(&networks), (vec![1, 2], vec![5, 6]));
    let gone = NetworkDelta {
        networks_gone: vec![NetworkId::from_bits(1)],
        services_gone: vec![(NetworkId::from_bits(1), ServiceId::from_bits(5))],
        ..NetworkDelta::default()
    };
    let kept = networks.apply(Extent::Difference, gone).expect("a change");
    assert_eq!(shown(&networks), (vec![2], vec![6]));
    assert_eq!(
        networks.apply(Extent::Difference, NetworkDelta::default()),
        None
    );
    assert_eq!(
        shown(&Networks::new(NODE, kept, None)),
        (vec![2], vec![6]),
        "read from disk"
    );
    networks.apply(Extent::Complete, NetworkDelta::default());
    assert_eq!(shown(&networks), (vec![], vec![]));
}

#[test]
fn the_steps_of_a_task_copy_no_service() {
    let networks = Networks::new(NODE, NetworkList::default(), None);
    networks.apply(Extent::Complete, delta(&[1], &[(1, 5), (1, 6)]));
    let wanted = networks.wanted();
    let services = wanted.borrow().view.services.as_ptr();
    let mut number = wanted.borrow().number;
    let mut expect = |expected: &[(u128, bool)]| {
        let wanted = wanted.borrow();
        let tasks = wanted.view.tasks.iter();
        let tasks: Vec<_> = tasks
            .map(|task| (task.task_id.bits(), task.is_leaving))
            .collect();
        assert_eq!(tasks, expected);
        assert_eq!(wanted.view.services.as_ptr(), services);
        number += 1;
        assert_eq!(wanted.number, number);
    };
    networks.attach(&assignment(8));
    expect(&[(8, false)]);
    networks.attach(&assignment(7));
    networks.attach(&assignment(7));
    expect(&[(7, false), (8, false)]);
    drop(networks.drain(TaskId::from_bits(8)));
    expect(&[(7, false), (8, true)]);
    networks.finish(TaskId::from_bits(7));
    expect(&[(8, true)]);
}

#[test]
fn merged_changes_have_the_effect_of_both() {
    let mut merged = delta(&[1, 2], &[(1, 5)]);
    merged.merge(NetworkDelta {
        networks_gone: vec![NetworkId::from_bits(2)],
        services_gone: vec![(NetworkId::from_bits(1), ServiceId::from_bits(5))],
        ..delta(&[3], &[(3, 6)])
    });
    let networks = Networks::new(NODE, NetworkList::default(), None);
    networks.apply(Extent::Complete, merged);
    assert_eq!(shown(&networks), (vec![1, 3], vec![6]));
}

fn container(id: u128, last: u8) -> AttachedContainer {
    AttachedContainer {
        task_id: TaskId::from_bits(id),
        node_id: NODE,
        address: [10, 0, 0, last].into(),
        container: ForeignContainer {
            id: "c0ffee".to_owned(),
            name: "shell".to_owned(),
            aliases: Vec::new(),
            name_servers: vec![[192, 0, 2, 1].into()],
        },
    }
}

#[test]
fn a_container_in_two_networks_is_one_task() {
    let mut sent = delta(&[1, 2], &[]);
    sent.networks[0].containers = vec![container(8, 5)];
    sent.networks[1].containers = vec![container(9, 6)];
    let networks = Networks::new(NODE, NetworkList::default(), None);
    networks.apply(Extent::Complete, sent);
    let view = networks.wanted().borrow().view.clone();
    let [task] = &view.tasks[..] else {
        panic!("one task: {view:?}")
    };
    let addresses: Vec<u8> = task
        .addresses
        .iter()
        .map(|at| at.address.octets()[3])
        .collect();
    assert_eq!((addresses, task.name_servers.len()), (vec![5, 6], 1));
}

#[tokio::test]
async fn cleanup_finishes_before_it_sees_a_later_connection() {
    let networks = Networks::new(NODE, NetworkList::default(), None);
    let mut with_container = delta(&[1], &[]);
    with_container.networks[0].containers = vec![container(8, 5)];
    let send = |delta: &NetworkDelta| drop(networks.apply(Extent::Complete, delta.clone()));
    for (before, after, result) in [
        (delta(&[1], &[]), &with_container, None),
        (delta(&[], &[]), &with_container, None),
        (with_container.clone(), &delta(&[1], &[]), Some(())),
    ] {
        send(&before);
        let kept = cleanup::of(&networks.wanted().borrow());
        let work = async {
            send(after);
            tokio::task::yield_now().await;
        };
        let done = cleanup::while_complete(&kept, networks.wanted(), work).await;
        assert_eq!(done, result, "{before:?}");
    }
}

/// State after the latest view.
fn after(change: impl FnOnce(&mut Status)) -> Option<Status> {
    let mut status = Status::default();
    status.number = u64::MAX;
    change(&mut status);
    Some(status)
}

#[tokio::test(start_paused = true)]
async fn a_task_waits_for_its_networks_and_its_connections() {
    let (sent, status) = watch::channel(None);
    let networks = Networks::new(NODE, NetworkList::default(), Some(status));
    let assignment = assignment(7);
    let reasons = Mutex::new(Vec::new());
    let progress = |why| reasons.lock().unwrap().push(why);
    let ready = networks.ready(&assignment, &progress);
    let mut ready = std::pin::pin!(ready);
    let soon = Duration::from_secs(1);
    assert!(timeout(soon, &mut ready).await.is_err());
    let id = assignment.networks[0].id;
    sent.send_replace(after(|status| {
        status.problems = [(id, "no nft".to_owned())].into()
    }));
    assert!(timeout(soon, &mut ready).await.is_err());
    // The process may have removed the network since.
    sent.send_replace(after(|status| {
        status.ready = [id].into();
        status.number = 1;
    }));
    assert!(timeout(soon, &mut ready).await.is_err());
    sent.send_replace(after(|status| status.ready = [id].into()));
    timeout(soon, ready)
        .await
        .expect("in time")
        .expect("its network is ready");
    let said = reasons.lock().unwrap().join("; ");
    assert_eq!(
        said,
        "waits until this host has network app; no nft; waits until this host has network app"
    );

    let task = assignment.task_id;
    let drained = networks.drain(task);
    assert!(networks.wanted().borrow().view.tasks[0].is_leaving);
    let mut drained = std::pin::pin!(drained);
    sent.send_replace(after(|status| status.connections = [(task, 2)].into()));
    assert!(timeout(soon, &mut drained).await.is_err());
    sent.send_replace(after(|status| status.connections = [(task, 0)].into()));
    timeout(soon, drained).await.expect("no connection is left");

    // Late connections to an address that the managers still list go on to other tasks.
    networks.apply(Extent::Difference, listing(&[task]));
    networks.finish(task);
    assert!(networks.wanted().borrow().view.tasks[0].is_leaving);
    networks.apply(Extent::Difference, listing(&[]));
    assert!(networks.wanted().borrow().view.tasks.is_empty());
    timeout(soon, networks.drain(task))
        .await
        .expect("the task is unknown");
}
