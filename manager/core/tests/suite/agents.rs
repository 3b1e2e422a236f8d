//! Fake agents. Each one carries out the assignments of its node. The image of a task decides how
//! fast its container is and how it exits.

use std::{collections::BTreeMap, net::IpAddr, time::Duration};

use muster_core::{assign, state::State};
use muster_types::{
    assignment::{Assignment, TaskReport},
    id::{NodeId, ServiceId, TaskId},
    isolation::OnIsolation,
    members::CheckResults,
    task::{Slot, TaskStatus},
    task_state::{DesiredState, TaskState},
    time::Timestamp,
    version::Fence,
};

/// Behavior of the containers of an image.
#[derive(Clone, Debug)]
pub(crate) struct ImageBehavior {
    pub(crate) prepare: Duration,
    /// None if the container never becomes ready.
    pub(crate) start: Option<Duration>,
    pub(crate) exit: Option<(Duration, i32)>,
    pub(crate) stop: Duration,
    /// The image cannot be prepared at all.
    pub(crate) rejected: bool,
    /// The node that cannot get the image.
    pub(crate) missing_on: Option<NodeId>,
    /// Delay between a failure and the node's report of it.
    pub(crate) late: Duration,
    /// The container of slot N starts N times this much later. Real ones are never ready at the same instant.
    pub(crate) jitter: Duration,
}

impl Default for ImageBehavior {
    fn default() -> Self {
        let millis = Duration::from_millis;
        Self {
            prepare: millis(200),
            start: Some(millis(300)),
            exit: None,
            stop: millis(500),
            rejected: false,
            missing_on: None,
            late: Duration::ZERO,
            jitter: Duration::ZERO,
        }
    }
}

/// An existing container, as its host knows it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ContainerRecord {
    pub(crate) task: TaskId,
    pub(crate) service: ServiceId,
    pub(crate) slot: Slot,
    pub(crate) fence: Fence,
    pub(crate) on_isolation: OnIsolation,
    pub(crate) has_volume: bool,
}

#[derive(Clone, Debug)]
struct Container {
    service: ServiceId,
    slot: Slot,
    has_volume: bool,
    fence: Fence,
    desired: DesiredState,
    status: TaskStatus,
    image: String,
    on_isolation: OnIsolation,
    /// Time of the next step, and the state that it leads to.
    next: Option<(Timestamp, TaskState)>,
    /// Time at which the new status is reported. None if there is nothing new.
    report_at: Option<Timestamp>,
}

/// The agents of all nodes.
#[derive(Clone, Debug, Default)]
pub(crate) struct Agents {
    pub(crate) images: BTreeMap<String, ImageBehavior>,
    containers: BTreeMap<NodeId, BTreeMap<TaskId, Container>>,
}

impl Agents {
    fn image(&self, name: &str) -> ImageBehavior {
        self.images.get(name).cloned().unwrap_or_default()
    }

    pub(crate) fn nodes(&self) -> Vec<NodeId> {
        self.containers.keys().copied().collect()
    }

    /// Delivers the assignments of a node.
    pub(crate) fn receive_assignments(&mut self, state: &State, node: NodeId, now: Timestamp) {
        let assignments = assign::assignments(state, node);
        let mut held = self.containers.remove(&node).unwrap_or_default();
        held.retain(|task, _| assignments.contains_key(task));
        for (id, assignment) in &assignments {
            let mut image = self.image(&assignment.template.spec.container.image);
            image.rejected |= image.missing_on == Some(node);
            let row = state.task(*id).expect("an assigned task has a row");
            let container = held.entry(*id).or_insert_with(|| Container {
                service: row.service_id,
                slot: row.slot,
                has_volume: row
                    .template
                    .spec
                    .container
                    .mounts
                    .iter()
                    .any(|mount| mount.is_exclusive()),
                fence: assignment.fence,
                desired: assignment.desired,
                status: TaskStatus::new(TaskState::Accepted, now, "accepted"),
                image: assignment.template.spec.container.image.clone(),
                on_isolation: assignment.template.spec.on_isolation,
                next: None,
                report_at: Some(now),
            });
            container.follow(assignment, &image, now);
        }
        self.containers.insert(node, held);
    }

    /// Takes the steps that are due at `now`.
    pub(crate) fn step(&mut self, node: NodeId, now: Timestamp) {
        let images = self.images.clone();
        for container in self
            .containers
            .get_mut(&node)
            .into_iter()
            .flat_map(BTreeMap::values_mut)
        {
            let image = images.get(&container.image).cloned().unwrap_or_default();
            container.step(&image, now);
        }
    }

