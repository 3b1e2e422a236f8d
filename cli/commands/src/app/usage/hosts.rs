//! Docker's `--host` of `service create`, which adds a name to the containers' hosts file. Here,
//! `--host` is the daemon's socket for every command, and `--add-host` adds the name.

use std::ffi::OsString;

use clap::Command;
use muster_types::parse;

/// Clap's id for the image of `service create` and the words after it.
pub(super) const IMAGE_AND_ARGS: &str = "image_and_args";
const DOCKERS: &str = "--host";
const OURS: &str = "--add-host";

/// Turns `--host NAME:ADDRESS` after `service create` into `--add-host`. `words` include the
/// binary's name.
pub(crate) fn rename(root: &Command, words: &mut [OsString]) {
    let typed: Vec<String> = words
        .iter()
        .map(|word| word.to_string_lossy().into_owned())
        .collect();
    let (path, rest) = super::split_at_command(root, typed.get(1..).unwrap_or_default());
    if path != ["service", "create"] {
        return;
    }
    // A `--host` right after the command's name is not part of `rest`, because it is a global flag.
    let before_rest = &typed[..typed.len() - rest.len()];
    let start = before_rest.iter().rposition(|word| word == "create");

    let mut renamed = words.to_vec();
    for (position, word) in typed.iter().enumerate().skip(start.unwrap_or(0)) {
        let next = typed.get(position + 1);
        renamed[position] = match word.split_once('=') {
            Some((DOCKERS, value)) if is_entry(value) => format!("{OURS}={value}").into(),
            None if word == DOCKERS && next.is_some_and(|value| is_entry(value)) => OURS.into(),
            Some(_) | None => continue,
        };
    }
    if renamed == words {
        return;
    }
    // The words after the image belong to the container, and stay as they are.
    let container_words = match root.clone().try_get_matches_from(&renamed) {
        Ok(matches) => {
            let (_, create) = super::innermost(&matches);
            create.get_raw(IMAGE_AND_ARGS).map_or(0, Iterator::count)
        }
        Err(_) => 0,
    };
    let end = words.len() - container_words;
    words[..end].clone_from_slice(&renamed[..end]);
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
