//! A [`World`] whose leader also carries out deployments of the stack `shop`. Content is not encrypted.

use std::{collections::BTreeSet, time::Duration};

use muster_core::{
    cluster::liveness::ClusterView,
    command::{Command, StackCommand},
    plan::IdSource,
    stacks,
    stacks::{
        Conflict, DeploymentDriver, RollbackRequest, StackPlan,
        release::{DeployRequest, selection::DeploySelection},
    },
    state::CommandOutcome,
};
use muster_types::{
    cluster::ClusterSpec,
    file::{FileKind, FileSpec, SealedContent},
    id::{FileId, TaskId},
    network::NetworkSpec,
    service::{STACK_LABEL, Service},
    stack::{OnFailure, ReleaseFile, ReleaseService, RevisionStatus, Stack, StackRevision},
    task::Task,
    task_state::TaskState,
};

use crate::{
    spec,
    world::{START, World},
};

const TICK: Duration = Duration::from_millis(250);
/// No deployment of these tests takes this many ticks.
const TICKS_MAX: usize = 2_000;

/// Stands for a Compose file. A service is a name, words of [`spec::set`], and `after=NAME`. With
/// `started=NAME`, the dependency only has to be started.
#[derive(Clone, Debug, Default)]
pub(crate) struct StackFile {
    services: Vec<String>,
    secrets: Vec<(String, String)>,
    pub(crate) prunes: bool,
    pub(crate) on_failure: OnFailure,
    pub(crate) selection: DeploySelection,
}

impl StackFile {
    pub(crate) fn new(services: &[&str]) -> Self {
        services
            .iter()
            .fold(Self::default(), |file, service| file.with(service))
    }

    pub(crate) fn with(mut self, service: &str) -> Self {
        self.services.push(service.to_owned());
        self
    }

    pub(crate) fn secret(mut self, name: &str, content: &str) -> Self {
        self.secrets.push((name.to_owned(), content.to_owned()));
        self
    }

    pub(crate) fn pruning(self) -> Self {
        Self {
            prunes: true,
            ..self
        }
    }
}

fn labels() -> std::collections::BTreeMap<String, String> {
    [(STACK_LABEL.to_owned(), "shop".to_owned())].into()
}

pub(crate) fn service(line: &str) -> ReleaseService {
    let mut words = line.split_whitespace();
    let mut service = ReleaseService {
        only_started: Vec::new(),
        spec: spec::base(words.next().expect("a name")),
        depends_on: Vec::new(),
        keeps_scale: !line.contains("replicas="),
        is_unfinished: false,
    };
    service.spec.labels = labels();
    for word in words {
        if let Some(name) = word.strip_prefix("after=") {
            service.depends_on.push(name.to_owned());
        } else if let Some(name) = word.strip_prefix("started=") {
            service.depends_on.push(name.to_owned());
            service.only_started.push(name.to_owned());
        } else if word == "only-created" {
            service.spec.create_only();
        } else {
            spec::set(&mut service.spec, word);
        }
    }
    service
}

#[derive(Debug)]
struct ObjectIds(u128);

impl IdSource for ObjectIds {
    fn task_id(&mut self) -> TaskId {
        self.0 += 1;
        TaskId::from_bits(self.0)
    }
}

#[derive(Debug)]
pub(crate) struct StackWorld {
    pub(crate) world: World,
    /// The tasks that the last deployment created, in order: name, image, and the content of their secrets.
    pub(crate) started: Vec<String>,
    /// Number of commands that the drivers have proposed.
    pub(crate) commands: usize,
    pub(crate) leader_changes_at: Option<usize>,
    /// The most containers with a volume that ran at once.
    pub(crate) writers_max: usize,
    driver: DeploymentDriver,
    known: BTreeSet<TaskId>,
    ids: ObjectIds,
}

