//! Difference between what a node was sent and what it should know. Pure.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use muster_core::{assign, state::State};
use muster_types::{
    assignment::{Assignment, IngressService},
    id::{NetworkId, NodeId, ServiceId, TaskId},
    network::{NetworkService, NodeNetwork},
    task_state::TaskState,
};

use super::views::IngressView;

/// Everything that one node should know.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct View {
    pub(super) assignments: BTreeMap<TaskId, Assignment>,
    pub(super) ingress: IngressView,
    /// The networks that the node has tasks in, and their services.
    pub(super) networks: BTreeMap<NetworkId, NodeNetwork>,
    pub(super) network_services: BTreeMap<(NetworkId, ServiceId), NetworkService>,
}

/// One `Assignments` message before it is encoded.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Delta {
    pub(super) complete: bool,
    pub(super) assign: Vec<Assignment>,
    pub(super) forget: Vec<TaskId>,
    /// In a complete message, the tasks that the state counts as running.
    pub(super) running: Vec<TaskId>,
    pub(super) ingress: Vec<Arc<IngressService>>,
    pub(super) ingress_gone: Vec<ServiceId>,
    pub(super) networks: Vec<NodeNetwork>,
    pub(super) networks_gone: Vec<NetworkId>,
    pub(super) network_services: Vec<NetworkService>,
    pub(super) network_services_gone: Vec<(NetworkId, ServiceId)>,
}

impl View {
    /// `down` holds the nodes whose lease has expired. Their tasks are the last choice for new connections,
    /// after those of the nodes that are `shutting_down`.
    pub(super) fn of(
        state: &State,
        node: NodeId,
        down: &BTreeSet<NodeId>,
        shutting_down: &BTreeSet<NodeId>,
        ingress: IngressView,
    ) -> Self {
        let networks = assign::networks::of_node(state, node);
        let services = networks
            .iter()
            .flat_map(|network| assign::networks::services(state, network.id, down))
            .map(|service| assign::networks::avoiding(service, shutting_down));
        Self {
            network_services: services
                .map(|service| ((service.network_id, service.service_id), service))
                .collect(),
            networks: networks
                .into_iter()
                .map(|network| (network.id, network))
                .collect(),
            assignments: assign::assignments(state, node),
            ingress,
        }
    }

    /// Returns the first message of a session.
    pub(super) fn whole(&self) -> Delta {
        Delta {
            complete: true,
            assign: self.assignments.values().cloned().collect(),
            ingress: self.ingress.values().cloned().collect(),
            networks: self.networks.values().cloned().collect(),
            network_services: self.network_services.values().cloned().collect(),
            ..Delta::default()
        }
    }

    /// Returns the difference from this view to `next`, or None if there is none.
    pub(super) fn delta_to(&self, next: &View) -> Option<Delta> {
        let (assign, forget) = changes(&self.assignments, &next.assignments);
        let (ingress, ingress_gone) = changes(&self.ingress, &next.ingress);
        let (networks, networks_gone) = changes(&self.networks, &next.networks);
        let (network_services, network_services_gone) =
            changes(&self.network_services, &next.network_services);
        let delta = Delta {
            complete: false,
            assign,
            forget,
            running: Vec::new(),
            ingress,
            ingress_gone,
            networks,
            networks_gone,
            network_services,
            network_services_gone,
        };
        (delta != Delta::default()).then_some(delta)
    }
}

/// Returns the node's tasks that the state counts as running.
pub(super) fn running_tasks(state: &State, node: NodeId) -> Vec<TaskId> {
    state
        .tasks_of_node(node)
        .filter(|task| task.status.state == TaskState::Running)
        .map(|task| task.id)
        .collect()
}

/// Returns the new and changed values, and the keys that are gone.
fn changes<K: Copy + Ord, V: Clone + Eq>(
    old: &BTreeMap<K, V>,
    new: &BTreeMap<K, V>,
) -> (Vec<V>, Vec<K>) {
    let put = new
        .iter()
        .filter(|(key, value)| old.get(key) != Some(value))
        .map(|(_, value)| value.clone());
    let gone = old.keys().filter(|key| !new.contains_key(key)).copied();
    (put.collect(), gone.collect())
}

#[cfg(test)]
mod tests {

    use muster_types::{
        assignment::Backend,
        container::ContainerSpec,
        isolation::OnIsolation,
        network::Subnet,
        resources::Limits,
        task::{Slot, TaskSpec, Template},
        task_state::DesiredState,
        version::Fence,
    };
    use proptest::{collection::btree_map, prelude::*};

    use super::*;

    fn assignment(task: u128, fence: u64, desired: DesiredState) -> Assignment {
        let spec = TaskSpec {
            has_compose_semantics: false,
            container: ContainerSpec::new("app:1"),
            resources: Default::default(),
            restart: Default::default(),
            placement: Default::default(),
            force_update: 0,
            on_isolation: OnIsolation::default(),
            networks: Vec::new(),
        };
        Assignment {
            task_id: TaskId::from_bits(task),
            service_id: ServiceId::from_bits(1),
            service_name: "web".into(),
            slot: Slot::Number(1),
            fence: Fence(fence),
            desired,
            template: Arc::new(Template {
                spec,
                host_ports: Vec::new(),
            }),
            limits: Limits::default(),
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
        }
    }

