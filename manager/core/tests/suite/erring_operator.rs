//! An operator who runs commands at random, with hosts that lose power, states that are restored, and other clusters on
//! the same store. No task starts on older or empty data, and no last copy disappears, unless the
//! command named that loss.
//!
//! The decisions are the real ones of the core. [`site`] models the agents, and this file the manager's API.

mod site;
mod standby;

use muster_core::{
    cluster::liveness::ClusterView,
    command::{Command, OperationCommand, VolumeCommand},
    plan::IdSource,
    state::{
        BackupDemand, BackupReason, BackupStore, BackupSubject, OperationKind, OperationSpec,
        OperationStep, State, StoredBackup,
    },
    volumes,
    volumes::{
        effects,
        operations::{backups, moves::VolumeGroup, origins, origins::ListedBackup, standbys},
        removal,
    },
};
use muster_types::{
    backup::{BackupPolicy, Retention},
    file::SealedContent,
    host_storage::is_path,
    id::{NodeId, OperationId, ServiceId, UploadId, VolumeId},
    node::{Availability, NodeSpec},
    schedule::Schedule,
    service::ServiceSpec,
    volume::ExpectedContent,
};
use proptest::{
    prelude::*,
    test_runner::{TestError, TestRng, TestRunner},
};

use self::site::{HOSTS, Site, Writes};
use crate::{properties::config, spec};

/// The first name of the service's volume, the other one, and a volume that it mounts beside them.
const VOLUMES: [&str; 3] = ["db", "renamed", "log"];
const PATHS: [&str; 3] = ["/srv/db", "/srv/renamed", "/srv/log"];
const STORE: &str = "offsite";
const FOREIGN_WRITE: u32 = 0;

/// All but the first leave out one rule, to show that the operator finds its absence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Rules {
    Present,
    LatestByName,
    DisksKnowNoSuccessor,
    NoNodeIsAwaited,
    PruneUnconfirmed,
    PrimaryNeverFreezes,
    FormerPrimaryThaws,
    /// The age of a standby copy counts from the last lease, and not from the last round.
    CopiesSeemCurrent,
}

/// What the service mounts.
#[derive(Clone, Copy, Debug)]
struct Layout {
    names: [&'static str; 3],
    has_log: bool,
    has_standby: bool,
}

const ONE_VOLUME: Layout = Layout {
    names: VOLUMES,
    has_log: false,
    has_standby: false,
};

#[derive(Clone, Copy, Debug)]
enum Step {
    Deploy,
    Rename,
    Rollback,
    Remove,
    RemoveVolumes,
    Prune,
    /// The managers have not noticed the loss yet.
    LoseHostAndPrune(u32),
    Drain(u32),
    Move(u32),
    Adopt(u32),
    Reset,
    BackUp,
    RestoreVolume(u32),
    SaveState,
    RestoreState,
    LoseHost(u32),
    RemoveNode(u32),
    /// Those that the cluster does not know join it, with their disks.
    StartHosts,
    BackUpInStaging,
    BackUpInRehearsal,
    /// The host keeps running, and reaches no other.
    CutOff(u32),
    ToggleRounds,
    ToggleMaxLoss,
    Promote {
        is_host_off: bool,
    },
}

fn step() -> impl Strategy<Value = Step> {
    use Step::*;
    (1..=HOSTS).prop_flat_map(|host| {
        prop::sample::select(vec![
            Deploy,
            Deploy,
            Rename,
            Rollback,
            Remove,
            RemoveVolumes,
            Prune,
            LoseHostAndPrune(host),
            Drain(host),
            Move(host),
            Move(host),
            Move(host),
            Adopt(host),
            Reset,
            BackUp,
            RestoreVolume(host),
            SaveState,
            RestoreState,
            RestoreState,
            LoseHost(host),
            LoseHost(host),
            RemoveNode(host),
            StartHosts,
            StartHosts,
            BackUpInStaging,
            BackUpInRehearsal,
        ])
    })
}

#[derive(Clone, Debug)]
struct Backup {
    volume: String,
    owner: String,
    cluster: String,
    writes: Writes,
}

struct Operator {
    site: Site,
    rules: Rules,
    layout: Layout,
    saved: State,
    store: Vec<Backup>,
}

impl Layout {
    fn spec_with(self, volume: &str) -> ServiceSpec {
        let mut spec = spec::base("db");
        let log = self.has_log.then_some((self.names[2], "/log"));
        for (at, (name, target)) in [(volume, "/data")].into_iter().chain(log).enumerate() {
            let key = if is_path(name) { "bind" } else { "pinned" };
            spec::set(&mut spec, &format!("{key}={name}"));
            target.clone_into(&mut spec.task.container.mounts[at].target);
        }
        if self.has_standby {
            standby::add_labels(&mut spec);
        }
        spec
    }
}

impl Operator {
    fn new(rules: Rules, layout: Layout) -> Self {
        let mut site = Site::new(rules, layout.names);
        let store = BackupStore {
            name: STORE.to_owned(),
            url: "/mnt".to_owned(),
            credentials: None,
            password: SealedContent::new(Vec::new()),
            schedule: Schedule::new("@yearly", "UTC").expect("valid"),
            keep: Retention::default(),
            is_read_only: false,
            is_inherited: false,
            key_directory: String::new(),
            successor: None,
        };
        site.commit(OperationCommand::PutStore {
            store,
            is_update: false,
        });
        let mut operator = Self {
            saved: site.state.clone(),
            site,
            rules,
            layout,
            store: Vec::new(),
        };
        if layout.has_standby {
            operator.toggle_max_loss();
        }
        operator.take(Step::Deploy);
        assert!(!operator.site.containers.is_empty());
        operator.take(Step::SaveState);
        operator
    }

