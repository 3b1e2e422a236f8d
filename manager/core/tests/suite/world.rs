//! A leader, its log and its nodes in one value. Tests put in commands and time, the real `apply`
//! and `plan` respond, and fake agents carry out the result. The invariants are checked after every
//! step.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use muster_core::{
    action::Action,
    apply::{TouchedObjects, apply_with_events},
    cluster::{lease_timing, lease_timing::LeaseTiming, liveness::Liveness},
    command::{Command, CommandEntry, Departure},
    plan::{
        DirtySet, IdSource, Plan, PlanInput,
        affected::{OutageWatch, slots_of_nodes},
        plan,
        rebalance::{Rebalance, Relocation, automatic, rebalance},
    },
    state::{CommandOutcome, LogPosition, State, snapshot::Snapshot},
};
use muster_types::{
    assignment::TaskReport,
    cluster::ClusterSpec,
    id::{ClusterId, NetworkId, NodeId, ServiceId, TaskId},
    network::{NetworkAddress, NetworkSpec, Networking},
    node::{EngineHealth, NodeDescription, NodeSpec, NodeState},
    observation::NodeObservation,
    resources::{NANO_CPUS_PER_CORE, Resources},
    standby::StandbyReport,
    time::Timestamp,
    version::Term,
};

use crate::{
    agents::Agents,
    events,
    promises::{self, Promises},
};
use muster_types::migrate::SettingsLevel;

/// Ids t1, t2, … in order of creation.
#[derive(Clone, Debug, Default)]
struct SequentialIds(u128);

impl IdSource for SequentialIds {
    fn task_id(&mut self) -> TaskId {
        self.0 += 1;
        TaskId::from_bits(self.0)
    }
}

