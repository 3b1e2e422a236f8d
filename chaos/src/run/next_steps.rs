//! Waits for a problem in `muster status`, and runs its next step as it is printed.

use anyhow::{Context, Result, ensure};
use muster_types::show::shell_word;
use serde_json::Value;

use super::{Run, record::Invariant};
use crate::lab::{MANAGERS, Machine, until};

/// A problem that `status` has listed, in its JSON.
#[derive(Debug)]
pub(super) struct ListedProblem<'a> {
    run: &'a Run,
    /// The manager that has listed it.
    manager: &'a Machine,
    listed: Value,
}

impl<'a> ListedProblem<'a> {
    /// Waits for a problem of `subject`, and of `kind` if that is set. The `victim` of the fault is not queried.
    pub(super) fn wait(
        run: &'a Run,
        victim: &Machine,
        subject: &str,
        kind: Option<&str>,
    ) -> Result<Self> {
        let listed = until(500, || Self::find(run, victim, subject, kind));
        listed.context(Invariant::Reporting)
    }

    fn find(run: &'a Run, victim: &Machine, subject: &str, kind: Option<&str>) -> Result<Self> {
        let manager = &run.lab.machines[(victim.index + 1) % MANAGERS];
        let status = manager.sh("muster status --format json || test $? = 1")?;
        let is_wanted = |problem: &Value| {
            problem["Subject"] == subject && kind.is_none_or(|kind| problem["Kind"] == kind)
        };
        let listed = status
            .lines()
            .filter_map(|line| serde_json::from_str(line).ok())
            .find(is_wanted)
            .with_context(|| {
                let kind = kind.unwrap_or("problem");
                format!("`muster status` lists no {kind} of {subject}: {status}")
            })?;
        Ok(Self {
            run,
            manager,
            listed,
        })
    }

    /// Runs the commands of the first way that has a command with this word.
    pub(super) fn follow(&self, word: &str) -> Result<()> {
        let has_word = |step: &Value| items(&step["command"]).iter().any(|own| own == word);
        let way = items(&self.listed["Steps"])
            .iter()
            .map(items)
            .find(|way| way.iter().any(has_word))
            .with_context(|| format!("no next step has `{word}`: {}", self.listed["NextStep"]))
            .context(Invariant::NextStep)?;
        for step in way.iter().filter(|step| step["action"] != "wait") {
            self.run_step(step).context(Invariant::NextStep)?;
        }
        Ok(())
    }

    fn run_step(&self, step: &Value) -> Result<()> {
        let words = items(&step["command"]).iter().filter_map(Value::as_str);
        let words: Vec<String> = words.map(shell_word).collect();
        ensure!(
            !words.is_empty() && items(&step["placeholders"]).is_empty(),
            "{} is no complete command",
            step["text"]
        );
        let host = match step["node"].as_str() {
            Some(node) => self.host_named(node)?,
            None => self.manager,
        };
        let command = words.join(" ");
        let line = format!("next step on {}: {command}", host.name);
        self.run.recorder.print(&line);
        host.sh(&command).map(drop)
    }

    /// A step names a host that is no node by its address.
    fn host_named(&self, name: &str) -> Result<&'a Machine> {
        let lab = &self.run.lab;
        let mut hosts = lab.machines.iter().chain([&lab.spare]);
        hosts
            .find(|host| host.name == name || host.address().to_string() == name)
            .with_context(|| format!("there is no host {name}"))
    }
}

fn items(value: &Value) -> &[Value] {
    value.as_array().map(Vec::as_slice).unwrap_or_default()
}
