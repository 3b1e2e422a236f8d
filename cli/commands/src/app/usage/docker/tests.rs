//! Checks the tables against the existing commands of muster and docker.

use std::collections::BTreeSet;

use clap::Command as Clap;

use super::*;
use crate::app::{self, command_line::is_called};

/// Commands in `docker --help` of docker/cli from 2026-08.
const DOCKERS: &str = "attach bake build builder checkpoint commit config container context cp \
                       create diff events exec export history image images import info inspect \
                       kill load login logout logs manifest network node pause plugin port ps \
                       pull push rename restart rm rmi run save search secret service stack start \
                       stats stop swarm system tag top unpause update version volume wait";
const SWARMS: &str = "ca init join join-token leave unlock unlock-key update";
const STACKS: &str = "config deploy ls ps rm services";
const IMAGES: &str = "build history import inspect load ls prune pull push rm save tag";
const NETWORKS: &str = "connect create disconnect inspect ls prune rm";
const FILES: &str = "create inspect ls rm";

/// Commands of muster, and the flags of the same docker commands.
const DOCKERS_FLAGS: &[(&str, &str)] = &[
    (
        "service create",
        "cap-add cap-drop config constraint container-label credential-spec d detach dns \
         dns-option dns-search endpoint-mode entrypoint e env env-file generic-resource group \
         health-cmd health-interval health-retries health-start-interval health-start-period \
         health-timeout host hostname init isolation l label limit-cpu limit-memory limit-pids \
         log-driver log-opt max-concurrent memory-swap memory-swappiness mode mount name network \
         no-healthcheck no-resolve-image oom-score-adj placement-pref p publish q quiet read-only \
         replicas replicas-max-per-node reserve-cpu reserve-memory restart-condition \
         restart-delay restart-max-attempts restart-window rollback-delay rollback-failure-action \
         rollback-max-failure-ratio rollback-monitor rollback-order rollback-parallelism secret \
         stop-grace-period stop-signal sysctl t tty ulimit update-delay update-failure-action \
         update-max-failure-ratio update-monitor update-order update-parallelism u user \
         with-registry-auth w workdir",
    ),
    (
        "service update",
        "args cap-add cap-drop config-add config-rm constraint-add constraint-rm \
         container-label-add container-label-rm credential-spec d detach dns-add dns-option-add \
         dns-option-rm dns-rm dns-search-add dns-search-rm endpoint-mode entrypoint env-add \
         env-rm force generic-resource-add generic-resource-rm group-add group-rm health-cmd \
         health-interval health-retries health-start-interval health-start-period health-timeout \
         host-add host-rm hostname image init isolation label-add label-rm limit-cpu limit-memory \
         limit-pids log-driver log-opt max-concurrent memory-swap memory-swappiness mount-add \
         mount-rm network-add network-rm no-healthcheck no-resolve-image oom-score-adj \
         placement-pref-add placement-pref-rm publish-add publish-rm q quiet read-only replicas \
         replicas-max-per-node reserve-cpu reserve-memory restart-condition restart-delay \
         restart-max-attempts restart-window rollback rollback-delay rollback-failure-action \
         rollback-max-failure-ratio rollback-monitor rollback-order rollback-parallelism \
         secret-add secret-rm stop-grace-period stop-signal sysctl-add sysctl-rm t tty ulimit-add \
         ulimit-rm update-delay update-failure-action update-max-failure-ratio update-monitor \
         update-order update-parallelism u user with-registry-auth w workdir",
    ),
    ("service ls", "f filter format q quiet"),
    ("service ps", "f filter format no-resolve no-trunc q quiet"),
    (
        "service logs",
        "details f follow no-resolve no-task-ids no-trunc raw since n tail t timestamps",
    ),
    ("service inspect", "f format pretty"),
    ("service rollback", "d detach q quiet"),
    ("stack config", "c compose-file skip-interpolation"),
    (
        "stack deploy",
        "c compose-file d detach prune q quiet resolve-image with-registry-auth",
    ),
    ("stack ls", "format"),
    ("stack ps", "f filter format no-resolve no-trunc q quiet"),
    ("stack rm", "detach"),
    ("stack services", "f filter format q quiet"),
    ("service scale", "d detach"),
    ("node ls", "f filter format q quiet"),
    ("node ps", "f filter format no-resolve no-trunc q quiet"),
    ("node inspect", "f format pretty"),
    ("node rm", "f force"),
    ("node update", "availability label-add label-rm role"),
    (
        "network create",
        "attachable aux-address config-from config-only d driver gateway ingress internal \
         ip-range ipam-driver ipam-opt ipv4 ipv6 label o opt scope subnet",
    ),
    (
        "network connect",
        "alias driver-opt gw-priority ip ip6 link link-local-ip",
    ),
    ("network disconnect", "f force"),
    ("network ls", "f filter format no-trunc q quiet"),
    ("network inspect", "f format v verbose"),
    ("network prune", "f filter force"),
    ("network rm", "f force"),
    ("secret create", "d driver l label template-driver"),
    ("secret inspect", "f format pretty"),
    ("secret ls", "f filter format q quiet"),
    ("config create", "l label template-driver"),
    ("config inspect", "f format pretty"),
    ("config ls", "f filter format q quiet"),
    (
        "init",
        "advertise-addr autolock availability cert-expiry data-path-addr data-path-port \
         default-addr-pool default-addr-pool-mask-length dispatcher-heartbeat external-ca \
         force-new-cluster listen-addr max-snapshots snapshot-interval task-history-limit",
    ),
    (
        "join",
        "advertise-addr availability data-path-addr listen-addr token",
    ),
    ("join-token", "q quiet rotate"),
    ("leave", "f force"),
    (
        "cluster update",
        "autolock cert-expiry dispatcher-heartbeat external-ca max-snapshots snapshot-interval \
         task-history-limit",
    ),
    (
        "ca",
        "ca-cert ca-key cert-expiry d detach external-ca q quiet rotate",
    ),
    ("info", "f format"),
    ("version", "f format"),
];

