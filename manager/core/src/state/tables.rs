//! The only writes to services, tasks and networks. They maintain the indexes and counts, and decide nothing.
//! A row is never changed in place, because copies of the state share it.

use std::sync::Arc;

use muster_types::{
    id::{NetworkId, ServiceId, TaskId},
    network::{Network, NetworkAddress},
    service::Service,
    task::Task,
};

use super::{State, addresses::AddressHolder, counts, files};

impl State {
    pub(crate) fn put_service(&mut self, service: impl Into<Arc<Service>>) {
        let service = service.into();
        if let Some(earlier) = self.services.get(&service.id) {
            self.services_by_name.remove(&earlier.spec.name);
            for at in &earlier.virtual_addresses {
                self.addresses
                    .give_back(*at, AddressHolder::Service(service.id));
            }
            self.files.release(files::of_service(earlier));
        }
        self.files.take(files::of_service(&service));
        for at in &service.virtual_addresses {
            self.addresses.take(*at, AddressHolder::Service(service.id));
        }
        self.services_by_name
            .insert(service.spec.name.clone(), service.id);
        self.services.insert(service.id, service);
    }

    pub(crate) fn remove_service(&mut self, id: ServiceId) -> Option<Arc<Service>> {
        let service = self.services.remove(&id)?;
        self.services_by_name.remove(&service.spec.name);
        for at in &service.virtual_addresses {
            self.addresses.give_back(*at, AddressHolder::Service(id));
        }
        self.files.release(files::of_service(&service));
        Some(service)
    }

    pub(crate) fn put_network(&mut self, network: Network) {
        self.remove_network(network.id);
        for (at, holder) in fixed_addresses(&network) {
            self.addresses.take(at, holder);
        }
        self.networks.insert(network.id, Arc::new(network));
    }

    pub(crate) fn remove_network(&mut self, id: NetworkId) -> Option<Arc<Network>> {
        let network = self.networks.remove(&id)?;
        for (at, holder) in fixed_addresses(&network) {
            self.addresses.give_back(at, holder);
        }
        Some(network)
    }

    pub(crate) fn insert_task(&mut self, task: impl Into<Arc<Task>>) {
        let task = task.into();
        self.remove_task(task.id);
        self.index(&task);
        self.tasks.insert(task);
    }

    pub(crate) fn remove_task(&mut self, id: TaskId) -> Option<Arc<Task>> {
        let task = self.tasks.remove(id)?;
        self.unindex(&task);
        Some(task)
    }

    /// Replaces a row by an edited copy and returns both. The task's service and slot stay the
    /// same. Returns None if there is no such row.
    pub(crate) fn edit_task(
        &mut self,
        id: TaskId,
        edit: impl FnOnce(&mut Task),
    ) -> Option<(Arc<Task>, Arc<Task>)> {
        let before = self.tasks.get(id)?.clone();
        let mut after = Task::clone(&before);
        edit(&mut after);
        after.id = before.id;
        after.service_id = before.service_id;
        after.slot = before.slot;
        let after = Arc::new(after);
        if !has_same_place(&before, &after) {
            self.unindex(&before);
            self.index(&after);
        } else if let Some(service) = self.tasks_by_service.get_mut(&after.service_id) {
            let row = (after.slot, after.id);
            let rows = &mut Arc::make_mut(service).rows;
            rows.insert(row, Arc::clone(&after));
        }
        self.tasks.insert(after.clone());
        Some((before, after))
    }

    fn index(&mut self, task: &Arc<Task>) {
        if task.moves_to.is_some() {
            self.moving_tasks.insert(task.id);
        }
        match task.node_id {
            Some(node) => {
                Arc::make_mut(self.tasks_by_node.entry(node).or_default()).add(task);
            }
            None => {
                self.tasks_without_node.insert(task.id);
            }
        };
        if task.holds_resources() {
            for at in &task.addresses {
                let holder = AddressHolder::Task(task.service_id, task.id);
                self.addresses.take(*at, holder);
            }
        }
        self.files.take(files::of_task(task));
        let is_alone = self.is_alone(task);
        let service = self.tasks_by_service.entry(task.service_id).or_default();
        Arc::make_mut(service).add(task, is_alone);
    }

    fn unindex(&mut self, task: &Task) {
        self.moving_tasks.remove(&task.id);
        self.tasks_without_node.remove(&task.id);
        for at in &task.addresses {
            let holder = AddressHolder::Task(task.service_id, task.id);
            self.addresses.give_back(*at, holder);
        }
        if let Some(id) = task.node_id
            && let Some(node) = self.tasks_by_node.get_mut(&id)
        {
            Arc::make_mut(node).remove(task);
            if node.rows.is_empty() {
                self.tasks_by_node.remove(&id);
            }
        }
        self.files.release(files::of_task(task));
        let is_alone = self.is_alone(task);
        if let Some(service) = self.tasks_by_service.get_mut(&task.service_id) {
            Arc::make_mut(service).remove(task, is_alone);
            if service.rows.is_empty() {
                self.tasks_by_service.remove(&task.service_id);
            }
        }
    }

    /// Returns whether the slot has no other task that is not marked for shutdown.
    fn is_alone(&self, task: &Task) -> bool {
        counts::is_current(task)
            && self
                .tasks_of_slot(task.service_id, task.slot)
                .all(|other| other.id == task.id || !counts::is_current(other))
    }
}

/// Returns the addresses that the network itself holds. A gateway that its spec reserves belongs to
/// a node as soon as one has it.
fn fixed_addresses(network: &Network) -> impl Iterator<Item = (NetworkAddress, AddressHolder)> {
    let at = |address| NetworkAddress {
        network_id: network.id,
        address,
    };
    let of_nodes = network.gateways.iter();
    let reserved = network
        .spec
        .gateway
        .filter(|reserved| network.gateways.values().all(|held| held != reserved));
    let of_nodes = of_nodes.map(move |(node, address)| (at(*address), AddressHolder::Node(*node)));
    let containers = network.containers.iter();
    of_nodes
        .chain(reserved.map(move |address| (at(address), AddressHolder::Gateway)))
        .chain(
            containers
                .map(move |other| (at(other.address), AddressHolder::Container(other.task_id))),
        )
}

/// Returns whether the indexes and counts are the same for both versions of a row. This holds for
/// most reports.
fn has_same_place(before: &Task, after: &Task) -> bool {
    let is_same_termination = before.status.state == after.status.state
        || !before.status.state.is_final() && !after.status.state.is_final();
    is_same_termination
        && before.desired == after.desired
        && before.node_id == after.node_id
        && before.moves_to == after.moves_to
        && before.template_version == after.template_version
        && before.addresses == after.addresses
        && Arc::ptr_eq(&before.template, &after.template)
}
