//! What a user does next, as a value.
//!
//! A [`NextStep`] has alternative ways, and each way has steps in their order. The sentence for people, the JSON for
//! scripts and the buttons of the dashboard are all made from it. It is never stored or sent: each client derives it
//! from the facts of a problem.

mod command;

use std::fmt;

use serde_json::{Value, json};

pub use self::command::{CommandWord, Repair, RepairKind, StepCommand, StepMachine, muster};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NextStep {
    /// The way that loses least comes first. Neither this list nor any way is empty.
    ways: Vec<Vec<Step>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step {
    /// The words before the command or the key, such as `give it up with`.
    pub words: String,
    pub action: StepAction,
    /// The words after the command or the key, such as `if the original is gone for good`. It may be empty.
    pub note: String,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StepAction {
    /// A command that changes something.
    Run(StepCommand),
    /// A command that shows the cause, and changes nothing.
    Read(StepCommand),
    /// A change of a stack's Compose file, and its deployment. That would undo a change by a command.
    Edit {
        stack: String,
        /// The path of the key, such as `services.web.ports`.
        key: String,
    },
    /// Something that Muster cannot do, such as to start a host.
    Outside,
    /// The problem ends without the user.
    Wait,
}

impl Step {
    fn new(words: impl Into<String>, action: StepAction) -> Self {
        Self {
            words: words.into(),
            action,
            note: String::new(),
        }
    }

    #[must_use]
    pub fn run(words: impl Into<String>, command: StepCommand) -> Self {
        Self::new(words, StepAction::Run(command))
    }

    #[must_use]
    pub fn read(words: impl Into<String>, command: StepCommand) -> Self {
        Self::new(words, StepAction::Read(command))
    }

    /// Returns a change of the key with the path `key` in the Compose file of `stack`.
    #[must_use]
    pub fn edit(words: impl Into<String>, stack: &str, key: impl Into<String>) -> Self {
        let stack = stack.to_owned();
        let key = key.into();
        Self::new(words, StepAction::Edit { stack, key })
    }

    /// Like [`Step::edit`], for a key below a service. `service` is its name in the cluster.
    #[must_use]
    pub fn edit_service(words: impl Into<String>, stack: &str, service: &str, key: &str) -> Self {
        let key = format!("services.{}.{key}", name_in_file(stack, service));
        Self::edit(words, stack, key)
    }

    #[must_use]
    pub fn outside(words: impl Into<String>) -> Self {
        Self::new(words, StepAction::Outside)
    }

    #[must_use]
    pub fn wait(words: impl Into<String>) -> Self {
        Self::new(words, StepAction::Wait)
    }

    #[must_use]
    pub fn note(self, note: impl Into<String>) -> Self {
        let note = note.into();
        Self { note, ..self }
    }

    /// Returns a way that begins with this step.
    #[must_use]
    pub fn then(self, step: Self) -> NextStep {
        NextStep::from(self).then(step)
    }

    /// Returns this step as the first way, and `other` as the further ones.
    #[must_use]
    pub fn or(self, other: impl Into<NextStep>) -> NextStep {
        NextStep::from(self).or(other)
    }

    #[must_use]
    pub fn command(&self) -> Option<&StepCommand> {
        match &self.action {
            StepAction::Run(command) | StepAction::Read(command) => Some(command),
            StepAction::Edit { .. } | StepAction::Outside | StepAction::Wait => None,
        }
    }

    fn to_json(&self) -> Value {
        let action = match &self.action {
            StepAction::Run(_) => "run",
            StepAction::Read(_) => "read",
            StepAction::Edit { .. } => "edit",
            StepAction::Outside => "outside",
            StepAction::Wait => "wait",
        };
        let mut object = json!({"action": action, "text": self.to_string()});
        if let StepAction::Edit { stack, key } = &self.action {
            object["stack"] = json!(stack);
            object["key"] = json!(key);
        }
        if let Some(command) = self.command() {
            object["command"] = json!(command.arguments());
            object["placeholders"] = json!(command.placeholders());
            object["on"] = json!(match &command.machine {
                StepMachine::Client => "client",
                StepMachine::Node(_) => "node",
                StepMachine::EachManager => "each-manager",
                StepMachine::Leader => "leader",
            });
            if let StepMachine::Node(node) = &command.machine {
                object["node"] = json!(node);
            }
        }
        object
    }
}

/// Returns the key under which the Compose file of `stack` has the service or the volume `name`.
#[must_use]
pub fn name_in_file<'a>(stack: &str, name: &'a str) -> &'a str {
    let key = name
        .strip_prefix(stack)
        .and_then(|rest| rest.strip_prefix('_'));
    key.unwrap_or(name)
}

impl From<Step> for NextStep {
    fn from(step: Step) -> Self {
        Self {
            ways: vec![vec![step]],
        }
    }
}