impl StackWorld {
    /// The image `broken` exits with 1, and `job-1` to `job-3` exit with 0.
    pub(crate) fn new() -> Self {
        let mut world = Self {
            world: World::new(ClusterSpec::default(), 3),
            started: Vec::new(),
            commands: 0,
            leader_changes_at: None,
            writers_max: 0,
            driver: DeploymentDriver::default(),
            known: BTreeSet::new(),
            ids: ObjectIds(1_000),
        };
        for (image, code) in [("broken", 1), ("job-1", 0), ("job-2", 0), ("job-3", 0)] {
            world.exit_code(image, code);
        }
        world
    }

    pub(crate) fn exit_code(&mut self, image: &str, code: i32) {
        let image = self
            .world
            .agents
            .images
            .entry(image.to_owned())
            .or_default();
        image.exit = Some((Duration::from_millis(600), code));
    }

    pub(crate) fn create_by_hand(&mut self, line: &str, is_of_stack: bool) {
        let mut spec = Box::new(service(line).spec);
        spec.labels.retain(|_, _| is_of_stack);
        let id = self.world.next_service_id();
        self.world.commit(Command::CreateService { id, spec });
        self.run_for(Duration::from_secs(2));
    }

    pub(crate) fn update_by_hand(&mut self, name: &str, word: &str) {
        let Service {
            id, version, spec, ..
        } = self.service(name).clone();
        let mut spec = Box::new(spec);
        spec::set(&mut spec, word);
        self.world
            .commit(Command::UpdateService { id, version, spec });
    }

    pub(crate) fn plan(&mut self, file: &StackFile) -> Result<StackPlan, Vec<Conflict>> {
        let state = &self.world.state;
        let mut request = DeployRequest {
            stack: "shop".to_owned(),
            services: file.services.iter().map(|line| service(line)).collect(),
            on_failure: file.on_failure,
            prunes: file.prunes,
            selection: file.selection.clone(),
            ..DeployRequest::default()
        };
        if file.services.iter().any(|line| line.contains("network=")) {
            request.networks.push(NetworkSpec {
                labels: labels(),
                ..NetworkSpec::new("net")
            });
        }
        for (name, content) in &file.secrets {
            let spec = FileSpec {
                kind: FileKind::Secret,
                name: name.clone(),
                labels: labels(),
                has_placeholders: false,
            };
            let content = SealedContent::new(content.clone().into_bytes());
            let same = state
                .file_named(spec.kind, name)
                .filter(|file| file.revisions[&file.newest()] == content);
            let pin = same.map(|file| file.newest_pin()).unwrap_or_else(|| {
                let pin = muster_core::stacks::release::next_pin(
                    state,
                    "shop",
                    &spec,
                    FileId::from_bits(self.ids.task_id().bits()),
                );
                request.new_contents.push((pin, content));
                pin
            });
            request.files.push(ReleaseFile { spec, pin });
        }
        stacks::plan_deploy(view(&self.world), &request, &mut self.ids)
    }

    pub(crate) fn begin(&mut self, plan: StackPlan) -> CommandOutcome {
        let begin = Box::new(plan.begin.expect("the plan changes something"));
        self.world
            .commit(Command::Stack(StackCommand::Begin(begin)))
    }

    pub(crate) fn deploy(&mut self, file: &StackFile) -> RevisionStatus {
        let plan = self.plan(file).expect("a plan");
        self.carry_out(plan)
    }

    pub(crate) fn plan_rollback(&mut self, revision: Option<u64>) -> StackPlan {
        self.plan_return(revision, false).expect("a plan")
    }

    pub(crate) fn plan_return(
        &mut self,
        revision: Option<u64>,
        restores_secrets: bool,
    ) -> Result<StackPlan, Vec<Conflict>> {
        let request = RollbackRequest {
            stack: "shop".to_owned(),
            revision,
            restores_secrets,
        };
        stacks::plan_rollback(view(&self.world), &request, &mut self.ids)
    }

    pub(crate) fn roll_back(&mut self, revision: Option<u64>) -> RevisionStatus {
        let plan = self.plan_rollback(revision);
        self.carry_out(plan)
    }