    pub(crate) fn next_step(&self, node: NodeId) -> Option<Timestamp> {
        let held = self.containers.get(&node)?.values();
        held.flat_map(|container| {
            container
                .next
                .map(|(at, _)| at)
                .into_iter()
                .chain(container.report_at)
        })
        .min()
    }

    /// Returns the reports that are due, and marks them as sent.
    pub(crate) fn reports(&mut self, node: NodeId, now: Timestamp) -> Vec<TaskReport> {
        let mut reports = Vec::new();
        for (task_id, container) in self.containers.get_mut(&node).into_iter().flatten() {
            if container.report_at.take_if(|at| *at <= now).is_some() {
                let status = container.status.clone();
                reports.push(TaskReport {
                    task_id: *task_id,
                    fence: container.fence,
                    status,
                });
            }
        }
        reports
    }

    /// Restarts the host. All its containers have exited.
    pub(crate) fn reboot(&mut self, node: NodeId, now: Timestamp) {
        for container in self
            .containers
            .get_mut(&node)
            .into_iter()
            .flat_map(BTreeMap::values_mut)
        {
            if !container.status.state.is_final() {
                container.enter(TaskState::Failed, now);
                container.status.error = Some("the host was restarted".to_owned());
                container.next = None;
            }
        }
    }

    /// Expires the node's lease. Tasks with `isolation=stop` are marked for shutdown.
    pub(crate) fn isolate(&mut self, node: NodeId, now: Timestamp) {
        let images = self.images.clone();
        for container in self
            .containers
            .get_mut(&node)
            .into_iter()
            .flat_map(BTreeMap::values_mut)
        {
            if container.on_isolation == OnIsolation::Stop {
                container.desired = container.desired.max(DesiredState::Shutdown);
                let image = images.get(&container.image).cloned().unwrap_or_default();
                container.set_out(&image, now);
            }
        }
    }

    /// Removes the containers of a host that leaves the cluster.
    pub(crate) fn leave(&mut self, node: NodeId, now: Timestamp) {
        let images = self.images.clone();
        for container in self
            .containers
            .get_mut(&node)
            .into_iter()
            .flat_map(BTreeMap::values_mut)
        {
            container.desired = DesiredState::Remove;
            let image = images.get(&container.image).cloned().unwrap_or_default();
            container.set_out(&image, now);
        }
    }

    /// Changes the results of the checks of the running containers in this slot of any service.
    pub(crate) fn set_checks(
        &mut self,
        slot: u32,
        now: Timestamp,
        change: impl Fn(&mut CheckResults),
    ) {
        self.change_running(slot, now, |status| change(&mut status.checks));
    }

    pub(crate) fn set_error(&mut self, slot: u32, now: Timestamp, error: Option<&str>) {
        self.change_running(slot, now, |status| status.error = error.map(str::to_owned));
    }

    fn change_running(&mut self, slot: u32, now: Timestamp, change: impl Fn(&mut TaskStatus)) {
        for container in self.containers.values_mut().flat_map(BTreeMap::values_mut) {
            if container.slot == Slot::Number(slot) && container.status.state == TaskState::Running
            {
                change(&mut container.status);
                container.report_at = Some(now);
            }
        }
    }

    /// Makes one container exit by itself.
    pub(crate) fn crash(&mut self, node: NodeId, task: TaskId, code: i32, now: Timestamp) {
        if let Some(container) = self
            .containers
            .get_mut(&node)
            .and_then(|held| held.get_mut(&task))
            && !container.status.state.is_final()
        {
            container.enter(
                if code == 0 {
                    TaskState::Complete
                } else {
                    TaskState::Failed
                },
                now,
            );
            container.status.exit_code = Some(code);
            container.next = None;
        }
    }