impl NextStep {
    /// Appends a step to the last way.
    #[must_use]
    pub fn then(mut self, step: Step) -> Self {
        if let Some(way) = self.ways.last_mut() {
            way.push(step);
        }
        self
    }

    /// Appends the ways of `other`.
    #[must_use]
    pub fn or(mut self, other: impl Into<Self>) -> Self {
        self.ways.extend(other.into().ways);
        self
    }

    /// Appends the ways of `other`, if there is one.
    #[must_use]
    pub fn or_maybe(self, other: Option<impl Into<Self>>) -> Self {
        match other {
            Some(other) => self.or(other),
            None => self,
        }
    }

    #[must_use]
    pub fn ways(&self) -> &[Vec<Step>] {
        &self.ways
    }

    pub fn steps(&self) -> impl Iterator<Item = &Step> {
        self.ways.iter().flatten()
    }

    /// Returns the repairs that need no earlier change, each with its step. The best one comes first.
    pub fn repairs(&self) -> impl Iterator<Item = (&Step, &Repair)> {
        self.ways.iter().filter_map(|way| {
            let step = way
                .iter()
                .find(|step| matches!(step.action, StepAction::Run(_) | StepAction::Edit { .. }))?;
            Some((step, step.command()?.repair.as_ref()?))
        })
    }

    /// Returns an array of ways, each of which is an array of steps.
    #[must_use]
    pub fn to_json(&self) -> Value {
        let ways = self
            .ways
            .iter()
            .map(|way| way.iter().map(Step::to_json).collect::<Value>());
        ways.collect()
    }
}

impl fmt::Display for Step {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.words)?;
        match &self.action {
            StepAction::Run(command) | StepAction::Read(command) => {
                write!(out, " `{command}`")?;
                match &command.machine {
                    StepMachine::Client => {}
                    StepMachine::Node(node) => write!(out, " on {node}")?,
                    StepMachine::EachManager => out.write_str(" on each manager")?,
                    StepMachine::Leader => out.write_str(" on the leader")?,
                }
            }
            StepAction::Edit { stack, key } => {
                write!(out, " `{key}` in the file of stack {stack}")?;
            }
            StepAction::Outside | StepAction::Wait => {}
        }
        if !self.note.is_empty() {
            write!(out, " {}", self.note)?;
        }
        if matches!(self.action, StepAction::Edit { .. }) {
            out.write_str(" and deploy it")?;
        }
        Ok(())
    }
}

/// Formats the ways as `a, b, or c`. If a way has several steps, the form is `a, then b; or c`.
impl fmt::Display for NextStep {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let has_sequence = self.ways.iter().any(|way| way.len() > 1);
        for (index, way) in self.ways.iter().enumerate() {
            let separator = if index == 0 {
                ""
            } else if has_sequence {
                "; or "
            } else if index + 1 == self.ways.len() {
                ", or "
            } else {
                ", "
            };
            let steps: Vec<String> = way.iter().map(Step::to_string).collect();
            write!(out, "{separator}{}", steps.join(", then "))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_sentence_has_the_ways_and_their_steps_in_order() {
        let restore = Step::run("load its backup with", RepairKind::RestoreVolume.of("db"));
        let reset = Step::run("start empty with", muster("volume reset").arg("my db"));
        assert_eq!(
            Step::outside("start that host")
                .or(restore.clone())
                .or(reset)
                .to_string(),
            "start that host, load its backup with `muster volume restore db`, or start empty with \
             `muster volume reset 'my db'`"
        );
        let doctor = Step::read("run", muster("doctor").on_node("host2"));
        let edit = Step::edit_service("change", "shop", "shop_web", "ports");
        assert_eq!(
            doctor.then(edit).or(restore).to_string(),
            "run `muster doctor` on host2, then change `services.web.ports` in the file of stack shop and deploy it; \
             or load its backup with `muster volume restore db`"
        );
    }

    #[test]
    fn a_repair_that_needs_an_earlier_command_is_not_offered() {
        let restore = Step::run("run", RepairKind::RestoreVolume.of("db"));
        let restart = Step::run("run", RepairKind::RestartService.of("web"));
        let next_step = Step::run("run", muster("node rm").arg("host2"))
            .then(restore)
            .or(Step::read("read", muster("service logs web")).then(restart));
        let kinds: Vec<_> = next_step.repairs().map(|(_, repair)| repair.kind).collect();
        assert_eq!(kinds, [RepairKind::RestartService]);
    }

    #[test]
    fn scripts_get_the_words_without_quotes() {
        let command = muster("cert add --cert FILE")
            .arg("*.shop.test")
            .on_node("host2");
        assert_eq!(
            NextStep::from(Step::run("run", command)).to_json(),
            json!([[{
                "action": "run",
                "text": "run `muster cert add --cert FILE '*.shop.test'` on host2",
                "command": ["muster", "cert", "add", "--cert", "FILE", "*.shop.test"],
                "placeholders": ["FILE"],
                "on": "node",
                "node": "host2",
            }]])
        );
    }
}