    pub(crate) fn carry_out(&mut self, plan: StackPlan) -> RevisionStatus {
        self.started.clear();
        if plan.begin.is_some() {
            let outcome = self.begin(plan);
            assert!(
                matches!(outcome, CommandOutcome::Done { .. }),
                "{outcome:?}"
            );
        }
        self.finish()
    }

    pub(crate) fn finish(&mut self) -> RevisionStatus {
        for _ in 0..TICKS_MAX {
            if !self.row().is_active() {
                self.run_for(Duration::from_secs(1));
                self.world.check();
                return self.latest().status;
            }
            self.run_for(TICK);
        }
        panic!(
            "the deployment does not finish: {:#?}",
            self.row().deployment.steps
        );
    }

    pub(crate) fn run_for(&mut self, span: Duration) {
        let end = self.world.now + span;
        while self.world.now < end {
            let elapsed = self.world.now.since(START);
            for command in self
                .driver
                .advance(view(&self.world), elapsed, &mut self.ids)
            {
                self.world.commit(Command::Stack(command));
                self.commands += 1;
                if self.leader_changes_at == Some(self.commands) {
                    self.world.new_leader();
                    self.driver = DeploymentDriver::default();
                    break;
                }
            }
            self.world.run_until(self.world.now + TICK);
            let new: Vec<&Task> = self
                .world
                .state
                .tasks()
                .filter(|task| self.known.insert(task.id))
                .collect();
            let described: Vec<String> = new.into_iter().map(|task| self.describe(task)).collect();
            self.started.extend(described);
            let writers = self.world.state.tasks().filter(|task| {
                (TaskState::Starting..=TaskState::Running).contains(&task.status.state)
                    && !task.template.spec.container.mounts.is_empty()
            });
            self.writers_max = self.writers_max.max(writers.count());
        }
    }

    fn describe(&self, task: &Task) -> String {
        let container = &task.template.spec.container;
        let pins = container.files.iter().filter_map(|mount| mount.pin);
        let contents = pins.filter_map(|pin| {
            self.world
                .state
                .file(pin.file_id)?
                .revisions
                .get(&pin.revision)
        });
        let contents =
            contents.map(|content| String::from_utf8_lossy(content.bytes()).into_owned());
        let words: Vec<String> = [task.name(), container.image.clone()]
            .into_iter()
            .chain(contents)
            .collect();
        words.join(" ")
    }

    /// Describes the tasks that run, as in `started`.
    pub(crate) fn running(&self) -> Vec<String> {
        let running = self
            .world
            .state
            .tasks()
            .filter(|task| task.status.state == TaskState::Running);
        let mut running: Vec<String> = running.map(|task| self.describe(task)).collect();
        running.sort();
        running
    }

    pub(crate) fn row(&self) -> &Stack {
        self.world.state.stack("shop").expect("the stack")
    }

    pub(crate) fn latest(&self) -> &StackRevision {
        self.row().latest().expect("a revision")
    }

    pub(crate) fn service(&self, name: &str) -> &Service {
        self.world.state.service_named(name).expect("the service")
    }

    pub(crate) fn image_of(&self, name: &str) -> &str {
        &self.service(name).spec.task.container.image
    }

    pub(crate) fn node_of(&self, name: &str) -> String {
        let task = self
            .world
            .state
            .tasks_of_service(self.service(name).id)
            .find(|task| task.is_active());
        format!(
            "n{}",
            task.and_then(|task| task.node_id).expect("a node").bits()
        )
    }

    pub(crate) fn newest_content(&self, name: &str) -> String {
        let file = self
            .world
            .state
            .file_named(FileKind::Secret, name)
            .expect("the secret");
        String::from_utf8_lossy(file.revisions[&file.newest()].bytes()).into_owned()
    }
}

fn view(world: &World) -> ClusterView<'_> {
    ClusterView {
        state: &world.state,
        liveness: world.liveness(),
        now: world.now,
    }
}
