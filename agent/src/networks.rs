//! The networks that this node's tasks are in. Puts the view for the network process together, from
//! the managers' messages and from the tasks of this node, and notifies tasks when their networks are
//! ready and when their connections have closed.
//!
//! The roster passes the managers' messages in, and each task's actor announces its task. The
//! process itself ([`muster_network`]) carries the view out.

mod cleanup;
mod support;

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    sync::{Arc, Mutex},
    time::Duration,
};

use muster_network::{Client, DesiredView, LocalTask, Status, View};
use muster_process::Command;
use muster_types::{
    assignment::Assignment,
    health::{HealthCheck, HealthPolicy, Probe},
    id::{NetworkId, NodeId, ServiceId, TaskId},
    lock::MutexExt,
    network::{NetworkAddress, NetworkService, NodeNetwork},
};
use serde::{Deserialize, Serialize};
use tokio::{sync::watch, time::sleep};

pub(crate) use self::{cleanup::clean_up, support::NetworkSupport};
use crate::{
    clock::{Clock, SystemClock},
    routes::Extent,
};

/// Usual time until this host has a new network. Only longer waits are reported.
const REPORT_DELAY: Duration = Duration::from_millis(500);

/// Time in which the managers learn of a route that conflicts with a network. The task is given back then.
const MISPLACED_AFTER: Duration = Duration::from_secs(3);

/// A change of the managers' part. Complete with [`Extent::Complete`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct NetworkDelta {
    pub(crate) networks: Vec<NodeNetwork>,
    pub(crate) networks_gone: Vec<NetworkId>,
    pub(crate) services: Vec<NetworkService>,
    pub(crate) services_gone: Vec<(NetworkId, ServiceId)>,
}

/// The managers' part as stored on disk.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NetworkList {
    pub(crate) networks: Vec<NodeNetwork>,
    pub(crate) services: Vec<NetworkService>,
}

#[derive(Debug, Default)]
struct NetworkTable {
    networks: BTreeMap<NetworkId, NodeNetwork>,
    services: BTreeMap<(NetworkId, ServiceId), NetworkService>,
    tasks: BTreeMap<TaskId, LocalTask>,
    /// Tasks without a running container. They stay as long as the managers list their addresses so
    /// that late connections go on to other tasks.
    finished: BTreeSet<TaskId>,
}

impl NetworkTable {
    fn is_listed(&self, task: TaskId) -> bool {
        let mut listed = self.services.values().flat_map(|service| &service.tasks);
        listed.any(|listed| listed.task_id == task)
    }

    fn forget_finished(&mut self) {
        if self.finished.is_empty() {
            return;
        }
        let listed = self.services.values().flat_map(|service| &service.tasks);
        let listed: BTreeSet<TaskId> = listed.map(|task| task.task_id).collect();
        let over: Vec<TaskId> = self.finished.difference(&listed).copied().collect();
        for task in over {
            self.finished.remove(&task);
            self.tasks.remove(&task);
        }
    }
}

/// Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Networks {
    node: NodeId,
    table: Arc<Mutex<NetworkTable>>,
    wanted: Arc<watch::Sender<DesiredView>>,
    /// `None` if this node's containers are simulated. Their networks are always ready.
    status: Option<watch::Receiver<Option<Status>>>,
}

impl NetworkDelta {
    /// Adds a later change. The result has the same effect as both, one after the other.
    pub(crate) fn merge(&mut self, later: NetworkDelta) {
        let networks: Vec<_> = (later.networks.iter().map(|new| new.id))
            .chain(later.networks_gone.iter().copied())
            .collect();
        self.networks.retain(|known| !networks.contains(&known.id));
        self.networks_gone.retain(|known| !networks.contains(known));
        self.networks.extend(later.networks);
        self.networks_gone.extend(later.networks_gone);
        let services: BTreeSet<_> = (later.services.iter().map(key))
            .chain(later.services_gone.iter().copied())
            .collect();
        self.services
            .retain(|known| !services.contains(&key(known)));
        self.services_gone.retain(|known| !services.contains(known));
        self.services.extend(later.services);
        self.services_gone.extend(later.services_gone);
    }
}

