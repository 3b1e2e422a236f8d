//! Fits messages to the machine at which the user is, and to the options that the user has typed.
//!
//! The managers write their advice for a user at a manager's socket. Without the typed `--context` or `-p`, such a
//! command would reach another cluster or another project.

use muster_proto::metadata::{NEXT_MANAGER_METADATA, NO_MANAGER_METADATA};

use crate::error::Error;

/// The commands that Docker Compose has under the same names, and that know the project.
pub(crate) const PROJECT_COMMANDS: [&str; 10] = [
    "up", "down", "ps", "logs", "exec", "run", "restart", "stop", "start", "cp",
];
/// These commands are for one machine, which need not be the one that the typed command has reached.
const HOST_COMMANDS: [&str; 14] = [
    "completion",
    "context",
    "daemon",
    "demo",
    "doctor",
    "image load",
    "init",
    "join",
    "leave",
    "network connect",
    "network disconnect",
    "recover",
    "restore",
    "unlock",
];
/// The words with which a message sends the user to another machine, right after a command.
const OTHER_PLACES: [&str; 3] = [" there", " on ", " once on "];
const QUOTED_COMMAND: &str = "`muster ";

/// The default is a user at the daemon's host who has typed no such option.
#[derive(Clone, Debug, Default)]
pub struct Audience {
    /// The typed options that choose the cluster, such as `--context prod`.
    pub cluster_options: Option<String>,
    /// The typed options that choose the project, such as `-p staging`.
    pub project_options: Option<String>,
    pub remote: Option<RemoteDaemon>,
}

/// The daemon of a command, if it is on another machine.
#[derive(Clone, Debug)]
pub struct RemoteDaemon {
    pub address: String,
    pub context: Option<String>,
    /// Whether the command is about that host, and not about its cluster.
    pub is_subject: bool,
}

/// Returns whether a command line, without the binary's name, is one of these commands.
fn is_one_of(line: &str, commands: &[&str]) -> bool {
    let mut rests = commands
        .iter()
        .filter_map(|command| line.strip_prefix(command));
    rests.any(|rest| rest.is_empty() || rest.starts_with(' '))
}

/// Returns whether a command line, without the binary's name, is about a single machine.
pub(crate) fn is_host_command(line: &str) -> bool {
    is_one_of(line, &HOST_COMMANDS)
}

impl Audience {
    /// Adds the typed options to the commands that a message quotes.
    #[must_use]
    pub fn addressed(&self, message: &str) -> String {
        let mut pieces = message.split(QUOTED_COMMAND);
        let mut addressed = pieces.next().unwrap_or_default().to_owned();
        for piece in pieces {
            addressed.push_str(QUOTED_COMMAND);
            if let Some((line, after)) = piece.split_once('`') {
                for options in self.options_for(line, after) {
                    addressed.push_str(options);
                    addressed.push(' ');
                }
            }
            addressed.push_str(piece);
        }
        addressed
    }

    /// `after` is the part of the message that follows the command `line`.
    fn options_for(&self, line: &str, after: &str) -> Vec<&str> {
        let is_elsewhere = OTHER_PLACES.iter().any(|place| after.starts_with(place));
        if is_elsewhere || is_host_command(line) || line.starts_with('-') {
            return Vec::new();
        }
        let mut options = Vec::new();
        options.extend(self.cluster_options.as_deref());
        let names_project = line.split(' ').any(|word| word == "-p");
        if is_one_of(line, &PROJECT_COMMANDS) && !names_project {
            options.extend(self.project_options.as_deref());
        }
        options
    }

    /// Returns the message to print for an error, if any.
    pub(super) fn error_message(&self, error: &Error) -> Option<String> {
        let (Some(remote), Error::Rejected(status)) = (&self.remote, error) else {
            return error.shown();
        };
        let address = &remote.address;
        if remote.is_subject {
            return Some(format!("muster: on {address}: {error}"));
        }
        let marks = status.metadata();
        if !marks.contains_key(NO_MANAGER_METADATA) || marks.contains_key(NEXT_MANAGER_METADATA) {
            return error.shown();
        }
        // The daemon's own advice is for a user at its host.
        let next_step = match &remote.context {
            Some(name) => format!(
                "point the context to a manager with `muster context update {name} ADDRESS`"
            ),
            None => "name a manager with --host".to_owned(),
        };
        Some(format!(
            "muster: there is no working manager at {address}; see the state of that host with `muster info`, or \
             {next_step}"
        ))
    }
}

#[cfg(test)]
mod tests {
    use tonic::{Status, metadata::MetadataValue};

    use super::*;

    fn laptop(is_subject: bool) -> Audience {
        Audience {
            cluster_options: Some("--context prod".to_owned()),
            project_options: Some("-p staging".to_owned()),
            remote: Some(RemoteDaemon {
                address: "ssh://host1".to_owned(),
                context: Some("prod".to_owned()),
                is_subject,
            }),
        }
    }

    #[test]
    fn quoted_commands_reach_the_cluster_and_the_project_of_the_typed_one() {
        for (message, expected) in [
            (
                "run `muster volume rm db`",
                "run `muster --context prod volume rm db`",
            ),
            (
                "`muster down` or `muster join-token worker`",
                "`muster --context prod -p staging down` or `muster --context prod join-token worker`",
            ),
            (
                "run `muster up -p shop`",
                "run `muster --context prod up -p shop`",
            ),
        ] {
            assert_eq!(laptop(false).addressed(message), expected);
            assert_eq!(laptop(false).addressed(expected), expected);
            assert_eq!(Audience::default().addressed(message), message);
        }
    }

    #[test]
    fn commands_for_another_machine_stay_as_they_are() {
        for message in [
            "run `muster leave --force` and join again",
            "run `muster up` once on that node",
            "run `muster status` there",
        ] {
            assert_eq!(laptop(false).addressed(message), message);
        }
    }

    #[test]
    fn a_remote_host_without_a_manager_does_not_advise_a_new_cluster() {
        let mut status =
            Status::failed_precondition("this host is in no cluster; start one with `muster init`");
        status
            .metadata_mut()
            .insert(NO_MANAGER_METADATA, MetadataValue::from_static("1"));
        let error = Error::from(status);
        let message = |audience: Audience| audience.error_message(&error).unwrap();
        let remote = message(laptop(false));
        assert!(
            remote.contains("`muster context update prod ADDRESS`"),
            "{remote}"
        );
        assert!(!remote.contains("init"), "{remote}");
        assert!(message(laptop(true)).starts_with("muster: on ssh://host1: this host is"));
        assert!(message(Audience::default()).ends_with("`muster init`"));
    }
}
