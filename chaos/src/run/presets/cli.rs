//! Runs the command line of the `muster` under test and classifies its responses for a client that
//! must not make assumptions.

use std::{
    collections::BTreeMap,
    path::PathBuf,
    process::{Output, Stdio},
    sync::Arc,
    time::Duration,
};

use anyhow::{Context, bail, ensure};
use serde_json::Value;
use tokio::{
    process::Command,
    runtime::{Builder, Runtime},
    signal::unix::{SignalKind, signal},
    sync::watch,
    time::timeout,
};

use crate::{
    history::Progress,
    model::{Env, Write, WriteError},
};

/// Maximum time for a command, after which its outcome is unknown. Longer than the command's own
/// timeout.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(150);
/// Exit code for a command line that `muster` does not understand. This is a bug in this crate,
/// not in the cluster.
const EXIT_USAGE: i32 = 2;
/// Maximum number of services in one `inspect` so that command lines do not grow without limit.
const INSPECTED_AT_ONCE: usize = 50;
const INTERRUPTED: &str = "interrupted by a signal; the daemons were killed";

#[derive(Clone, Debug)]
pub(super) struct MusterCli {
    pub binary: PathBuf,
    pub socket: PathBuf,
    pub runner: Arc<CommandRunner>,
}

/// Runs commands with a timeout. After SIGINT or SIGTERM they all fail, so the run stops and kills its daemons.
#[derive(Debug)]
pub(super) struct CommandRunner {
    runtime: Runtime,
    interrupted: watch::Receiver<bool>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum CommandOutcome {
    Done(String),
    Rejected(WriteError, String),
    Unknown(String),
}

/// A line of `service ls`.
#[derive(Clone, Debug)]
pub(super) struct ServiceRow {
    pub name: String,
    /// Running and wanted tasks, such as `1/1`.
    pub replicas: String,
}

impl CommandRunner {
    pub(super) fn new() -> anyhow::Result<Self> {
        let runtime = Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()?;
        let (notify, interrupted) = watch::channel(false);
        for kind in [SignalKind::interrupt(), SignalKind::terminate()] {
            let _context = runtime.enter();
            let mut signal = signal(kind)?;
            let notify = notify.clone();
            runtime.spawn(async move {
                signal.recv().await;
                notify.send_replace(true);
            });
        }
        Ok(Self {
            runtime,
            interrupted,
        })
    }

    pub(super) fn ensure_not_interrupted(&self) -> anyhow::Result<()> {
        ensure!(!*self.interrupted.borrow(), INTERRUPTED);
        Ok(())
    }

    /// Returns `None` after the timeout.
    fn output(&self, command: &mut Command) -> anyhow::Result<Option<Output>> {
        let mut interrupted = self.interrupted.clone();
        let program = PathBuf::from(command.as_std().get_program());
        command.stdin(Stdio::null()).kill_on_drop(true);
        self.runtime.block_on(async {
            tokio::select! {
                biased;
                _ = interrupted.wait_for(|interrupted| *interrupted) => bail!(INTERRUPTED),
                output = timeout(RESPONSE_TIMEOUT, command.output()) => {
                    let failure = || format!("cannot run {}", program.display());
                    output.ok().transpose().with_context(failure)
                }
            }
        })
    }
}

impl MusterCli {
    pub(super) fn write(&self, service: &str, write: &Write) -> anyhow::Result<CommandOutcome> {
        match write {
            // The tasks of the service fail whenever the daemon dies. This must neither undo an
            // update nor slow down what follows.
            Write::Create => {
                let flags = [
                    "--detach",
                    "--replicas",
                    "1",
                    "--restart-delay",
                    "100ms",
                    "--update-failure-action",
                    "continue",
                ];
                let create = ["service", "create", "--name", service];
                self.run(&[&create[..], &flags[..], &["sim:1"]].concat())
            }
            Write::SetEnv { key, value } => {
                let pair = format!("{key}={value}");
                self.run(&["service", "update", "--detach", "--env-add", &pair, service])
            }
            Write::Remove => self.run(&["service", "rm", service]),
        }
    }

    /// Returns the progress of this manager's own copy of the state, without querying another
    /// manager.
    pub(super) fn copy(&self) -> anyhow::Result<Progress> {
        let shown = self.query(&["info", "--state-digest", "--format", "json"])?;
        let object = objects(&shown)?.pop().context("`info` shows nothing")?;
        let applied = object
            .pointer("/State/AppliedIndex")
            .and_then(Value::as_u64);
        let applied = applied.with_context(|| format!("no applied index in {object}"))?;
        Ok(Progress {
            applied,
            digest: text(&object, "/State/Digest")?,
        })
    }

    pub(super) fn list(&self) -> anyhow::Result<Vec<ServiceRow>> {
        let rows = objects(&self.query(&["service", "ls", "--format", "json"])?)?;
        rows.iter()
            .map(|row| {
                Ok(ServiceRow {
                    name: text(row, "/Name")?,
                    replicas: text(row, "/Replicas")?,
                })
            })
            .collect()
    }

    /// Returns all services with their environment.
    pub(super) fn services(&self) -> anyhow::Result<BTreeMap<String, Env>> {
        let names: Vec<String> = self.list()?.into_iter().map(|listed| listed.name).collect();
        let mut services = BTreeMap::new();
        for names in names.chunks(INSPECTED_AT_ONCE) {
            let inspect = ["service", "inspect", "--format", "json"].into_iter();
            let output = self.query(
                &inspect
                    .chain(names.iter().map(String::as_str))
                    .collect::<Vec<_>>(),
            )?;
            for service in objects(&output)? {
                services.insert(text(&service, "/Spec/Name")?, env(&service)?);
            }
        }
        ensure!(
            names.len() == services.len(),
            "`service ls` names {} services, inspect {}",
            names.len(),
            services.len()
        );
        Ok(services)
    }

