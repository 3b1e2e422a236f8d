//! Judges prescribed objects as a manager does so that tests show what users see.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use muster_core::services::progress::{Down, ServiceJudge, ServiceView};
use muster_proto::v1;
use muster_types::{
    id::{NodeId, ServiceId, TaskId},
    progress::{ServiceChange, ServiceOutcome, ServiceProgress},
    restart::RestartRecord,
    rollout::{PauseReason, Rollout},
    service::{JobRun, Service, ServiceSpec},
    task::{Task, Template},
    task_state::TaskState,
    time::Timestamp,
    version::{Fence, TemplateVersion, Version},
    waiting::{WaitingOn, WaitingReason},
};

use crate::view;

/// A judge and the strings that stand for ids in tests.
#[derive(Debug)]
pub(crate) struct TestJudge {
    judge: ServiceJudge,
    ids: BTreeMap<u128, String>,
}

impl TestJudge {
    pub(crate) fn new(change: ServiceChange) -> Self {
        Self {
            judge: ServiceJudge::new(change),
            ids: BTreeMap::new(),
        }
    }

    /// Returns the response of a manager that sees these objects.
    pub(crate) fn response(
        &mut self,
        seen: &v1::WatchServiceResponse,
        elapsed: Duration,
    ) -> v1::WatchServiceResponse {
        let progress = match &seen.service {
            Some(service) => self.progress(seen, service, elapsed),
            None => ServiceProgress {
                outcome: Some(ServiceOutcome::Removed),
                ..ServiceProgress::default()
            },
        };
        let mut progress = v1::ServiceProgress::from(&progress);
        for slot in &mut progress.slots {
            for id in [&mut slot.task_id, &mut slot.last_failure_id] {
                let bits = id
                    .as_ref()
                    .map(|id| id.parse::<TaskId>().expect("an id").bits());
                *id = bits.map(|bits| self.ids[&bits].clone());
            }
        }
        v1::WatchServiceResponse {
            progress: Some(progress),
            ..seen.clone()
        }
    }

    fn progress(
        &mut self,
        seen: &v1::WatchServiceResponse,
        service: &v1::Service,
        elapsed: Duration,
    ) -> ServiceProgress {
        let mut service = read_service(service);
        let mut down = Down::new();
        let tasks: Vec<Task> = seen
            .tasks
            .iter()
            .map(|task| self.read_task(task, &mut down))
            .collect();
        if service.spec.mode.is_job() {
            let finished = tasks
                .iter()
                .filter(|task| task.status.state == TaskState::Complete);
            service.run = Some(Arc::new(JobRun {
                schedule: None,
                since: service.template_version,
                started_at: service.updated_at,
                completed: finished.map(|task| task.slot).collect(),
            }));
        }
        self.judge.progress(
            &ServiceView {
                service: &service,
                tasks: tasks.iter().collect(),
                down: &down,
                has_closed_ports: !seen.closed_ports.is_empty(),
            },
            elapsed,
        )
    }

    /// Returns a number for the string that has the same order.
    fn bits(&mut self, id: &str) -> u128 {
        let mut bytes = [0; 16];
        bytes
            .iter_mut()
            .zip(id.bytes())
            .for_each(|(to, from)| *to = from);
        let bits = u128::from_be_bytes(bytes);
        self.ids.insert(bits, id.to_owned());
        bits
    }

    fn read_task(&mut self, task: &v1::Task, down: &mut Down) -> Task {
        let bits = self.bits(&task.id);
        // Tests mark single tasks, not their nodes.
        let node = task.node_id.as_ref().map(|node| {
            if task.node_down {
                NodeId::from_bits(bits)
            } else {
                NodeId::from_bits(self.bits(node))
            }
        });
        down.extend(node.filter(|_| task.node_down));
        let spec = task.spec.clone().expect("a spec");
        let reason = WaitingReason::try_from(task.waiting_reason()).ok();
        Task {
            id: TaskId::from_bits(bits),
            version: Version(task.version),
            created_at: Timestamp::from_millis(task.created_at),
            service_id: ServiceId::from_bits(1),
            service_name: task.service_name.clone(),
            slot: task
                .slot
                .clone()
                .expect("a slot")
                .try_into()
                .expect("a slot"),
            template_version: TemplateVersion(task.template_version),
            template: Arc::new(Template {
                spec: spec.try_into().expect("a spec"),
                host_ports: Vec::new(),
            }),
            node_id: node,
            fence: Fence(task.fence),
            desired: task.desired().try_into().expect("a desired state"),
            status: task
                .status
                .clone()
                .expect("a status")
                .try_into()
                .expect("a status"),
            start_after: task.start_after.map(Timestamp::from_millis),
            restarts: RestartRecord {
                failures: task.failures,
                ..RestartRecord::default()
            },
            waiting: task.waiting.as_ref().map(|_| match reason {
                Some(WaitingReason::Predecessor) => WaitingOn::Predecessor,
                Some(WaitingReason::RestartsUsedUp) => {
                    WaitingOn::RestartsUsedUp { max_attempts: 1 }
                }
                Some(_) | None => WaitingOn::NoNodes,
            }),
            moves_to: None,
            node_hostname: None,
            addresses: Vec::new(),
        }
    }
}

fn read_service(service: &v1::Service) -> Service {
    let spec: ServiceSpec = service
        .spec
        .clone()
        .expect("a spec")
        .try_into()
        .expect("a spec");
    Service {
        id: ServiceId::from_bits(1),
        version: Version(service.version),
        created_at: Timestamp::from_millis(service.created_at),
        updated_at: Timestamp::from_millis(service.updated_at),
        template: Arc::new(spec.template()),
        template_version: TemplateVersion(service.template_version),
        virtual_addresses: Vec::new(),
        previous: None,
        ports: view::service::read_ports(service.ports.clone()).expect("ports"),
        rollout: service
            .rollout
            .as_ref()
            .map(|rollout| Box::new(read_rollout(rollout))),
        run: None,
        spec,
    }
}

fn read_rollout(rollout: &v1::Rollout) -> Rollout {
    let holds = [
        PauseReason::Failure,
        PauseReason::ByHand,
        PauseReason::Canary,
    ];
    Rollout {
        hook: None,
        analysis: None,
        state: view::service::rollout_state(&rollout.state).expect("a state"),
        target: TemplateVersion(rollout.target),
        started_at: Timestamp::from_millis(rollout.started_at),
        completed_at: rollout.completed_at.map(Timestamp::from_millis),
        progressed_at: Timestamp::from_millis(rollout.progressed_at),
        done: BTreeSet::new(),
        failed: BTreeSet::new(),
        failures: Vec::new(),
        message: rollout.message.clone(),
        hold: holds
            .into_iter()
            .find(|hold| Some(hold.as_str()) == rollout.hold.as_deref()),
        trust: muster_types::rollout::RolloutConfidence::default(),
        canaries: BTreeSet::new(),
        unfit: BTreeSet::new(),
        is_over_budget: false,
    }
}
