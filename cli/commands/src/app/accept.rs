//! `--accept`, which is the same for every command that can lose data or protection.

use clap::{Arg, ArgAction, ArgMatches, Command, builder::PossibleValuesParser};
use muster_types::consent::{LossKind, LossKinds};

const ID: &str = "accept";

/// The commands that have the flag.
const COMMANDS: [&[&str]; 21] = [
    &["up"],
    &["down"],
    &["run"],
    &["restart"],
    &["stop"],
    &["start"],
    &["stack", "deploy"],
    &["stack", "rollback"],
    &["service", "create"],
    &["service", "update"],
    &["service", "scale"],
    &["service", "restart"],
    &["service", "rollback"],
    &["secret", "update"],
    &["config", "update"],
    &["route", "move"],
    &["cluster", "update"],
    &["backup-store", "update"],
    &["backup-store", "rm"],
    &["cert", "rm"],
    &["dns-zone", "rm"],
];

pub(super) fn add_to(command: Command) -> Command {
    add_below(command, &[])
}

fn add_below(command: Command, path: &[&str]) -> Command {
    if COMMANDS.contains(&path) {
        return command.arg(flag());
    }
    if !COMMANDS.iter().any(|listed| listed.starts_with(path)) {
        return command;
    }
    command.mut_subcommands(|subcommand| {
        let name = subcommand.get_name().to_owned();
        add_below(subcommand, &[path, &[name.as_str()]].concat())
    })
}

fn flag() -> Arg {
    Arg::new(ID)
        .long(ID)
        .value_name("KIND")
        .action(ArgAction::Append)
        .value_delimiter(',')
        .value_parser(PossibleValuesParser::new(LossKind::ALL.map(LossKind::name)))
        .hide_possible_values(true)
        .help_heading(None)
        .help("Go ahead despite a loss of this kind, which a rejection names")
}

/// Returns `None` for a command without the flag.
pub(super) fn read(matches: &ArgMatches) -> Option<LossKinds> {
    let mut path = Vec::new();
    let mut leaf = matches;
    while let Some((name, below)) = leaf.subcommand() {
        path.push(name);
        leaf = below;
    }
    if !COMMANDS.contains(&path.as_slice()) {
        return None;
    }
    let names: Vec<String> = leaf.get_many(ID).into_iter().flatten().cloned().collect();
    Some(LossKinds::parse(&names.join(",").to_lowercase()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_listed_command_exists() {
        let root = crate::app::plain();
        for path in COMMANDS {
            let command = path
                .iter()
                .try_fold(&root, |above, name| above.find_subcommand(name));
            let mut flags = command.into_iter().flat_map(Command::get_arguments);
            assert!(flags.any(|flag| flag.get_id() == ID), "{path:?}");
        }
    }
}