    fn id(&mut self) -> u128 {
        self.site.ids.task_id().bits()
    }

    /// Returns the volume that the service mounts.
    fn volume(&self) -> String {
        let service = self.site.state.service_named("db");
        let mounted =
            service.and_then(|service| volumes::of_service(&self.site.state, service).next());
        mounted.map_or(self.layout.names[0].to_owned(), |one| one.name.into_owned())
    }

    fn take(&mut self, step: Step) {
        let name = self.volume();
        let names = self.layout.names;
        let hosts = self.site.hosts.clone();
        let node_id = |host: u32| hosts[&host];
        if matches!(step, Step::Adopt(_) | Step::Reset | Step::RestoreVolume(_)) {
            if standbys::check_replacement(self.site.view(), &name).is_err() {
                return;
            }
            // These commands give up the writes of an unreachable host, and do not stop it.
            self.site.power_off_unreachable_hosts();
        }
        match step {
            Step::Deploy => self.deploy(&name),
            Step::Rename => self.deploy(names[usize::from(name == names[0])]),
            Step::Rollback => self.roll_back(),
            Step::Remove => {
                let id = self
                    .site
                    .state
                    .service_named("db")
                    .map(|service| service.id);
                id.into_iter()
                    .for_each(|id| _ = self.site.commit(Command::RemoveService { id }));
            }
            Step::RemoveVolumes => self.remove_unused_volumes(),
            Step::Prune => self.prune(),
            Step::LoseHostAndPrune(host) => {
                self.site.power_off(node_id(host));
                self.prune();
            }
            Step::Drain(host) => self.drain(node_id(host)),
            Step::Move(host) => {
                let to = node_id(host);
                let is_drain = false;
                let group = VolumeGroup::of(&self.site.state, &name).names;
                self.begin(
                    group.into_iter().collect(),
                    OperationKind::Move { to, is_drain },
                );
            }
            Step::Adopt(host) => self.replace(&name, Some(node_id(host))),
            Step::Reset => self.replace(&name, None),
            Step::BackUp => self.back_up(&name),
            Step::RestoreVolume(host) => self.restore(&name, node_id(host)),
            Step::SaveState => self.saved = self.site.state.clone(),
            Step::RestoreState => self.site.restore(self.saved.clone()),
            Step::LoseHost(host) => self.site.power_off(node_id(host)),
            Step::RemoveNode(host) => self.site.remove_node(node_id(host)),
            Step::StartHosts => self.site.start_hosts(),
            Step::BackUpInStaging => self.store.push(Backup {
                volume: name,
                owner: "a volume of staging".to_owned(),
                cluster: "staging".to_owned(),
                writes: [FOREIGN_WRITE].into(),
            }),
            Step::BackUpInRehearsal => self.rehearse(&name),
            Step::CutOff(host) => _ = self.site.off.insert(node_id(host)),
            Step::ToggleRounds => self.site.standby.are_rounds_stalled ^= true,
            Step::ToggleMaxLoss => self.toggle_max_loss(),
            Step::Promote { is_host_off } => self.promote(&name, is_host_off),
        }
        self.site.settle();
        self.site.write(self.site.running_containers());
    }