fn key(service: &NetworkService) -> (NetworkId, ServiceId) {
    (service.network_id, service.service_id)
}

impl Networks {
    /// `known` is the managers' part from before this agent started.
    pub(crate) fn new(
        node: NodeId,
        known: NetworkList,
        status: Option<watch::Receiver<Option<Status>>>,
    ) -> Self {
        let networks = Self {
            node,
            table: Arc::default(),
            wanted: Arc::new(watch::Sender::new(DesiredView {
                number: first_number(),
                view: Arc::new(View::empty(node)),
            })),
            status,
        };
        let NetworkList {
            networks: all,
            services,
        } = known;
        let delta = NetworkDelta {
            networks: all,
            services,
            ..NetworkDelta::default()
        };
        networks.apply(Extent::Complete, delta);
        networks
    }

    /// Also returns the client that keeps the network process running. `command` starts the process.
    pub(crate) fn open(
        node: NodeId,
        known: NetworkList,
        command: Option<Command>,
        dir: &Path,
    ) -> (Self, Option<Client>) {
        let (sender, status) = watch::channel(None);
        let networks = Self::new(node, known, command.as_ref().map(|_| status));
        let client = command.map(|command| Client {
            dir: dir.to_owned(),
            command,
            wanted: networks.wanted(),
            status: sender,
        });
        (networks, client)
    }

    pub(crate) fn node(&self) -> NodeId {
        self.node
    }

    pub(crate) fn wanted(&self) -> watch::Receiver<DesiredView> {
        self.wanted.subscribe()
    }

    pub(crate) fn status(&self) -> Option<watch::Receiver<Option<Status>>> {
        self.status.clone()
    }

    /// Changes the table and publishes the new view.
    fn change<T>(&self, change: impl FnOnce(&mut NetworkTable) -> T) -> T {
        let mut table = self.table.locked();
        let result = change(&mut table);
        table.forget_finished();
        let mut tasks = table.tasks.clone();
        tasks.extend(foreign(table.networks.values()));
        let view = View {
            node_id: self.node,
            networks: table.networks.values().cloned().collect(),
            services: table.services.values().cloned().collect(),
            tasks: tasks.into_values().collect(),
        };
        self.wanted.send_if_modified(|wanted| {
            let has_changed = *wanted.view != view;
            if has_changed {
                wanted.number += 1;
                wanted.view = Arc::new(view);
            }
            has_changed
        });
        result
    }

    /// Publishes the table's entry of one task. The rest of the view is copied only if a reader still holds it.
    fn publish_task(&self, table: &NetworkTable, id: TaskId) {
        let task = table.tasks.get(&id);
        self.wanted.send_if_modified(|wanted| {
            let published = &wanted.view.tasks;
            let position = published.partition_point(|other| other.task_id < id);
            let before = published.get(position).filter(|other| other.task_id == id);
            if before == task {
                return false;
            }
            let was_published = before.is_some();
            let tasks = &mut Arc::make_mut(&mut wanted.view).tasks;
            if was_published {
                tasks.remove(position);
            }
            if let Some(task) = task {
                tasks.insert(position, task.clone());
            }
            wanted.number += 1;
            true
        });
    }

    /// Applies a message of the managers. Returns the whole list after a change.
    pub(crate) fn apply(&self, extent: Extent, delta: NetworkDelta) -> Option<NetworkList> {
        if extent == Extent::Difference && delta == NetworkDelta::default() {
            return None;
        }
        Some(self.change(|table| {
            if extent == Extent::Complete {
                table.networks.clear();
                table.services.clear();
            }
            let networks = delta.networks.into_iter();
            table
                .networks
                .extend(networks.map(|network| (network.id, network)));
            let services = delta.services.into_iter();
            table
                .services
                .extend(services.map(|service| (key(&service), service)));
            table
                .networks
                .retain(|id, _| !delta.networks_gone.contains(id));
            for key in &delta.services_gone {
                table.services.remove(key);
            }
            NetworkList {
                networks: table.networks.values().cloned().collect(),
                services: table.services.values().cloned().collect(),
            }
        }))
    }

