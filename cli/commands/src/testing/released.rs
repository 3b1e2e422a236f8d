//! The commands and flags of released versions. Scripts use them, so none may disappear.
//!
//! Each file in `released` lists them as that version's help showed them. `<value>` marks a flag
//! that needs a value, `[value]` a switch that may have one.

use clap::{Arg, Command};

use crate::{app, flags};

const RELEASED: &[(&str, &str)] = &[("1d02680", include_str!("released/1d02680.txt"))];

#[test]
fn every_released_command_and_flag_still_exists() {
    let mut missing = Vec::new();
    for (version, listed) in RELEASED {
        let mut root = flags::alike(app::plain());
        root.build();
        let mut command = &root;
        for line in listed.lines() {
            let is_there = match line.strip_prefix("    ") {
                Some(flag) => has_flag(command, flag),
                None => match find(&root, line) {
                    Some(found) => {
                        command = found;
                        true
                    }
                    None => false,
                },
            };
            if !is_there {
                missing.push(format!("{version}: {} {}", command.get_name(), line.trim()));
            }
        }
        assert!(listed.lines().count() > 100, "{version} has a list");
    }
    assert!(missing.is_empty(), "\n{}", missing.join("\n"));
}

/// Finds the command with this path, such as `muster service create`.
fn find<'a>(root: &'a Command, path: &str) -> Option<&'a Command> {
    path.split(' ')
        .skip(1)
        .try_fold(root, |command, name| command.find_subcommand(name))
}

/// Returns whether the command has a flag such as `--detach -d [value]`, of the same kind.
fn has_flag(command: &Command, flag: &str) -> bool {
    let mut words = flag.split(' ');
    let long = words.next().and_then(|long| long.strip_prefix("--"));
    let rest: Vec<&str> = words.collect();
    let short = rest
        .iter()
        .find_map(|word| word.strip_prefix('-')?.chars().next());
    let has_names = |arg: &&Arg| {
        arg.get_long() == long && short.is_none_or(|short| arg.get_short() == Some(short))
    };
    let Some(arg) = command.get_arguments().find(has_names) else {
        return false;
    };
    let needs_value = arg
        .get_num_args()
        .is_some_and(|count| count.min_values() > 0);
    needs_value == rest.contains(&"<value>")
}