    fn deploy(&mut self, volume: &str) {
        let mut spec = Box::new(self.layout.spec_with(volume));
        let Some(service) = self.site.state.service_named("db").cloned() else {
            let id = ServiceId::from_bits(self.id());
            self.site.commit(Command::CreateService { id, spec });
            return;
        };
        spec.task.force_update = service.spec.task.force_update + 1;
        self.check_warning(&service.spec, &spec, false);
        let id = service.id;
        let version = service.version;
        self.site
            .commit(Command::UpdateService { id, version, spec });
    }

    fn roll_back(&mut self) {
        if let Some(service) = self.site.state.service_named("db").cloned()
            && let Some(previous) = &service.previous
        {
            self.check_warning(&service.spec, &previous.spec, true);
            let id = service.id;
            let version = service.version;
            self.site.commit(Command::RollbackService { id, version });
        }
    }

    /// A change that takes the service off its data says so.
    fn check_warning(&mut self, before: &ServiceSpec, after: &ServiceSpec, is_rollback: bool) {
        let is_running = self
            .site
            .containers
            .keys()
            .any(|(_, name)| *name == self.volume());
        if is_running
            && before.task.container.mounts != after.task.container.mounts
            && effects::of_change(&self.site.state, &[before], &[after], is_rollback).is_empty()
        {
            self.site
                .violate("the service leaves its data without a warning".to_owned());
        }
    }

    fn drain(&mut self, id: NodeId) {
        let Some(node) = self.site.state.node(id) else {
            return;
        };
        let is_active = node.spec.availability == Availability::Active;
        let spec = NodeSpec {
            availability: if is_active {
                Availability::Drain
            } else {
                Availability::Active
            },
            ..node.spec.clone()
        };
        let version = node.version;
        let keeps_volumes = false;
        self.site.commit(OperationCommand::Drain {
            id,
            version,
            spec,
            keeps_volumes,
        });
    }

    fn begin(&mut self, volumes: Vec<String>, kind: OperationKind) -> OperationId {
        let id = OperationId::from_bits(self.id());
        self.site.commit(OperationCommand::Begin(OperationSpec {
            id,
            volumes,
            kind,
            bytes_per_second: 0,
        }));
        id
    }

    /// Adopts the copy of a node, or resets the volume. Both name the loss of all other data.
    fn replace(&mut self, name: &str, node: Option<NodeId>) {
        let disk = node.and_then(|node| self.site.disks.get(&(node, name.to_owned())));
        let (content, writes) = match (node, disk) {
            (Some(node), Some(disk)) if !self.site.off.contains(&node) => {
                (ExpectedContent::Existing, disk.writes.clone())
            }
            (Some(_), _) => return,
            (None, _) => (ExpectedContent::Reset, Writes::new()),
        };
        // A path starts empty where it is.
        let own = self
            .site
            .state
            .volumes()
            .get(name)
            .and_then(|volume| volume.node);
        let node = node.or(own.filter(|own| is_path(name) && !self.site.off.contains(own)));
        if is_path(name) && node.is_none() {
            return;
        }
        let id = VolumeId::from_bits(self.id());
        let name = name.to_owned();
        self.site.owed.insert(name.clone(), writes);
        self.site.commit(Command::Volumes(VolumeCommand::Replace {
            id,
            name,
            node,
            content,
        }));
    }

    /// No command has named this data, so all its writes must be on another host that is on.
    fn prune(&mut self) {
        let redundant = removal::redundant_copies(self.site.view());
        let redundant: Vec<_> = redundant
            .filter(|copy| !is_path(&copy.name))
            .cloned()
            .collect();
        for copy in redundant {
            let name = &copy.name;
            let current = self
                .site
                .state
                .volumes()
                .get(name)
                .and_then(|volume| volume.node);
            let is_confirmed = current.is_some_and(|node| !self.site.off.contains(&node));
            if self.site.off.contains(&copy.node)
                || !is_confirmed && self.rules != Rules::PruneUnconfirmed
            {
                continue;
            }
            let place = (copy.node, name.clone());
            if self
                .site
                .disks
                .get(&place)
                .is_none_or(|disk| disk.marker != Some(copy.marker))
            {
                continue;
            }
            let removed = self.site.disks.remove(&place).expect("it is there");
            if !removed.writes.is_subset(&self.site.reachable(name)) {
                let node = copy.node;
                self.site.violate(format!(
                    "prune removes the last copy of {name} that is reachable, on {node}"
                ));
            }
        }
    }