    /// Announces a task that has not finished. Returns the number of the first view with the task.
    pub(crate) fn attach(&self, assignment: &Assignment) -> u64 {
        if assignment.networks.is_empty() {
            return 0;
        }
        let addresses = assignment.networks.iter().map(|network| NetworkAddress {
            network_id: network.id,
            address: network.address,
        });
        let task = LocalTask {
            task_id: assignment.task_id,
            addresses: addresses.collect(),
            name_servers: assignment.template.spec.container.dns.servers.clone(),
            is_leaving: false,
            checks_own_name: checks_own_name(assignment),
        };
        let mut table = self.table.locked();
        table.tasks.insert(assignment.task_id, task);
        self.publish_task(&table, assignment.task_id);
        self.wanted.borrow().number
    }

    /// Returns once containers can be attached to all networks of the task. `progress` receives the
    /// reason for a wait that is longer than usual. Fails if a route of this host is in the way.
    pub(crate) async fn ready(
        &self,
        assignment: &Assignment,
        progress: &(dyn Fn(String) + Send + Sync),
    ) -> Result<(), String> {
        let number = self.attach(assignment);
        let Some(mut status) = self.status.clone() else {
            return Ok(());
        };
        let mut misplaced = std::pin::pin!(misplaced(assignment));
        let mut report_delay = std::pin::pin!(sleep(REPORT_DELAY));
        let mut is_long = false;
        loop {
            let networks = assignment.networks.iter();
            let networks = networks.map(|network| (network.id, network.name.as_str()));
            let obstacle = obstacle(status.borrow_and_update().as_ref(), networks, number);
            match obstacle {
                Some(why) if is_long => progress(why),
                Some(_) => {}
                None => return Ok(()),
            }
            tokio::select! {
                why = &mut misplaced => return Err(why),
                changed = status.changed() => if changed.is_err() {
                    return std::future::pending().await;
                },
                () = &mut report_delay, if !is_long => is_long = true,
            }
        }
    }

    /// Makes the network process inspect the host again, because a container was attached.
    pub(crate) fn recheck(&self) {
        self.wanted.send_modify(|wanted| wanted.number += 1);
    }

    /// Returns why containers cannot be attached to this network of the view yet.
    pub(crate) fn obstacle(&self, network: &NodeNetwork) -> Option<String> {
        let status = self.status.as_ref()?.borrow();
        let number = self.wanted.borrow().number;
        obstacle(
            status.as_ref(),
            [(network.id, &*network.name)].into_iter(),
            number,
        )
    }

    /// Sends new connections to other tasks from now on. The future resolves once no connection to
    /// the task remains.
    pub(crate) fn drain(&self, task: TaskId) -> impl Future<Output = ()> + Send + use<> {
        let is_attached = self.mark_leaving(task);
        let status = self.status.clone().filter(|_| is_attached);
        async move {
            let Some(mut status) = status else { return };
            let is_over = |status: &Option<Status>| {
                let open = status
                    .as_ref()
                    .and_then(|status| status.connections.get(&task));
                open == Some(&0)
            };
            if status.wait_for(is_over).await.is_err() {
                std::future::pending().await
            }
        }
    }

    /// Returns false if the task is in no network.
    fn mark_leaving(&self, id: TaskId) -> bool {
        let mut table = self.table.locked();
        let Some(task) = table.tasks.get_mut(&id) else {
            return false;
        };
        task.is_leaving = true;
        self.publish_task(&table, id);
        true
    }

    /// Returns once a draining task gets no new connections, and its address carries none for other tasks.
    pub(crate) async fn out_of_rotation(&self, task: TaskId) {
        let Some(mut status) = self.status.clone().filter(|_| self.has(task)) else {
            return;
        };
        let is_out = |status: &Option<Status>| {
            status
                .as_ref()
                .is_some_and(|it| it.out_of_rotation.contains(&task))
        };
        if status.wait_for(is_out).await.is_err() {
            std::future::pending().await
        }
    }

