//! Commands and bindings of volumes, for any names, nodes and generations.

use muster_core::{
    action::VolumeBinding,
    command::{OperationCommand, SettingsChange, StandbyCommand, VolumeCommand},
    state::{OperationFailure, OperationKind, OperationSpec, OperationStep},
};
use muster_types::{
    id::{NodeId, OperationId, StandbyId, TaskId, UploadId, VolumeId},
    standby::{LostPeriod, PromotionCause, Standby, StandbySettings},
    time::Timestamp,
    version::Version,
    volume::{ExpectedContent, Marker, VolumeCopy},
};
use proptest::prelude::*;

use super::{id, index};

fn name() -> impl Strategy<Value = String> {
    prop::sample::select(vec!["x", "y", ""]).prop_map(str::to_owned)
}

pub(super) fn bindings() -> impl Strategy<Value = Vec<VolumeBinding>> {
    let binding = (name(), id(), any::<bool>(), any::<bool>()).prop_map(
        |(name, id, is_existing, is_provisional)| VolumeBinding {
            storage: None,
            service: None,
            unsearched: None,
            name,
            id: VolumeId::from_bits(id),
            labels: Default::default(),
            is_existing,
            is_provisional,
        },
    );
    prop::collection::vec(binding, 0..2)
}

pub(super) fn command() -> impl Strategy<Value = VolumeCommand> {
    let volume = || id().prop_map(VolumeId::from_bits);
    let node = || id().prop_map(NodeId::from_bits);
    let copy = prop_oneof![
        prop::sample::select(vec![
            VolumeCopy::Unmarked,
            VolumeCopy::Unreadable,
            VolumeCopy::Remote
        ]),
        (volume(), index())
            .prop_map(|(id, generation)| VolumeCopy::Marked(Marker { id, generation })),
    ];
    let contents = vec![
        ExpectedContent::New,
        ExpectedContent::Reset,
        ExpectedContent::Existing,
        ExpectedContent::Imported(UploadId::from_bits(1)),
        ExpectedContent::Marked,
    ];
    let changes = prop::collection::vec((name(), prop::option::of(copy)), 0..3);
    prop_oneof![
        prop::sample::select(vec![VolumeCommand::Begin, VolumeCommand::Confirm]),
        (node(), changes).prop_map(|(node, changes)| VolumeCommand::Report { node, changes }),
        (volume(), name(), prop::option::of(node())).prop_map(|(id, name, node)| {
            VolumeCommand::Create {
                id,
                name,
                labels: Default::default(),
                node,
            }
        }),
        (id(), name()).prop_map(|(task, name)| VolumeCommand::KeepImageVolumes {
            task: TaskId::from_bits(task),
            volumes: [("/data".to_owned(), name)].into(),
        }),
        name().prop_map(|name| VolumeCommand::Remove { name }),
        operation().prop_map(|command| VolumeCommand::Operation(Box::new(command))),
        standby().prop_map(|command| VolumeCommand::Standby(Box::new(command))),
        (
            volume(),
            name(),
            prop::option::of(node()),
            prop::sample::select(contents)
        )
            .prop_map(|(id, name, node, content)| VolumeCommand::Replace {
                id,
                name,
                node,
                content
            }),
    ]
}

fn operation() -> impl Strategy<Value = OperationCommand> {
    use OperationStep::{Copy, Done, FinalCopy, Prepare, Stop};
    let steps = prop::sample::select(vec![Prepare, Copy, Stop, FinalCopy, Done]);
    (0..6u8, id(), prop::collection::vec(name(), 0..3), steps).prop_map(
        |(kind, node, volumes, step)| {
            let id = OperationId::from_bits(1);
            let to = NodeId::from_bits(node);
            match kind {
                0 => OperationCommand::Begin(OperationSpec {
                    id,
                    volumes,
                    kind: OperationKind::Move {
                        to,
                        is_drain: false,
                    },
                    bytes_per_second: 0,
                }),
                1 => OperationCommand::Fail {
                    id,
                    failure: OperationFailure::Cancelled,
                },
                2 => OperationCommand::BeginDefaultBackups,
                3 => OperationCommand::FollowLabels(volumes.into_iter().map(withdrawal).collect()),
                _ => OperationCommand::Advance {
                    id,
                    step,
                    output: Default::default(),
                },
            }
        },
    )
}

fn standby() -> impl Strategy<Value = StandbyCommand> {
    let marker = (id(), index()).prop_map(|(id, generation)| Marker {
        id: VolumeId::from_bits(id),
        generation,
    });
    let volumes = prop::collection::btree_map(name(), marker, 0..3);
    (0..6u8, id(), id(), index(), volumes).prop_map(|(kind, primary, node, version, volumes)| {
        let id = StandbyId::from_bits(1);
        let primary = NodeId::from_bits(primary);
        let version = Version(version);
        let settings = StandbySettings::default();
        match kind {
            0 => StandbyCommand::Put(Box::new(Standby {
                id,
                stack: "shop".to_owned(),
                primary,
                node: NodeId::from_bits(node),
                volumes,
                settings,
                fence: None,
                since: Timestamp::EPOCH,
                promotion: None,
                is_recovered: false,
            })),
            1 => StandbyCommand::Remove(id),
            2 => StandbyCommand::SetSettings { id, settings },
            3 => StandbyCommand::BeginPromotion {
                id,
                cause: PromotionCause::HostIsOff,
            },
            4 => StandbyCommand::CancelPromotion { id, version },
            _ => StandbyCommand::Promote {
                id,
                version,
                lost: LostPeriod {
                    node: primary,
                    from: Timestamp::EPOCH,
                    until: Timestamp::EPOCH,
                },
            },
        }
    })
}

fn withdrawal(volume: String) -> SettingsChange {
    SettingsChange {
        volume,
        before: None,
        after: None,
    }
}
