//! Commands and bindings of volumes, for any names, nodes and generations.

use muster_core::{action::Binding, command::VolumeCommand};
use muster_types::{
    id::{NodeId, UploadId, VolumeId},
    volume::{Content, Marker, VolumeCopy},
};
use proptest::prelude::*;

use super::{id, index};

fn name() -> impl Strategy<Value = String> {
    prop::sample::select(vec!["x", "y", ""]).prop_map(str::to_owned)
}

pub(super) fn bindings() -> impl Strategy<Value = Vec<Binding>> {
    let binding = (name(), id(), any::<bool>(), any::<bool>()).prop_map(
        |(name, id, is_existing, is_provisional)| Binding {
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
    let (volume, node) = (
        || id().prop_map(VolumeId::from_bits),
        || id().prop_map(NodeId::from_bits),
    );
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
        Content::New,
        Content::Reset,
        Content::Existing,
        Content::Imported(UploadId::from_bits(1)),
        Content::Marked,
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
        name().prop_map(|name| VolumeCommand::Remove { name }),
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