    pub(crate) fn has_other_ready_task(&self, task: TaskId, service: ServiceId) -> bool {
        let table = self.table.locked();
        let own = table
            .services
            .values()
            .filter(|other| other.service_id == service);
        own.flat_map(|own| &own.tasks)
            .any(|other| other.is_ready && other.task_id != task)
    }

    /// Notes that the task's container does not run any more.
    pub(crate) fn finish(&self, task: TaskId) {
        let mut table = self.table.locked();
        if !table.tasks.contains_key(&task) {
            return;
        }
        if table.is_listed(task) {
            table.finished.insert(task);
        } else {
            table.tasks.remove(&task);
            self.publish_task(&table, task);
        }
    }

    fn has(&self, task: TaskId) -> bool {
        let table = self.table.locked();
        table.tasks.contains_key(&task)
    }

    /// Forgets everything, because the node leaves its cluster.
    pub(crate) fn clear(&self) {
        self.change(|table| *table = NetworkTable::default());
    }
}

/// Returns once the host has a route that conflicts with a network of the task.
async fn misplaced(assignment: &Assignment) -> String {
    loop {
        sleep(MISPLACED_AFTER).await;
        for route in muster_network::plumbing::routes_of_host()
            .await
            .unwrap_or_default()
        {
            if let Some(network) = assignment
                .networks
                .iter()
                .find(|it| route.overlaps(it.subnet))
            {
                let name = &network.name;
                let subnet = network.subnet;
                return format!(
                    "the subnet {subnet} of network {name} {}",
                    route.describe_conflict()
                );
            }
        }
    }
}

/// Returns a number above those of earlier daemons, whose views the network process may still have. The boot
/// clock is never set back.
fn first_number() -> u64 {
    u64::try_from(SystemClock.since_boot().as_millis()).unwrap_or(u64::MAX / 2)
}

/// Returns the reason why a network of the task cannot take its container yet. A state from before
/// the view with this number may show a network that has been removed since.
fn obstacle<'n>(
    status: Option<&Status>,
    mut networks: impl Iterator<Item = (NetworkId, &'n str)>,
    number: u64,
) -> Option<String> {
    let status = status.filter(|status| status.number >= number);
    let ready = status.map(|status| &status.ready);
    let (id, name) = networks.find(|(id, _)| !ready.is_some_and(|ready| ready.contains(id)))?;
    let problem = status.and_then(|status| status.problems.get(&id));
    Some(
        problem
            .cloned()
            .unwrap_or_else(|| format!("waits until this host has network {name}")),
    )
}

fn checks_own_name(assignment: &Assignment) -> bool {
    let spec = &assignment.template.spec;
    let HealthPolicy::Check(HealthCheck {
        probe: Probe::Command { argv, .. },
        ..
    }) = &spec.container.health
    else {
        return false;
    };
    let aliases = spec.networks.iter().flat_map(|network| &network.aliases);
    let names: Vec<&String> = aliases.chain([&assignment.service_name]).collect();
    let is_outside = |letter: char| !letter.is_ascii_alphanumeric() && !"-_.".contains(letter);
    let mut words = argv.iter().flat_map(|text| text.split(is_outside));
    words.any(|word| names.iter().any(|name| name.eq_ignore_ascii_case(word)))
}

/// Returns the containers of this node that were started without Muster, as tasks. A container in
/// several networks is one task.
fn foreign<'n>(
    networks: impl Iterator<Item = &'n NodeNetwork>,
) -> impl Iterator<Item = (TaskId, LocalTask)> {
    let mut tasks: BTreeMap<&str, LocalTask> = BTreeMap::new();
    for network in networks {
        for other in &network.containers {
            let task = tasks
                .entry(&other.container.id)
                .or_insert_with(|| LocalTask {
                    task_id: other.task_id,
                    addresses: Vec::new(),
                    name_servers: other.container.name_servers.clone(),
                    is_leaving: false,
                    checks_own_name: false,
                });
            task.addresses.push(NetworkAddress {
                network_id: network.id,
                address: other.address,
            });
        }
    }
    tasks.into_values().map(|task| (task.task_id, task))
}

#[cfg(test)]
mod tests;