    fn ingress(service: u128, backends: u128) -> IngressService {
        let backend = |task| Backend {
            task_id: TaskId::from_bits(task),
            node_id: NodeId::from_bits(1),
            address: [10, 0, 0, 1].into(),
            node_address: "10.0.0.9:7377".into(),
        };
        IngressService {
            service_id: ServiceId::from_bits(service),
            ports: Vec::new(),
            backends: (0..backends).map(backend).collect(),
            is_primary: false,
        }
    }

    fn network(id: u128, mtu: u16) -> NodeNetwork {
        let subnet = Subnet::around([10, 0, 0, 0].into(), 24);
        NodeNetwork {
            id: NetworkId::from_bits(id),
            name: "app".into(),
            number: 1,
            subnet,
            gateway: subnet.first(),
            node_address: "host:7377".to_owned(),
            internal: false,
            encrypted: true,
            mtu,
            containers: Vec::new(),
            peers: Vec::new(),
        }
    }

    fn network_service(network: u128, service: u128, names: usize) -> NetworkService {
        NetworkService {
            network_id: NetworkId::from_bits(network),
            service_id: ServiceId::from_bits(service),
            names: vec!["web".into(); names],
            virtual_address: None,
            tasks: Vec::new(),
            stack: String::new(),
            member_names: Vec::new(),
            has_fixed_address: false,
            awaits_successor: false,
        }
    }

    fn view() -> impl Strategy<Value = View> {
        let desired = prop_oneof![
            Just(DesiredState::Ready),
            Just(DesiredState::Running),
            Just(DesiredState::Remove)
        ];
        let tasks = btree_map(0..8u128, (0..3u64, desired), 0..8);
        let services = btree_map(0..4u128, 0..3u128, 0..4);
        let networks = btree_map(0..3u128, 0..2u16, 0..3);
        let in_networks = btree_map((0..3u128, 0..3u128), 0..2usize, 0..4);
        (tasks, services, networks, in_networks).prop_map(
            |(tasks, services, networks, in_networks)| View {
                networks: networks
                    .into_iter()
                    .map(|(id, mtu)| (NetworkId::from_bits(id), network(id, mtu)))
                    .collect(),
                network_services: in_networks
                    .into_iter()
                    .map(|((network, service), names)| {
                        let sent = network_service(network, service, names);
                        ((sent.network_id, sent.service_id), sent)
                    })
                    .collect(),
                assignments: tasks
                    .into_iter()
                    .map(|(id, (fence, desired))| {
                        (TaskId::from_bits(id), assignment(id, fence, desired))
                    })
                    .collect(),
                ingress: services
                    .into_iter()
                    .map(|(id, n)| (ServiceId::from_bits(id), Arc::new(ingress(id, n))))
                    .collect(),
            },
        )
    }

    /// Processes a message as an agent does.
    fn receive(known: &mut View, delta: Delta) {
        if delta.complete {
            *known = View::default();
        }
        known
            .assignments
            .extend(delta.assign.into_iter().map(|a| (a.task_id, a)));
        known
            .ingress
            .extend(delta.ingress.into_iter().map(|i| (i.service_id, i)));
        known.assignments.retain(|id, _| !delta.forget.contains(id));
        known
            .ingress
            .retain(|id, _| !delta.ingress_gone.contains(id));
        let networks = delta.networks.into_iter();
        known
            .networks
            .extend(networks.map(|network| (network.id, network)));
        known
            .networks
            .retain(|id, _| !delta.networks_gone.contains(id));
        let services = delta.network_services.into_iter();
        let services = services.map(|sent| ((sent.network_id, sent.service_id), sent));
        known.network_services.extend(services);
        known
            .network_services
            .retain(|key, _| !delta.network_services_gone.contains(key));
    }

    proptest! {
        #[test]
        fn an_agent_that_receives_everything_knows_what_it_should(
            before in view(), views in proptest::collection::vec(view(), 1..6)
        ) {
            let mut known = before;
            let mut sent = views[0].clone();
            receive(&mut known, sent.whole());
            for next in views {
                if let Some(delta) = sent.delta_to(&next) {
                    receive(&mut known, delta);
                }
                sent = next;
                prop_assert_eq!(&known, &sent);
            }
        }

        #[test]
        fn an_unchanged_view_has_no_delta(view in view()) {
            prop_assert_eq!(view.delta_to(&view), None);
        }
    }

    #[test]
    fn only_what_changed_is_sent() {
        let tasks = |list: &[Assignment]| View {
            assignments: list.iter().map(|a| (a.task_id, a.clone())).collect(),
            ..View::default()
        };
        let kept = assignment(1, 5, DesiredState::Running);
        let gone = assignment(2, 5, DesiredState::Remove);
        let changed = assignment(3, 5, DesiredState::Shutdown);
        let before = tasks(&[
            kept.clone(),
            gone.clone(),
            assignment(3, 5, DesiredState::Running),
        ]);
        let after = tasks(&[kept, changed.clone()]);
        let expected = Delta {
            assign: vec![changed],
            forget: vec![gone.task_id],
            ..Delta::default()
        };
        assert_eq!(before.delta_to(&after), Some(expected));
    }
}
