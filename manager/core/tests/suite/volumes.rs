//! The commands of scenarios about pinned volumes.

use muster_core::{
    command::{Command, VolumeCommand},
    state::State,
    volumes::node_name,
};
use muster_types::{
    id::{NodeId, VolumeId},
    volume::{ExpectedContent, VolumeCopy},
};

pub(crate) fn command(words: &[&str]) -> Command {
    let node =
        |word: &str| NodeId::from_bits(word.trim_start_matches('n').parse().expect("a node"));
    let replace = |name: &str, node, content| VolumeCommand::Replace {
        id: VolumeId::from_bits(1),
        name: name.to_owned(),
        node,
        content,
    };
    Command::Volumes(match *words {
        ["begin"] => VolumeCommand::Begin,
        ["confirm"] => VolumeCommand::Confirm,
        ["on", name, on] => VolumeCommand::Report {
            node: node(on),
            changes: vec![(name.to_owned(), Some(VolumeCopy::Unmarked))],
        },
        ["adopt", name, on] => replace(name, Some(node(on)), ExpectedContent::Existing),
        ["reset", name] => replace(name, None, ExpectedContent::Reset),
        _ => panic!("a command about volumes: {words:?}"),
    })
}

pub(crate) fn show(state: &State) -> Vec<String> {
    let lines = state.volumes().pinned().map(|volume| {
        let node = volume
            .node
            .map_or_else(|| "no node".to_owned(), |node| node_name(state, node));
        let contested = if state.volumes().is_contested(volume) {
            ", contested"
        } else {
            ""
        };
        format!(
            "{} generation {} on {node}, {:?}{contested}",
            volume.name, volume.generation, volume.content
        )
    });
    lines.collect()
}