fn find<'a>(root: &'a Clap, path: &str) -> Option<&'a Clap> {
    path.split_whitespace()
        .try_fold(root, |command, word| command.find_subcommand(word))
}

fn has_flag(command: &Clap, flag: &str) -> bool {
    let letter = flag.chars().next().filter(|_| flag.chars().count() == 1);
    command
        .get_arguments()
        .any(|arg| is_called(arg, flag) || letter.is_some() && arg.get_short() == letter)
}

/// Returns the commands and flags that a message names in backticks although they do not exist.
fn wrong(root: &Clap, text: &str) -> Vec<String> {
    let quoted = text.split('`').skip(1).step_by(2);
    quoted
        .filter(|quoted| quoted.starts_with("muster "))
        .filter_map(|quoted| wrong_line(root, &quoted[7..]))
        .collect()
}

fn wrong_line(root: &Clap, line: &str) -> Option<String> {
    let mut command = root;
    for (at, word) in line.split_whitespace().enumerate() {
        match (word.strip_prefix("--"), command.find_subcommand(word)) {
            (Some(flag), _) if has_flag(command, flag) => {}
            (None, Some(below)) => command = below,
            // The word is an argument.
            (None, None) if at > 0 && !command.has_subcommands() => {}
            _ => return Some(format!("muster {line}: {word}")),
        }
    }
    None
}

#[test]
fn every_equivalent_exists() {
    let root = app::plain();
    let mut wrongs = Vec::new();
    let mut check = |of: &[&str], here: Equivalent| match here {
        Command(line) => wrongs.extend(wrong_line(&root, line)),
        Missing(text) => wrongs.extend(wrong(&root, text)),
        Flag(flag) => {
            for command in of {
                let command =
                    find(&root, command).unwrap_or_else(|| panic!("{command} is no command"));
                if !has_flag(command, flag) && !has_flag(command, &format!("{flag}-add")) {
                    wrongs.push(format!("{}: --{flag}", command.get_name()));
                }
            }
        }
    };
    COMMANDS.iter().for_each(|(_, here)| check(&[], *here));
    for (of, flags) in FLAGS {
        flags.iter().for_each(|(_, here)| check(of, *here));
    }
    assert_eq!(wrongs, Vec::<String>::new());
}

#[test]
fn a_line_that_does_not_exist_is_found() {
    let root = app::plain();
    for line in [
        "nope",
        "service nope",
        "service create --nope",
        "node update --availability drain --nope self",
    ] {
        assert!(wrong_line(&root, line).is_some(), "{line}");
    }
    assert_eq!(
        wrong(&root, "use `docker ps`, `muster node ls` or `muster nope`"),
        ["muster nope: nope"]
    );
}

/// The test also fails if the table has an entry for a command that muster has.
#[test]
fn every_docker_command_has_an_entry() {
    let root = app::plain();
    let below = |group: &'static str, commands: &'static str| {
        let commands = commands.split_whitespace();
        commands.map(move |command| format!("{group} {command}"))
    };
    let all = DOCKERS.split_whitespace().map(str::to_owned);
    let all = all.chain(below("swarm", SWARMS));
    let all = all.chain(below("secret", FILES));
    let all = all.chain(below("config", FILES));
    for typed in all
        .chain(below("network", NETWORKS))
        .chain(below("image", IMAGES))
        .chain(below("stack", STACKS))
    {
        let words: Vec<&str> = typed.split(' ').collect();
        assert!(
            find(&root, &typed).is_some() != command(&words).is_some(),
            "{typed}"
        );
    }
}

#[test]
fn every_swarm_flag_has_an_entry() {
    let root = app::plain();
    for (path, flags) in DOCKERS_FLAGS {
        let command = find(&root, path).unwrap_or_else(|| panic!("{path} is no command"));
        let path: Vec<String> = path.split(' ').map(str::to_owned).collect();
        for typed in flags.split_whitespace() {
            let is_there = has_flag(command, typed) || typed == "host";
            assert!(
                is_there || flag(&path, typed).is_some(),
                "{path:?} --{typed}"
            );
        }
    }
}

#[test]
fn the_tables_have_no_duplicates_and_no_flags_of_muster() {
    let root = app::plain();
    let names: BTreeSet<&str> = COMMANDS.iter().map(|(docker, _)| *docker).collect();
    assert_eq!(names.len(), COMMANDS.len());
    let mut known = BTreeSet::new();
    for (of, flags) in FLAGS {
        for path in *of {
            let command = find(&root, path).unwrap_or_else(|| panic!("{path} is no command"));
            for (flag, _) in *flags {
                assert!(known.insert((path, flag)), "{path} --{flag} is there twice");
                assert!(!has_flag(command, flag), "{path} --{flag} exists");
            }
        }
    }
}
