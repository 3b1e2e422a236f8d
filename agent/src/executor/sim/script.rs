//! Parses the script of a simulated container from its environment.
//!
//! | entry | meaning |
//! |---|---|
//! | `MUSTER_SIM_FETCH_MS=N` | fetching the image takes N ms |
//! | `MUSTER_SIM_PREPARE_MS=N` | preparing takes N ms |
//! | `MUSTER_SIM_PREPARE_ERROR=TEXT` | preparing is rejected with this text |
//! | `MUSTER_SIM_START_MS=N` | starting takes N ms |
//! | `MUSTER_SIM_START_ERROR=TEXT` | starting is rejected with this text |
//! | `MUSTER_SIM_START_FAILURE=TEXT` | each start fails with this text, as an error worth a retry |
//! | `MUSTER_SIM_EXIT=CODE@MS` | the container exits by itself, MS after its start |
//! | `MUSTER_SIM_EXIT=oom@MS` | the container is killed for lack of memory, MS after its start |
//! | `MUSTER_SIM_HEALTH=pass@MS` | commands in the container fail until MS after its start |
//! | `MUSTER_SIM_HEALTH=fail` | commands in the container always fail |
//! | `MUSTER_SIM_HEALTH=fail@MS` | commands in the container fail from MS after its start on |
//! | `MUSTER_SIM_HEALTH=hang@MS` | commands that begin earlier than MS after the start never exit |
//! | `MUSTER_SIM_STOP_MS=N` | the container exits with 0, N ms after the stop signal |
//! | `MUSTER_SIM_LOG=LINE` | the container logs this line at its start; can be repeated |
//! | `MUSTER_SIM_ADDRESS=IP` | address of the container; without it, the container has none |

use std::{net::IpAddr, str::FromStr};

use crate::executor::Exit;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum HealthScript {
    #[default]
    Passes,
    Fails,
    /// Milliseconds after the start.
    PassesFrom(u64),
    FailsFrom(u64),
    HangsUntil(u64),
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Script {
    pub(super) fetch_ms: u64,
    pub(super) prepare_ms: u64,
    pub(super) prepare_error: Option<String>,
    pub(super) start_ms: u64,
    pub(super) start_error: Option<String>,
    pub(super) start_failure: Option<String>,
    /// Milliseconds after the start.
    pub(super) exit: Option<(u64, Exit)>,
    pub(super) health: HealthScript,
    pub(super) stop_ms: u64,
    pub(super) log: Vec<String>,
    pub(super) address: Option<IpAddr>,
}

const PREFIX: &str = "MUSTER_SIM_";

impl Script {
    pub(super) fn parse(env: &[String]) -> Result<Self, String> {
        let mut script = Self::default();
        for entry in env {
            let Some((name, value)) = entry
                .strip_prefix(PREFIX)
                .and_then(|entry| entry.split_once('='))
            else {
                continue;
            };
            script
                .set(name, value)
                .ok_or_else(|| format!("the simulation does not understand {entry}"))?;
        }
        Ok(script)
    }

    fn set(&mut self, name: &str, value: &str) -> Option<()> {
        match name {
            "FETCH_MS" => self.fetch_ms = read(value)?,
            "PREPARE_MS" => self.prepare_ms = read(value)?,
            "PREPARE_ERROR" => self.prepare_error = Some(value.to_owned()),
            "START_MS" => self.start_ms = read(value)?,
            "START_ERROR" => self.start_error = Some(value.to_owned()),
            "START_FAILURE" => self.start_failure = Some(value.to_owned()),
            "EXIT" => self.exit = Some(exit(value)?),
            "HEALTH" => self.health = health(value)?,
            "STOP_MS" => self.stop_ms = read(value)?,
            "LOG" => self.log.push(value.to_owned()),
            "ADDRESS" => self.address = Some(read(value)?),
            _ => return None,
        }
        Some(())
    }
}

fn read<T: FromStr>(text: &str) -> Option<T> {
    text.parse().ok()
}

fn exit(text: &str) -> Option<(u64, Exit)> {
    let (how, after_ms) = text.split_once('@')?;
    let exit = match how {
        "oom" => Exit {
            oom_killed: true,
            ..Exit::new(137)
        },
        code => Exit::new(read(code)?),
    };
    Some((read(after_ms)?, exit))
}

fn health(text: &str) -> Option<HealthScript> {
    match text.split_once('@') {
        None if text == "fail" => Some(HealthScript::Fails),
        Some(("pass", ms)) => read(ms).map(HealthScript::PassesFrom),
        Some(("fail", ms)) => read(ms).map(HealthScript::FailsFrom),
        Some(("hang", ms)) => read(ms).map(HealthScript::HangsUntil),
        None | Some(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(env: &[&str]) -> Result<Script, String> {
        Script::parse(
            &env.iter()
                .map(|entry| (*entry).to_owned())
                .collect::<Vec<_>>(),
        )
    }

    #[test]
    fn entries_of_others_are_left_alone() {
        assert_eq!(parse(&["PATH=/bin", "MUSTER=1"]), Ok(Script::default()));
    }

    #[test]
    fn table() {
        let script = parse(&[
            "MUSTER_SIM_EXIT=oom@5",
            "MUSTER_SIM_HEALTH=fail@7",
            "MUSTER_SIM_LOG=a=b",
        ])
        .unwrap();
        assert_eq!(
            script.exit,
            Some((
                5,
                Exit {
                    oom_killed: true,
                    ..Exit::new(137)
                }
            ))
        );
        assert_eq!(script.health, HealthScript::FailsFrom(7));
        assert_eq!(script.log, ["a=b"]);
    }

    #[test]
    fn a_misspelt_entry_is_rejected() {
        for entry in [
            "MUSTER_SIM_EXIT=1",
            "MUSTER_SIM_HEALTH=maybe",
            "MUSTER_SIM_STOPMS=1",
            "MUSTER_SIM_STOP_MS=-1",
        ] {
            assert_eq!(
                parse(&[entry]),
                Err(format!("the simulation does not understand {entry}"))
            );
        }
    }
}
