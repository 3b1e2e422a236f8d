//! Commands about a stack, with steps that fit neither its release nor each other.

use std::sync::Arc;

use muster_core::{
    command::{BeginDeployment, HomeCommand, ReleaseSource, Schedule, StackCommand, StepEvent},
    state::{ReleasePart, State},
};
use muster_types::{
    file::{FileKind, FilePin, FileSpec, SealedContent},
    home::{MoveCause, MoveStep},
    id::{FileId, NetworkId, NodeId, RequestId, ServiceId},
    stack::{
        DeploymentStep, FailureReason, OnFailure, ReleaseFile, ReleaseService, StepAction,
        StepFailure, StepState,
    },
    version::{Revision, Version},
};
use proptest::{collection::vec, prelude::*, sample::select};

use super::{id, index, network_spec, service_spec};

const STACK: &str = "shop";

fn name() -> impl Strategy<Value = String> {
    prop_oneof![
        service_spec().prop_map(|spec| spec.name),
        network_spec().prop_map(|spec| spec.name)
    ]
}

fn pin() -> impl Strategy<Value = FilePin> {
    (0..2u128, select(vec![1, 2, u64::MAX])).prop_map(|(id, number)| FilePin {
        file_id: FileId::from_bits(id),
        revision: Revision(number),
    })
}

fn parts() -> impl Strategy<Value = Vec<ReleasePart>> {
    let service =
        (service_spec(), any::<[bool; 2]>()).prop_map(|(spec, [keeps_scale, is_unfinished])| {
            vec![ReleasePart::Service(Arc::new(ReleaseService {
                only_started: Vec::new(),
                spec,
                depends_on: Vec::new(),
                keeps_scale,
                is_unfinished,
            }))]
        });
    let file = (pin(), name()).prop_map(|(pin, name)| {
        let spec = FileSpec {
            kind: FileKind::Secret,
            name,
            labels: [].into(),
            has_placeholders: false,
        };
        vec![
            ReleasePart::File(ReleaseFile { spec, pin }),
            ReleasePart::Content(pin, SealedContent::new(vec![1])),
        ]
    });
    let network = network_spec().prop_map(|spec| vec![ReleasePart::Network(Box::new(spec))]);
    vec(prop_oneof![3 => service, 1 => file, 1 => network], 0..5).prop_map(|parts| parts.concat())
}

fn schedule() -> impl Strategy<Value = Schedule> {
    let action = select(vec![
        StepAction::VacateService,
        StepAction::PutService,
        StepAction::RestartService,
        StepAction::RestoreJob,
        StepAction::AwaitService,
        StepAction::RepinService,
        StepAction::RemoveService,
        StepAction::RemoveFile(FileKind::Secret),
        StepAction::RemoveNetwork,
    ]);
    let step =
        (name(), action, vec(0..5u32, 0..2)).prop_map(|(name, action, after)| DeploymentStep {
            name,
            action,
            after,
            state: StepState::Pending,
        });
    let network = (id().prop_map(NetworkId::from_bits), name());
    (vec(step, 0..4), prop::option::weighted(0.2, network)).prop_map(|(steps, network)| Schedule {
        networks: network.into_iter().collect(),
        steps,
        skipped_jobs: Vec::new(),
    })
}

fn failure() -> Box<StepFailure> {
    Box::new(StepFailure::new("web", FailureReason::TasksFail, ""))
}

pub(super) fn command() -> impl Strategy<Value = StackCommand> {
    let upload = || id().prop_map(RequestId::from_bits);
    let source = prop_oneof![
        3 => (prop::option::weighted(0.2, (upload(), 0..3usize)), parts())
            .prop_map(|(upload, parts)| ReleaseSource::New { upload, parts, on_failure: OnFailure::Rollback }),
        1 => (0..3u64).prop_map(ReleaseSource::Revision),
    ];
    let event = prop_oneof![
        3 => id().prop_map(|id| StepEvent::Start(ServiceId::from_bits(id))),
        1 => Just(StepEvent::Done),
        1 => Just(StepEvent::Failed(failure())),
    ];
    prop_oneof![
        1 => (upload(), parts()).prop_map(|(upload, parts)| StackCommand::Upload { upload, parts }),
        1 => upload().prop_map(|upload| StackCommand::Discard { upload }),
        4 => (index(), source, any::<bool>(), schedule()).prop_map(|(basis, source, takes_over, schedule)| {
            let stack = STACK.to_owned();
            let basis = Version(basis);
            let author = String::new();
            StackCommand::Begin(Box::new(BeginDeployment {
                stack, author, basis, source, takes_over, schedule, known_services: None,
            }))
        }),
        8 => (index(), 0..4u32, event).prop_map(|(deployment, step, event)| {
            StackCommand::Step { stack: STACK.to_owned(), deployment: Version(deployment), step, event }
        }),
        2 => (index(), any::<bool>(), prop::option::of(schedule())).prop_map(|(deployment, fails, rollback)| {
            let stack = STACK.to_owned();
            let deployment = Version(deployment);
            StackCommand::Finish { stack, deployment, failure: fails.then(failure), rollback }
        }),
        1 => Just(StackCommand::Forget { stack: STACK.to_owned() }),
        1 => home_command().prop_map(|command| StackCommand::Home { stack: STACK.to_owned(), command }),
    ]
}

fn home_command() -> impl Strategy<Value = HomeCommand> {
    prop_oneof![
        Just(HomeCommand::NoteTogether),
        (1..4_u128).prop_map(|node| HomeCommand::BeginMove {
            to: NodeId::from_bits(node),
            cause: MoveCause::Request,
            step: MoveStep::Volumes(None),
        }),
        index().prop_map(|version| HomeCommand::AdvanceMove {
            version: Version(version),
            step: MoveStep::Done,
        }),
    ]
}

/// Fills in the present deployment.
pub(super) fn inform(state: &State, command: &mut StackCommand) {
    match command {
        StackCommand::Begin(begin) => begin.basis = Version(state.applied().index),
        StackCommand::Step { deployment, .. }
        | StackCommand::Finish { deployment, .. }
        | StackCommand::NoteRoutes { deployment, .. } => {
            *deployment = state
                .stack(STACK)
                .map_or(*deployment, |stack| stack.deployment.id);
        }
        StackCommand::Upload { .. }
        | StackCommand::Discard { .. }
        | StackCommand::Home { .. }
        | StackCommand::Forget { .. } => {}
    }
}