/// An event, for tests that keep a trace.
#[derive(Clone, Debug)]
pub(crate) enum Event<'a> {
    Executed(&'a Action),
    Stale(&'a Action, String),
    Reported(NodeId, TaskId),
}

pub(crate) type Listener = fn(&World, Event<'_>, &mut Vec<String>);

#[derive(Debug)]
pub(crate) struct World {
    pub(crate) state: State,
    pub(crate) now: Timestamp,
    pub(crate) agents: Agents,
    pub(crate) trace: Vec<String>,
    pub(crate) listener: Listener,
    /// Events for users, oldest first.
    pub(crate) events: Vec<muster_types::event::Event>,
    liveness: Liveness,
    /// Nodes that cannot reach the managers.
    silent: BTreeSet<NodeId>,
    /// Expiry of each silent node's lease, as counted by the managers and by the node itself.
    expiries: BTreeMap<NodeId, Timestamp>,
    node_expiries: BTreeMap<NodeId, Timestamp>,
    /// All reports of the nodes, oldest first.
    sent_reports: Vec<(NodeId, TaskReport)>,
    promises: Promises,
    touched: TouchedObjects,
    /// Nodes that came, went or changed since the last plan.
    changed_nodes: BTreeSet<NodeId>,
    /// The last time that a node came or went, as far as this leader knows.
    nodes_changed: Timestamp,
    outage: OutageWatch,
    plan_everything: bool,
    wake: BTreeMap<ServiceId, Timestamp>,
    position: LogPosition,
    ids: SequentialIds,
    services_made: u128,
}

/// The leader's clock at the start of every history.
pub(crate) const START: Timestamp = Timestamp::from_millis(1_000_000);

/// Maximum number of plans until nothing is left to do. Two are enough, unless the size limit has
/// cut one off.
const PLANS_TO_REST_MAX: usize = 50;

impl World {
    pub(crate) fn new(spec: ClusterSpec, nodes: u32) -> Self {
        let mut world = Self {
            state: State::default(),
            now: START,
            agents: Agents::default(),
            trace: Vec::new(),
            listener: |_, _, _| {},
            events: Vec::new(),
            liveness: Liveness::default(),
            silent: BTreeSet::new(),
            expiries: BTreeMap::new(),
            node_expiries: BTreeMap::new(),
            sent_reports: Vec::new(),
            promises: Promises::default(),
            touched: TouchedObjects::default(),
            changed_nodes: BTreeSet::new(),
            nodes_changed: START,
            outage: OutageWatch::default(),
            plan_everything: true,
            wake: BTreeMap::new(),
            position: LogPosition {
                term: Term(1),
                index: 0,
            },
            ids: SequentialIds::default(),
            services_made: 0,
        };
        let command = Command::CreateCluster {
            id: ClusterId::from_bits(1),
            spec,
            node_id: node_id(1),
            node: NodeSpec::default(),
            address: "10.0.0.1:7377".to_owned(),
            trust: muster_fixtures::initial_trust(),
        };
        world.commit(command);
        for number in 2..=nodes {
            world.join(number);
        }
        for number in 1..=nodes {
            world.introduce(number, 4);
        }
        world
    }

    pub(crate) fn join(&mut self, number: u32) {
        let address = format!("10.0.0.{number}:7377");
        let id = node_id(number);
        let spec = NodeSpec::default();
        self.commit(muster_fixtures::admission(&self.state, id, spec, &address));
    }

    /// Opens the first session of a node.
    pub(crate) fn introduce(&mut self, number: u32, cores: u64) {
        let description = NodeDescription {
            missing_paths: Default::default(),
            hostname: format!("n{number}"),
            os: "linux".to_owned(),
            arch: "x86_64".to_owned(),
            resources: Resources {
                nano_cpus: cores * NANO_CPUS_PER_CORE,
                memory_bytes: 8 << 30,
            },
            engine: "sim".to_owned(),
            engine_version: "1".to_owned(),
            engine_labels: BTreeMap::new(),
            engine_health: EngineHealth::Ok,
            problems: Vec::new(),
            muster_version: "0.1.0".to_owned(),
            takes_files: true,
            devices: Default::default(),
            settings: SettingsLevel::NEWEST,
            networking: Networking {
                unavailable: None,
                subnets: Vec::new(),
            },
        };
        let address = format!("10.0.0.{number}:7377");
        self.commit(Command::DescribeNode {
            id: node_id(number),
            description: Box::new(description),
            address,
        });
        self.set_liveness(node_id(number), NodeState::Ready);
    }

    /// Reports a change of the node's description.
    pub(crate) fn describe(&mut self, id: NodeId, change: impl FnOnce(&mut NodeDescription)) {
        let Some(node) = self.state.node(id) else {
            return;
        };
        let address = node.address.clone();
        let Some(mut description) = node.description.clone().map(Box::new) else {
            return;
        };
        change(&mut description);
        self.commit(Command::DescribeNode {
            id,
            description,
            address,
        });
    }

    pub(crate) fn set_liveness(&mut self, node: NodeId, state: NodeState) {
        self.expiries.remove(&node);
        match state {
            NodeState::Ready => {
                self.silent.remove(&node);
                self.node_expiries.remove(&node);
                self.liveness.ready(node, self.now);
            }
            NodeState::Down => {
                self.silent.insert(node);
                self.liveness.down(node, self.now);
                self.node_expiries.remove(&node);
                self.agents.isolate(node, self.now);
            }
            NodeState::Unknown => {
                self.silent.insert(node);
                self.liveness.forget(node);
            }
        }
        self.note_changed(node);
    }

    /// Notifies the leader that the node's host shuts down, or that its daemon has started again.
    pub(crate) fn set_shutting_down(&mut self, node: NodeId, is_shutting_down: bool) {
        self.liveness.set_shutting_down(node, is_shutting_down);
        self.note_changed(node);
        let health = if is_shutting_down {
            EngineHealth::Unavailable("the host is shutting down".to_owned())
        } else {
            EngineHealth::Ok
        };
        self.describe(node, |node| node.engine_health = health);
    }

    fn note_changed(&mut self, node: NodeId) {
        self.changed_nodes.insert(node);
        self.nodes_changed = self.now;
    }

    /// Cuts the node off from the managers. Both sides count its lease from this moment.
    pub(crate) fn cut(&mut self, node: NodeId) {
        if self.state.node(node).is_some() && !self.silent.contains(&node) {
            self.silent.insert(node);
            let lease = LeaseTiming::of(&self.state).lease;
            self.expiries.insert(node, self.now + lease);
            self.node_expiries.insert(node, self.now + lease);
        }
    }

    /// Removes a node, which then receives nothing more. The managers do not know what it runs until
    /// its lease is over. A host that leaves by itself stops its containers.
    pub(crate) fn remove_node(&mut self, node: NodeId, departure: Departure) -> CommandOutcome {
        let lease = LeaseTiming::of(&self.state).lease;
        let outcome = self.commit(Command::RemoveNode {
            id: node,
            departure,
        });
        if self.state.node(node).is_none() {
            if departure == Departure::Left {
                self.agents.leave(node, self.now);
            }
            if !self.silent.contains(&node) {
                self.node_expiries.insert(node, self.now + lease);
            }
            self.silent.insert(node);
            self.expiries.remove(&node);
            self.liveness.forget(node);
        }
        outcome
    }

    /// Sets the leader's clock forward without any time passing.
    pub(crate) fn step_clock(&mut self, gap: Duration) {
        self.now = self.now + gap;
        self.liveness.skip(gap, self.now);
        self.agents.skip(gap);
        for end in self
            .expiries
            .values_mut()
            .chain(self.node_expiries.values_mut())
        {
            *end = *end + gap;
        }
    }

    /// Expires the leases that have run out.
    fn expire_leases(&mut self) {
        let over = |expiries: &BTreeMap<NodeId, Timestamp>, now| -> Vec<NodeId> {
            expiries
                .iter()
                .filter(|(_, end)| **end <= now)
                .map(|(node, _)| *node)
                .collect()
        };
        for node in over(&self.node_expiries, self.now) {
            self.node_expiries.remove(&node);
            self.agents.isolate(node, self.now);
        }
        for node in over(&self.expiries, self.now) {
            self.expiries.remove(&node);
            self.liveness.down(node, self.now);
            self.note_changed(node);
        }
    }

    pub(crate) fn report_host(&mut self, node: u32, change: impl FnOnce(&mut NodeObservation)) {
        let mut observation = self
            .liveness
            .observation(node_id(node))
            .cloned()
            .unwrap_or_default();
        change(&mut observation);
        self.liveness.observe(node_id(node), &observation.into());
    }

    pub(crate) fn report_standbys(&mut self, node: NodeId, report: StandbyReport) {
        self.liveness.note_standby(node, report, self.now);
    }

    /// Lets the first node report the memory of one task.
    pub(crate) fn measure(&mut self, service: &str, gibibytes: u64) {
        let id = self.state.service_named(service).expect(service).id;
        self.report_host(1, |all| _ = all.memory_peaks.insert(id, gibibytes << 30));
    }

    pub(crate) fn clocks_mut(&mut self) -> &mut muster_core::cluster::liveness::NodeClocks {
        &mut self.liveness.clocks
    }

    pub(crate) fn liveness(&self) -> &Liveness {
        &self.liveness
    }

    pub(crate) fn is_down(&self, node: NodeId) -> bool {
        self.liveness.of(node) == NodeState::Down
    }

    /// Returns the trace, for the message of a failed check.
    pub(crate) fn trace_text(&self) -> String {
        self.trace.join("\n")
    }

    pub(crate) fn is_silent(&self, node: NodeId) -> bool {
        self.silent.contains(&node)
    }

    pub(crate) fn entries(&self) -> u64 {
        self.position.index
    }

    pub(crate) fn create_network(&mut self, name: &str, subnet: Option<&str>) -> CommandOutcome {
        let number = self.state.networks().count() + 1;
        let mut spec = NetworkSpec::new(name);
        spec.attachable = name.starts_with("open");
        spec.subnet = subnet.map(|subnet| subnet.parse().expect("a subnet"));
        self.commit(Command::CreateNetwork {
            id: NetworkId::from_bits(number as u128),
            spec: Box::new(spec),
        })
    }

    pub(crate) fn next_service_id(&mut self) -> ServiceId {
        self.services_made += 1;
        ServiceId::from_bits(self.services_made)
    }

    /// Commits one entry and applies it.
    pub(crate) fn commit(&mut self, command: Command) -> CommandOutcome {
        self.position.index += 1;
        let entry = CommandEntry::new(self.now, None, command);
        let before = self.state.clone();
        let mut emitted = Vec::new();
        let (outcome, touched) =
            apply_with_events(&mut self.state, self.position, &entry, &mut emitted);
        events::check(&before, &self.state, &emitted);
        self.events.append(&mut emitted);
        check::step(&before, &self.state, &outcome, &touched);
        promises::nothing_is_given_out_twice(&self.state);
        self.promises.note_specs(&self.state);
        self.touched.dirty.add(touched.dirty);
        self.touched.nodes.extend(touched.nodes);
        if touched.capacity {
            let versions = |state: &State| -> BTreeMap<_, _> {
                state.nodes().map(|node| (node.id, node.version)).collect()
            };
            let before = versions(&before);
            let after = versions(&self.state);
            let changed = before
                .keys()
                .chain(after.keys())
                .filter(|id| before.get(id) != after.get(id));
            self.changed_nodes.extend(changed.copied());
        }
        outcome
    }

    pub(crate) fn rebalance(&self, most: usize) -> Rebalance {
        rebalance(&self.state, &self.liveness, self.now, most)
    }

    /// Returns what the leader moves by itself.
    pub(crate) fn rebalance_by_itself(&self) -> Rebalance {
        automatic(&self.state, &self.liveness, self.now, self.nodes_changed)
    }

    pub(crate) fn move_tasks(&mut self, plan: &Rebalance) -> CommandOutcome {
        self.commit(Command::MoveTasks {
            moves: plan.moves.iter().map(Relocation::as_move).collect(),
        })
    }

    fn plan_of(&self, dirty: &DirtySet) -> (Plan, SequentialIds) {
        let mut ids = self.ids.clone();
        let input = PlanInput {
            state: &self.state,
            liveness: &self.liveness,
            now: self.now,
            dirty,
        };
        let plan = plan(input, &mut ids);
        (plan, ids)
    }

    /// Plans until there is nothing left to do. That must be the case after one plan, unless the
    /// plan requests another one.
    pub(crate) fn settle(&mut self) {
        let mut may_follow = true;
        let mut again = BTreeSet::new();
        for _ in 0..PLANS_TO_REST_MAX {
            let touched = std::mem::take(&mut self.touched);
            let mut dirty = self.dirty(&touched);
            std::mem::take(&mut again)
                .into_iter()
                .for_each(|service| dirty.add_service(service));
            let (complete, ids) = self.plan_of(&DirtySet::Everything);
            if std::mem::take(&mut self.plan_everything) {
                self.wake.clone_from(&complete.wake);
            } else {
                self.check_partial_plan(&dirty, &complete);
            }
            self.ids = ids;
            self.receive_assignments(&touched.nodes);
            if complete.actions.is_empty() {
                self.observe();
                return;
            }
            assert!(
                may_follow,
                "planning does not come to rest: {:#?}\n{}",
                complete.actions,
                self.trace.join("\n")
            );
            may_follow = !complete.again.is_empty();
            again.clone_from(&complete.again);
            for entry in complete.into_entries() {
                self.execute(entry);
            }
        }
        panic!("planning does not come to rest");
    }

    /// Returns the parts of the services that are dirty according to the leader's hints.
    fn dirty(&mut self, touched: &TouchedObjects) -> DirtySet {
        let mut dirty = touched.dirty.clone();
        let due = self.wake.iter().filter(|(_, at)| **at <= self.now);
        due.for_each(|(service, _)| dirty.add_service(*service));
        let nodes = std::mem::take(&mut self.changed_nodes);
        dirty.add(slots_of_nodes(&self.state, &nodes));
        dirty.add(self.outage.changed(&self.state, &self.liveness, self.now));
        dirty
    }

    /// Checks that the hints are sufficient: nothing happens in other services and slots, and every
    /// service is woken when a time that matters to it has come.
    fn check_partial_plan(&mut self, dirty: &DirtySet, complete: &Plan) {
        let partial = if dirty.is_nothing() {
            Plan::default()
        } else {
            self.plan_of(dirty).0
        };
        assert_eq!(
            partial.actions,
            complete.actions,
            "a plan of {dirty:?} at {:?} misses something\n{}",
            self.now,
            self.trace.join("\n")
        );
        self.wake.retain(|service, _| !dirty.has_whole(*service));
        for (service, at) in partial.wake {
            let wake = self.wake.entry(service).or_insert(at);
            *wake = at.min(*wake);
        }
        for (service, at) in &complete.wake {
            let wake = self.wake.get(service);
            assert!(
                wake.is_some_and(|wake| wake <= at),
                "{service} is woken at {wake:?} and not at {at:?}"
            );
        }
    }

    fn execute(&mut self, actions: Vec<Action>) {
        let served = promises::serving(self);
        let outcome = self.commit(Command::Execute {
            term: self.position.term,
            actions: actions.clone(),
        });
        let stale: BTreeMap<u32, String> = match outcome {
            CommandOutcome::Done { .. } => BTreeMap::new(),
            CommandOutcome::Partly { stale, .. } => stale
                .into_iter()
                .map(|(at, why)| (at, why.to_string()))
                .collect(),
            CommandOutcome::Rejected(rejection) => panic!("a fresh plan was rejected: {rejection}"),
        };
        let mut trace = std::mem::take(&mut self.trace);
        for (place, action) in (0..).zip(&actions) {
            match stale.get(&place) {
                Some(why) => {
                    (self.listener)(self, Event::Stale(action, why.clone()), &mut trace);
                    panic!("a fresh plan has a stale action: {why}: {action:?}");
                }
                None => (self.listener)(self, Event::Executed(action), &mut trace),
            }
        }
        self.trace = trace;
        let mut promises = std::mem::take(&mut self.promises);
        promises.planned(self, &served);
        self.promises = promises;
    }

    fn observe(&mut self) {
        let mut promises = std::mem::take(&mut self.promises);
        promises.observe(self);
        self.promises = promises;
    }

    fn receive_assignments(&mut self, nodes: &BTreeSet<NodeId>) {
        for node in nodes {
            if !self.silent.contains(node) {
                self.agents
                    .receive_assignments(&self.state, *node, self.now);
            }
        }
    }

    /// Commits what the agents have to report, except those of silent nodes. Returns false if there
    /// is nothing.
    fn collect_reports(&mut self) -> bool {
        let nodes: Vec<NodeId> = self.state.nodes().map(|node| node.id).collect();
        let mut reports = Vec::new();
        let now = self.now;
        for node in nodes.into_iter().filter(|node| !self.silent.contains(node)) {
            reports.extend(
                self.agents
                    .reports(node, now)
                    .into_iter()
                    .map(|report| (node, report)),
            );
        }
        if reports.is_empty() {
            return false;
        }
        self.commit(Command::ReportTasks {
            reports: reports.clone(),
        });
        self.sent_reports.extend(reports.iter().cloned());
        let mut trace = std::mem::take(&mut self.trace);
        for (node, report) in &reports {
            (self.listener)(self, Event::Reported(*node, report.task_id), &mut trace);
        }
        self.trace = trace;
        true
    }

    /// Delivers a report again, as if it had been delayed or repeated on its way. `which` counts
    /// from the newest report.
    pub(crate) fn resend_report(&mut self, which: usize) {
        if let Some(report) = self.sent_reports.iter().rev().nth(which).cloned() {
            self.commit(Command::ReportTasks {
                reports: vec![report],
            });
        }
    }

    /// Runs until `end`. Agents take steps, reports are committed and plans are made, each at its
    /// time.
    pub(crate) fn run_until(&mut self, end: Timestamp) {
        loop {
            self.expire_leases();
            self.settle();
            // This includes hosts that were removed.
            let nodes = self.agents.nodes();
            for node in &nodes {
                self.agents.step(*node, self.now);
            }
            if self.collect_reports() {
                continue;
            }
            let steps = nodes.iter().filter_map(|node| self.agents.next_step(*node));
            let leases = self
                .expiries
                .values()
                .chain(self.node_expiries.values())
                .copied();
            let next = steps
                .chain(self.wake.values().copied())
                .chain(leases)
                .filter(|at| *at > self.now)
                .min();
            match next.filter(|at| *at <= end) {
                Some(at) => self.now = at,
                None => {
                    self.now = end;
                    self.expire_leases();
                    self.settle();
                    return;
                }
            }
        }
    }

    /// Reconnects a silent node. It gets its assignments and reports what the managers have missed.
    pub(crate) fn reconnect(&mut self, node: NodeId) {
        if self.state.node(node).is_none() {
            return;
        }
        self.set_liveness(node, NodeState::Ready);
        self.agents.step(node, self.now);
        self.collect_reports();
        self.settle();
        self.agents.receive_assignments(&self.state, node, self.now);
    }

    /// Elects another leader. It knows nothing of liveness, wake-up times and touched objects, so
    /// it plans everything. The nodes that it can reach renew their leases immediately.
    pub(crate) fn new_leader(&mut self) {
        self.position.term.0 += 1;
        self.wake.clear();
        self.touched = TouchedObjects::default();
        self.outage = OutageWatch::default();
        self.plan_everything = true;
        let nodes: Vec<NodeId> = self.state.nodes().map(|node| node.id).collect();
        let former = std::mem::take(&mut self.liveness);
        self.liveness.begin(self.now);
        self.nodes_changed = self.now;
        self.settle();
        for node in former.shutting_down() {
            self.liveness.set_shutting_down(*node, true);
        }
        let first_lease = lease_timing::longest_lease(&self.state, self.now);
        for node in nodes {
            if self.silent.contains(&node) {
                self.expiries.insert(node, self.now + first_lease);
            } else {
                self.reconnect(node);
            }
        }
    }
}

pub(crate) fn node_id(number: u32) -> NodeId {
    NodeId::from_bits(u128::from(number))
}

mod check {
    //! Invariants of every single entry.
    //!
    //! Planted bug: a report that moves a task's state back (caught after 5 histories, because
    //! reports arrive more than once).

    use super::*;
    use muster_types::task_state::DesiredState;

    pub(super) fn step(
        before: &State,
        after: &State,
        outcome: &CommandOutcome,
        touched: &TouchedObjects,
    ) {
        for task in before.tasks() {
            let Some(now) = after.task(task.id) else {
                assert!(
                    task.status.removed || task.node_id.is_none(),
                    "{} was forgotten too early",
                    task.id
                );
                continue;
            };
            assert!(
                now.status.state >= task.status.state,
                "{} went back",
                task.id
            );
            assert!(now.desired >= task.desired, "{} is wanted again", task.id);
            assert!(now.fence >= task.fence, "{} has an older fence", task.id);
            assert!(
                task.node_id.is_none() || now.node_id == task.node_id,
                "{} moved",
                task.id
            );
            if now != task {
                assert!(
                    touched.services.contains(&task.service_id),
                    "a change of {} was not said",
                    task.id
                );
            }
        }
        if let CommandOutcome::Rejected(_) = outcome {
            assert_eq!(
                before.services().collect::<Vec<_>>(),
                after.services().collect::<Vec<_>>()
            );
            assert_eq!(
                before.tasks().collect::<Vec<_>>(),
                after.tasks().collect::<Vec<_>>()
            );
        }
        ports_are_owned_once(after);
        touched_is_enough(before, after, touched);
    }

    fn ports_are_owned_once(state: &State) {
        let mut owners = BTreeSet::new();
        for service in state.services() {
            for port in service
                .ports
                .iter()
                .filter(|p| p.mode == muster_types::endpoint::PublishMode::Ingress)
            {
                assert!(
                    port.published != 0 && owners.insert(port.published),
                    "port {} twice",
                    port.published
                );
            }
        }
    }

    /// Checks that a manager that only sends touched objects sends everything that changed.
    fn touched_is_enough(before: &State, after: &State, touched: &TouchedObjects) {
        let view = |state: &State, node| muster_core::assign::assignments(state, node);
        for node in after
            .nodes()
            .filter(|node| !touched.nodes.contains(&node.id))
        {
            assert_eq!(
                view(before, node.id),
                view(after, node.id),
                "node {} was not touched",
                node.id
            );
        }
        if !touched.ingress {
            let view = |state: &State| muster_core::assign::ingress(state, &BTreeSet::new());
            assert_eq!(view(before), view(after));
        }
        let orders = |state: &State, node| muster_core::assign::orders(state, node);
        for node in after
            .nodes()
            .filter(|node| !touched.orders && !touched.nodes.contains(&node.id))
        {
            assert_eq!(
                orders(before, node.id),
                orders(after, node.id),
                "node {} was not touched",
                node.id
            );
        }
    }

    impl World {
        /// Checks what must hold for the whole world at any time.
        pub(crate) fn check(&self) {
            let snapshot = Snapshot::of(&self.state);
            let bytes = rmp_serde::to_vec_named(&snapshot).expect("a state can be written");
            let read: Snapshot =
                rmp_serde::from_slice(&bytes).expect("what was written can be read");
            assert_eq!(
                read.into_state().expect("a written state is whole"),
                self.state
            );
            for (node, task, fence) in self.agents.running() {
                if let Some(row) = self.state.task(task) {
                    assert_eq!(
                        (row.node_id, row.fence),
                        (Some(node), fence),
                        "{task} runs under another fence"
                    );
                }
            }
            self.no_more_than_one_sound_task_per_slot();
            self.no_address_has_two_holders();
        }

        /// Checks the addresses of tasks, services and nodes in each network.
        fn no_address_has_two_holders(&self) {
            let mut held = BTreeSet::new();
            let tasks = self.state.tasks().filter(|task| task.holds_resources());
            let of_tasks = tasks.flat_map(|task| task.addresses.clone());
            let of_services = self
                .state
                .services()
                .flat_map(|service| service.virtual_addresses.clone());
            let of_nodes = self.state.networks().flat_map(|network| {
                network.gateways.values().map(|address| NetworkAddress {
                    network_id: network.id,
                    address: *address,
                })
            });
            let of_containers = self.state.networks().flat_map(|network| {
                network.containers.iter().map(|other| NetworkAddress {
                    network_id: network.id,
                    address: other.address,
                })
            });
            let fixed = of_nodes.chain(of_containers);
            for at in of_tasks.chain(of_services).chain(fixed) {
                assert!(held.insert(at), "{at:?} has two holders");
            }
            for task in self.state.tasks().filter(|task| task.holds_resources()) {
                let networks = task.template.spec.networks.len();
                assert_eq!(task.addresses.len(), networks, "{}", task.id);
            }
        }

        /// Checks that no slot has two wanted tasks of the same version on reachable nodes. The
        /// exception is a task that is being drained or moved away, or whose host shuts down or has just returned.
        fn no_more_than_one_sound_task_per_slot(&self) {
            let mut seen = BTreeSet::new();
            for task in self.state.tasks().filter(|task| task.is_active()) {
                let away = task.node_id.is_some_and(|node| {
                    self.liveness.of(node) != NodeState::Ready
                        || self.liveness.shutting_down().contains(&node)
                        || self.state.node(node).is_none_or(|node| {
                            node.spec.availability == muster_types::node::Availability::Drain
                        })
                }) || task.moves_to.is_some()
                    || crate::absences::is_undecided(self, task);
                assert!(task.desired <= DesiredState::Running);
                if !away {
                    let place = (task.service_id, task.slot, task.template_version);
                    assert!(seen.insert(place), "{} is filled twice", task.name());
                }
            }
        }
    }
}