    /// The command names each volume.
    fn remove_unused_volumes(&mut self) {
        for name in self.layout.names {
            let state = self.site.state.clone();
            let down = self.site.down();
            let holders: Vec<NodeId> = state.volumes().copies(name).map(|(node, _)| node).collect();
            let users = volumes::users(&state).remove(name).unwrap_or_default();
            let names = state.nodes().map(|node| (node.id, String::new())).collect();
            let is_removable = state.volumes().get(name).is_some()
                && users.services.is_empty()
                && volumes::obstacle(&state, &down, &names, name, &users).is_none()
                && holders.iter().all(|node| !self.site.off.contains(node));
            if !is_removable {
                continue;
            }
            self.site.owed.remove(name);
            for node in holders {
                self.site.remove_volume(node, name);
            }
            let name = name.to_owned();
            self.site
                .commit(Command::Volumes(VolumeCommand::Remove { name }));
        }
    }

    /// Stores a backup as the cluster with this state would, with `keep: {last: 1}`.
    fn store_backup(&mut self, state: &State, name: &str, writes: Writes) {
        let Some(volume) = state.volumes().get(name) else {
            return;
        };
        let policy = BackupPolicy {
            store: STORE.to_owned(),
            keep: Retention::parse("last=1").expect("valid"),
            ..BackupPolicy::default()
        };
        let subject = BackupSubject::Volume(name.to_owned());
        let reason = BackupReason::Demand(BackupDemand::default());
        let view = ClusterView {
            state,
            ..self.site.view()
        };
        let id = OperationId::from_bits(0);
        let part = backups::part(view, &subject, policy, None, false);
        let spec = backups::spec(id, (&subject, part), Vec::new(), reason);
        let owner = origins::owner(state, STORE, volume.id);
        if matches!(spec.kind, OperationKind::Backup { policy, .. } if !policy.keep.0.is_empty()) {
            self.store.retain(|backup| backup.owner != owner);
        }
        self.store.push(Backup {
            volume: name.to_owned(),
            owner,
            cluster: state.cluster().expect("a cluster").id.to_string(),
            writes,
        });
    }

    fn back_up(&mut self, name: &str) {
        let mut used = self
            .site
            .containers
            .iter()
            .filter(|((_, own), _)| own == name);
        if let Some(disk) = used
            .next()
            .and_then(|(_, node)| self.site.disks.get(&(*node, name.to_owned())))
        {
            self.store_backup(&self.site.state.clone(), name, disk.writes.clone());
        }
    }

    fn rehearse(&mut self, name: &str) {
        let before = self.store.len();
        self.store_backup(
            &self.site.restored(self.saved.clone()),
            name,
            [FOREIGN_WRITE].into(),
        );
        if self.store.len() <= before && self.saved.volumes().get(name).is_some() {
            self.site.violate("a rehearsal removes a backup".to_owned());
        }
    }