    /// Returns the tasks whose container is starting or running, as the hosts know it.
    pub(crate) fn at_work(&self) -> impl Iterator<Item = ContainerRecord> + '_ {
        self.containers
            .values()
            .flatten()
            .filter_map(|(task, container)| {
                let at_work =
                    (TaskState::Starting..=TaskState::Running).contains(&container.status.state);
                let &Container {
                    service,
                    slot,
                    fence,
                    on_isolation,
                    has_volume,
                    ..
                } = container;
                at_work.then_some(ContainerRecord {
                    task: *task,
                    service,
                    slot,
                    fence,
                    on_isolation,
                    has_volume,
                })
            })
    }

    /// Adapts to a clock that was set forward. Steps in progress take as long as before.
    pub(crate) fn skip(&mut self, gap: Duration) {
        for container in self.containers.values_mut().flat_map(BTreeMap::values_mut) {
            let next = container.next.as_mut().map(|(at, _)| at);
            next.into_iter()
                .chain(&mut container.report_at)
                .for_each(|at| *at = *at + gap);
        }
    }

    /// Returns the tasks whose container is ready, as the hosts know it.
    pub(crate) fn running(&self) -> impl Iterator<Item = (NodeId, TaskId, Fence)> + '_ {
        self.containers.iter().flat_map(|(node, held)| {
            let running = held
                .iter()
                .filter(|(_, container)| container.status.state == TaskState::Running);
            running.map(|(task, container)| (*node, *task, container.fence))
        })
    }
}

impl Container {
    fn enter(&mut self, state: TaskState, now: Timestamp) {
        self.status.state = state;
        self.status.at = now;
        self.status.message = state.to_string().to_lowercase();
        self.report_at = Some(now);
        if state == TaskState::Running {
            self.status.running_at = Some(now);
            self.status.address = Some(IpAddr::from([10, 0, 0, 1]));
        }
    }

    fn follow(&mut self, assignment: &Assignment, image: &ImageBehavior, now: Timestamp) {
        // A task that was stopped in isolation stays stopped.
        self.desired = self.desired.max(assignment.desired);
        if self.desired == DesiredState::Remove
            && self.status.state.is_final()
            && !self.status.removed
        {
            self.status.removed = true;
            self.report_at = Some(now);
        }
        self.set_out(image, now);
    }

    /// Decides on the next step if there is none, or if the present one is no longer wanted.
    fn set_out(&mut self, image: &ImageBehavior, now: Timestamp) {
        let stops = self.desired > DesiredState::Running && !self.status.state.is_final();
        if stops {
            if !matches!(self.next, Some((_, TaskState::Shutdown))) {
                let delay = if self.status.state >= TaskState::Starting {
                    image.stop
                } else {
                    Duration::ZERO
                };
                self.next = Some((now + delay, TaskState::Shutdown));
            }
            return;
        }
        if self.next.is_some() {
            return;
        }
        self.next = match self.status.state {
            TaskState::Accepted if image.rejected => {
                Some((now + image.prepare, TaskState::Rejected))
            }
            TaskState::Accepted => Some((now + image.prepare, TaskState::Ready)),
            TaskState::Ready if self.desired == DesiredState::Running => {
                Some((now, TaskState::Starting))
            }
            TaskState::Starting => match (image.start, image.exit) {
                (Some(start), _) => {
                    let number = if let Slot::Number(number) = self.slot {
                        number
                    } else {
                        0
                    };
                    Some((now + start + image.jitter * number, TaskState::Running))
                }
                (None, Some((after, code))) => Some((now + after, exit_state(code))),
                (None, None) => None,
            },
            // A container that never becomes ready exits in the state Starting and not here.
            TaskState::Running => image
                .start
                .and(image.exit)
                .map(|(after, code)| (now + after, exit_state(code))),
            TaskState::New
            | TaskState::Pending
            | TaskState::Assigned
            | TaskState::Preparing
            | TaskState::Ready
            | TaskState::Complete
            | TaskState::Shutdown
            | TaskState::Failed
            | TaskState::Rejected
            | TaskState::Orphaned => None,
        };
    }

    fn step(&mut self, image: &ImageBehavior, now: Timestamp) {
        while let Some((at, state)) = self.next.filter(|(at, _)| *at <= now) {
            self.next = None;
            self.enter(state, at);
            match state {
                TaskState::Rejected => self.status.error = Some("no such image".to_owned()),
                TaskState::Failed => {
                    self.status.exit_code = image.exit.map(|(_, code)| code);
                    self.report_at = Some(at + image.late);
                }
                TaskState::Complete => self.status.exit_code = Some(0),
                TaskState::Shutdown if self.desired == DesiredState::Remove => {
                    self.status.removed = true
                }
                TaskState::New
                | TaskState::Pending
                | TaskState::Assigned
                | TaskState::Accepted
                | TaskState::Preparing
                | TaskState::Ready
                | TaskState::Starting
                | TaskState::Running
                | TaskState::Shutdown
                | TaskState::Orphaned => {}
            }
            self.set_out(image, at);
        }
    }
}

fn exit_state(code: i32) -> TaskState {
    if code == 0 {
        TaskState::Complete
    } else {
        TaskState::Failed
    }
}
