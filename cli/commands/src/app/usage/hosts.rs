//! Docker's `--host` of `service create`, which adds a name to the containers' hosts file. Here,
//! `--host` is the daemon's socket for every command, and `--add-host` adds the name.

use std::ffi::OsString;

use clap::Command;
use muster_types::parse;

use super::line::{CommandLine, WordKind};

const DOCKERS: &str = "--host";
const OURS: &str = "--add-host";

/// Turns `--host NAME:ADDRESS` after `service create` into `--add-host`. `words` include the
/// binary's name.
pub(crate) fn rename(root: &Command, words: &mut [OsString]) {
    let typed: Vec<String> = words
        .iter()
        .skip(1)
        .map(|word| word.to_string_lossy().into_owned())
        .collect();
    let line = CommandLine::read(root, &typed);
    if line.path != ["service", "create"] {
        return;
    }
    for (at, (kind, word)) in line.words.iter().enumerate() {
        let place = line.places[at];
        if *kind != WordKind::Flag || place < line.begin {
            continue;
        }
        let next = match line.words.get(at + 1) {
            Some((WordKind::Value, value)) => Some(*value),
            Some(_) | None => None,
        };
        let renamed = match word.split_once('=') {
            Some((DOCKERS, value)) if is_entry(value) => format!("{OURS}={value}"),
            None if *word == DOCKERS && next.is_some_and(is_entry) => OURS.to_owned(),
            Some(_) | None => continue,
        };
        words[place + 1] = renamed.into();
    }
}

/// Returns true for a name with an address, also if one of the two is wrong. Sockets have a slash,
/// and addresses of daemons end in a port.
fn is_entry(text: &str) -> bool {
    let has_port = || {
        text.rsplit_once(':')
            .is_none_or(|(_, last)| last.parse::<u16>().is_ok())
    };
    parse::host_entry(text).is_ok()
        || !text.contains('/') && !text.starts_with("unix:") && !has_port()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::app;

    fn renamed(line: &str) -> String {
        let mut words: Vec<OsString> = line.split(' ').map(Into::into).collect();
        rename(&app::plain(), &mut words);
        words
            .iter()
            .map(|word| word.to_string_lossy())
            .collect::<Vec<_>>()
            .join(" ")
    }

    #[test]
    fn names_with_an_address_are_distinguished_from_sockets() {
        for value in ["db:10.0.0.5", "db:fd00::5", "db:host-gateway", "db:10.0.0"] {
            for separator in [" ", "="] {
                assert_eq!(
                    renamed(&format!("muster service create --host{separator}{value} a")),
                    format!("muster service create --add-host{separator}{value} a")
                );
            }
        }
        for line in [
            "muster service create --host unix:///run/m.sock a",
            "muster service create --host=/run/m.sock a",
            "muster service create --host host1:7377 a",
            "muster service create a --host db:10.0.0.5",
            "muster --host db:10.0.0.5 service create a",
            "muster service update --host db:10.0.0.5 a",
            "muster service create --host",
        ] {
            assert_eq!(renamed(line), line);
        }
    }
}