    /// It names the loss of the writes since the backup.
    fn restore(&mut self, name: &str, to: NodeId) {
        let stored: Vec<_> = self
            .store
            .iter()
            .filter(|backup| backup.volume == name)
            .collect();
        let listed: Vec<_> = stored
            .iter()
            .map(|backup| ListedBackup {
                owner: &backup.owner,
                cluster: &backup.cluster,
                is_dump: false,
                is_partial: false,
                has_shrunk: false,
            })
            .collect();
        let chosen = if self.rules == Rules::LatestByName {
            listed.len().checked_sub(1)
        } else {
            origins::latest(&self.site.state, name, &listed, true).ok()
        };
        let Some(writes) = chosen.map(|at| stored[at].writes.clone()) else {
            return;
        };
        let kind = OperationKind::Restore {
            others: Vec::new(),
            to,
            store: STORE.to_owned(),
            of: name.to_owned(),
            backup: StoredBackup::default(),
            key: SealedContent::new(Vec::new()),
            options: None,
        };
        let id = self.begin(vec![name.to_owned()], kind);
        self.site.uploads.insert(
            (UploadId::from_bits(id.bits()), name.to_owned()),
            writes.clone(),
        );
        let owed = self.site.owed.insert(name.to_owned(), writes);
        self.site.settle();
        if self
            .site
            .state
            .operations()
            .get(id)
            .is_none_or(|row| row.step != OperationStep::Done)
        {
            self.site
                .owed
                .insert(name.to_owned(), owed.unwrap_or_default());
        }
    }
}

/// Returns the shortest history with a violation that the operator finds.
fn search(
    rules: Rules,
    layouts: Vec<Layout>,
    runner: &mut TestRunner,
) -> Result<(), TestError<(Layout, Vec<Step>)>> {
    search_with(rules, layouts, step(), runner)
}

fn search_with(
    rules: Rules,
    layouts: Vec<Layout>,
    step: impl Strategy<Value = Step>,
    runner: &mut TestRunner,
) -> Result<(), TestError<(Layout, Vec<Step>)>> {
    let histories = (
        prop::sample::select(layouts),
        prop::collection::vec(step, 1..24),
    );
    runner.run(&histories, |(layout, steps)| {
        let mut operator = Operator::new(rules, layout);
        steps.into_iter().for_each(|step| operator.take(step));
        operator
            .site
            .violation
            .map_or(Ok(()), |what| Err(TestCaseError::fail(what)))
    })
}

#[test]
fn no_mistake_loses_data_that_its_command_did_not_name() {
    let settings = ProptestConfig {
        failure_persistence: None,
        ..config(400)
    };
    let layouts = [VOLUMES, PATHS].map(|names| {
        [false, true].map(|has_log| Layout {
            names,
            has_log,
            ..ONE_VOLUME
        })
    });
    if let Err(found) = search(
        Rules::Present,
        layouts.concat(),
        &mut TestRunner::new(settings),
    ) {
        panic!("{found}");
    }
}

#[test]
fn a_path_whose_node_follows_from_other_data_is_pinned_before_its_task_starts() {
    use Step::{Deploy, Drain, Remove, RemoveVolumes, Rename};
    let mut operator = Operator::new(
        Rules::Present,
        Layout {
            names: PATHS,
            has_log: true,
            ..ONE_VOLUME
        },
    );
    [Rename, Drain(1), Remove, RemoveVolumes, Deploy]
        .into_iter()
        .for_each(|step| operator.take(step));
    assert_eq!(operator.site.violation, None);
}

/// The second host holds the volume, and is off while the third gets a later generation. Only the second returns.
fn restore_beside_a_later_generation(rules: Rules, layout: Layout) -> Operator {
    use Step::{BackUp, LoseHost, Move, RestoreState, RestoreVolume, SaveState};
    let mut operator = Operator::new(rules, layout);
    [
        Move(2),
        BackUp,
        SaveState,
        LoseHost(2),
        RestoreVolume(3),
        LoseHost(3),
        RestoreState,
    ]
    .into_iter()
    .for_each(|step| operator.take(step));
    let second = operator.site.hosts[&2];
    operator.site.off.remove(&second);
    operator.take(Step::Deploy);
    operator
}

#[test]
fn a_copy_that_missed_its_successor_waits_for_the_other_nodes() {
    let unguarded = restore_beside_a_later_generation(Rules::NoNodeIsAwaited, ONE_VOLUME);
    assert!(
        unguarded
            .site
            .violation
            .is_some_and(|what| what.contains("starts on older data"))
    );
    for names in [VOLUMES, PATHS] {
        for way_on in [Step::Adopt(2), Step::RemoveNode(3), Step::RestoreVolume(2)] {
            let mut operator = restore_beside_a_later_generation(
                Rules::Present,
                Layout {
                    names,
                    ..ONE_VOLUME
                },
            );
            assert!(operator.site.containers.is_empty(), "{names:?}");
            operator.take(way_on);
            assert!(!operator.site.containers.is_empty(), "{names:?} {way_on:?}");
            assert_eq!(operator.site.violation, None);
        }
    }
}

#[test]
fn a_task_that_has_kept_running_through_a_restore_is_replaced_without_the_lost_nodes() {
    use Step::{Deploy, LoseHost, Move, RestoreState, SaveState};
    let mut operator = Operator::new(Rules::Present, ONE_VOLUME);
    [Move(2), SaveState, LoseHost(3), RestoreState]
        .into_iter()
        .for_each(|step| operator.take(step));
    let before = operator.site.containers.clone();
    operator.take(Deploy);
    assert!(!operator.site.containers.is_empty() && operator.site.containers != before);
}

#[test]
fn the_operator_finds_each_rule_that_is_left_out() {
    for (rules, expected) in [
        (Rules::LatestByName, "another cluster's data"),
        (Rules::DisksKnowNoSuccessor, "starts on older data"),
        (Rules::PruneUnconfirmed, "removes the last copy"),
    ] {
        let settings = ProptestConfig {
            cases: 5_000,
            max_shrink_iters: 0,
            failure_persistence: None,
            ..ProptestConfig::default()
        };
        let seeded = TestRng::deterministic_rng(settings.rng_algorithm);
        let found = search(
            rules,
            vec![ONE_VOLUME],
            &mut TestRunner::new_with_rng(settings, seeded),
        )
        .expect_err("a violation");
        assert!(found.to_string().contains(expected), "{rules:?}: {found}");
    }
}
