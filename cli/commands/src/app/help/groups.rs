//! The headings under which `muster --help` lists its commands.
//!
//! Clap has one heading for all commands. So each group is rendered as a list of its own, and the
//! lists take the place of clap's.

use clap::{Command, builder::StyledStr};

/// Each heading with its commands, in the order of the page. `deploy/package.sh` finds the commands
/// for the man pages under the headings that end in "commands".
const GROUPS: &[(&str, &[&str])] = &[
    (
        "Project commands",
        &[
            "up", "down", "ps", "logs", "run", "restart", "stop", "start",
        ],
    ),
    (
        "Application commands",
        &[
            "stack", "service", "job", "secret", "config", "image", "registry", "import",
        ],
    ),
    ("Container commands", &["exec", "cp", "port-forward"]),
    (
        "Network commands",
        &["route", "cert", "dns-zone", "address", "network"],
    ),
    (
        "Volume and backup commands",
        &["volume", "backup-store", "backup", "restore"],
    ),
    (
        "Monitoring commands",
        &["status", "dashboard", "events", "stats", "audit", "notify"],
    ),
    (
        "Cluster commands",
        &[
            "init",
            "join",
            "join-token",
            "leave",
            "node",
            "cluster",
            "rebalance",
            "recover",
        ],
    ),
    (
        "Access and key commands",
        &["context", "token", "ca", "unlock", "unlock-key"],
    ),
    (
        "Host commands",
        &["daemon", "doctor", "info", "version", "demo", "completion"],
    ),
];

/// Clap's default page, with the text of `before_help` where the list of commands would be.
const TEMPLATE: &str =
    "{about-with-newline}\n{usage-heading} {usage}\n\n{before-help}{all-args}{after-help}";

/// Returns the top-level command with its commands listed by group. `set_width` gives each list the
/// width of the page.
pub(super) fn grouped(root: Command, set_width: impl Fn(Command) -> Command) -> Command {
    let mut lists = Vec::new();
    for (heading, names) in GROUPS {
        let commands = names.iter().filter_map(|name| root.find_subcommand(name));
        let commands = commands
            .enumerate()
            .map(|(position, command)| command.clone().display_order(position));
        let group = Command::new("muster")
            .disable_help_flag(true)
            .disable_help_subcommand(true)
            .help_template("{all-args}")
            .subcommand_help_heading(*heading)
            .subcommands(commands);
        lists.push(set_width(group).render_help().ansi().to_string());
    }
    let lists = StyledStr::from(lists.join("\n").trim_end().to_owned());
    root.mut_subcommands(|command| command.hide(true))
        .override_usage("muster [OPTIONS] <COMMAND>")
        .before_help(lists)
        .help_template(TEMPLATE)
}

#[cfg(test)]
mod tests {
    use super::{
        super::{HelpLength, page},
        *,
    };
    use crate::{app, out::Screen};

    #[test]
    fn every_visible_command_is_in_exactly_one_group() {
        let root = app::plain();
        let mut visible: Vec<&str> = root
            .get_subcommands()
            .filter(|command| !command.is_hide_set())
            .map(Command::get_name)
            .collect();
        let mut listed: Vec<&str> = GROUPS
            .iter()
            .flat_map(|(_, names)| *names)
            .copied()
            .collect();
        visible.sort_unstable();
        listed.sort_unstable();
        assert_eq!(listed, visible);
    }

    #[test]
    fn the_page_lists_each_group_under_its_heading() {
        for length in [HelpLength::Short, HelpLength::Long] {
            let text = page(&[], length, Screen::Lines);
            assert!(!text.contains("\nCommands:"), "{text}");
            for (heading, names) in GROUPS {
                assert!(heading.ends_with(" commands"), "{heading}");
                let (_, below) = text.split_once(&format!("\n\n{heading}:\n")).expect(&text);
                let shown: Vec<&str> = below
                    .lines()
                    .take_while(|line| !line.is_empty())
                    .filter(|line| !line.starts_with("   "))
                    .filter_map(|line| line.split_whitespace().next())
                    .collect();
                assert_eq!(shown, *names, "{text}");
            }
        }
    }
}