    /// Runs a command that must succeed and returns its output.
    pub(super) fn query(&self, args: &[&str]) -> anyhow::Result<String> {
        match self.run(args)? {
            CommandOutcome::Done(output) => Ok(output),
            CommandOutcome::Rejected(_, text) | CommandOutcome::Unknown(text) => {
                bail!("`muster {}` failed: {text}", args.join(" "))
            }
        }
    }

    pub(super) fn run(&self, args: &[&str]) -> anyhow::Result<CommandOutcome> {
        let mut command = Command::new(&self.binary);
        command
            .arg("--host")
            .arg(format!("unix://{}", self.socket.display()))
            .args(args);
        let Some(output) = self.runner.output(&mut command)? else {
            return Ok(CommandOutcome::Unknown(format!(
                "no response within {RESPONSE_TIMEOUT:?}"
            )));
        };
        let errors = String::from_utf8_lossy(&output.stderr).trim().to_owned();
        match output.status.code() {
            Some(0) => Ok(CommandOutcome::Done(
                String::from_utf8(output.stdout).context("the output is not UTF-8")?,
            )),
            Some(EXIT_USAGE) => bail!("`muster {}` is not understood: {errors}", args.join(" ")),
            Some(_) | None => Ok(failure(errors)),
        }
    }
}

/// Classifies an error message. Only messages that prove that nothing changed count as rejections.
fn failure(text: String) -> CommandOutcome {
    let rejections = [
        ("exists already", WriteError::Exists),
        ("no service ", WriteError::Missing),
        ("no such service", WriteError::Missing),
        ("cannot reach the muster daemon", WriteError::Other),
        ("has changed since it was read", WriteError::Other),
    ];
    match rejections
        .into_iter()
        .find(|(words, _)| text.contains(words))
    {
        Some((_, rejection)) => CommandOutcome::Rejected(rejection, text),
        None => CommandOutcome::Unknown(text),
    }
}

/// Parses the output of the commands, which print objects or lists of objects one after the other.
fn objects(output: &str) -> anyhow::Result<Vec<Value>> {
    let mut objects = Vec::new();
    for value in serde_json::Deserializer::from_str(output).into_iter::<Value>() {
        match value.context("the output is not JSON")? {
            Value::Array(items) => objects.extend(items),
            value => objects.push(value),
        }
    }
    Ok(objects)
}

fn text(object: &Value, pointer: &str) -> anyhow::Result<String> {
    let text = object.pointer(pointer).and_then(Value::as_str);
    text.map(str::to_owned)
        .with_context(|| format!("no {pointer} in {object}"))
}

fn env(service: &Value) -> anyhow::Result<Env> {
    let pairs = match service.pointer("/Spec/TaskTemplate/ContainerSpec/Env") {
        None => return Ok(Env::new()),
        Some(pairs) => pairs
            .as_array()
            .with_context(|| format!("Env is not a list in {service}"))?,
    };
    let pair = |pair: &Value| {
        let (key, value) = pair.as_str()?.split_once('=')?;
        Some((key.to_owned(), value.to_owned()))
    };
    pairs
        .iter()
        .map(|text| pair(text).with_context(|| format!("not KEY=value: {text}")))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_clear_rejection_counts_as_one() {
        let rejection = |text: &str| match failure(text.to_owned()) {
            CommandOutcome::Rejected(rejection, _) => Some(rejection),
            CommandOutcome::Done(_) | CommandOutcome::Unknown(_) => None,
        };
        assert_eq!(
            rejection("muster: a service named w exists already (id 1); choose another"),
            Some(WriteError::Exists)
        );
        assert_eq!(
            rejection("muster: no service w; `muster service ls` lists them"),
            Some(WriteError::Missing)
        );
        assert_eq!(
            rejection("muster: cannot reach the muster daemon at unix:///m.sock"),
            Some(WriteError::Other)
        );
        assert_eq!(
            rejection("muster: lost the connection to the muster daemon"),
            None
        );
        assert_eq!(rejection(""), None);
    }

    #[test]
    fn objects_come_as_lines_or_as_a_list() {
        assert_eq!(objects("{\"a\":1}\n{\"a\":2}\n").expect("lines").len(), 2);
        assert_eq!(objects("[{\"a\":1},{\"a\":2}]").expect("a list").len(), 2);
        assert_eq!(objects("").expect("nothing").len(), 0);
        assert!(objects("{\"a\":").is_err());
    }

    #[test]
    fn the_environment_is_read_from_the_present_spec() {
        let service = |env: Value| serde_json::json!({"Spec": {"TaskTemplate": {"ContainerSpec": {"Env": env}}}});
        let read = env(&service(serde_json::json!(["A=1", "B=x=y"]))).expect("pairs");
        assert_eq!(
            read,
            Env::from([("A".into(), "1".into()), ("B".into(), "x=y".into())])
        );
        assert!(env(&service(serde_json::json!(["A"]))).is_err());
        assert_eq!(
            env(&serde_json::json!({"Spec": {}})).expect("none set"),
            Env::new()
        );
    }
}
