//! Follows the next step of a problem as `muster status` prints it, and waits until the problem has ended.

use std::process::Command;

use muster_lab::wait;
use muster_types::show::shell_word;
use serde_json::Value;

use crate::{cluster::Cluster, daemon::Daemon, machines::MachineCluster};

const POLL_MS: u64 = 250;

/// The machines on which a test runs the commands of next steps.
pub trait StepHosts {
    /// Returns the output of `muster status --format json`, whatever its exit code is.
    fn status(&self) -> String;

    /// Runs a command that must succeed, on the host of `node` or else on a manager. The first word is the program.
    fn run_step(&self, node: Option<&str>, command: &[&str]);
}

/// A problem that `status` has listed.
pub struct ListedProblem<'a> {
    hosts: &'a dyn StepHosts,
    listed: Value,
    values: Vec<(String, String)>,
    is_confirmed: bool,
}

/// A problem whose last step the test has yet to take.
#[derive(Debug)]
#[must_use = "the test has to wait for the end"]
pub struct OpenProblem {
    id: String,
}

/// A daemon whose commands get this standard input.
#[derive(Debug)]
pub struct WithInput<'a> {
    pub daemon: &'a Daemon,
    pub input: &'a str,
}

/// Waits for a problem of this kind. The table in `e2e/next_steps/table.rs` lists each test that calls this.
#[track_caller]
pub fn problem<'a>(hosts: &'a dyn StepHosts, kind: &str) -> ListedProblem<'a> {
    problem_with(hosts, kind, "")
}

/// Waits for a problem of this kind whose subject, reason or next step has `words`.
#[track_caller]
pub fn problem_with<'a>(hosts: &'a dyn StepHosts, kind: &str, words: &str) -> ListedProblem<'a> {
    let is_wanted = |problem: &Value| {
        let mut fields = ["Subject", "Reason", "NextStep"].into_iter();
        problem["Kind"] == kind && fields.any(|field| text(&problem[field]).contains(words))
    };
    let listed = wait::retry(POLL_MS, || {
        let status = hosts.status();
        parse(&status).into_iter().find(is_wanted).ok_or(status)
    });
    match listed {
        Ok(listed) => ListedProblem {
            hosts,
            listed,
            values: Vec::new(),
            is_confirmed: false,
        },
        Err(status) => panic!("there is no problem {kind} with {words:?}:\n{status}"),
    }
}

impl ListedProblem<'_> {
    /// Returns a field of `status --format json`, such as `Reason`.
    #[must_use]
    pub fn field(&self, name: &str) -> &str {
        text(&self.listed[name])
    }

    /// Gives a placeholder its value.
    #[must_use]
    pub fn fill(mut self, placeholder: &str, value: &str) -> Self {
        self.values.push((placeholder.to_owned(), value.to_owned()));
        self
    }

    /// Replies with yes to the question of each command that changes something.
    #[must_use]
    pub fn confirmed(mut self) -> Self {
        self.is_confirmed = true;
        self
    }

    /// Runs the commands of the first way that has `words`, and waits until the problem has ended.
    #[track_caller]
    pub fn follow(self, words: &str) {
        self.run_all(self.way(words));
        self.open().wait_ended(self.hosts);
    }

    /// Like [`Self::follow`], for a way with a step outside of Muster or in a Compose file. `by_hand` takes that step.
    #[track_caller]
    pub fn follow_with(self, words: &str, by_hand: impl FnOnce()) {
        let (before, after) = self.around_step_by_hand(words);
        self.run_all(before);
        by_hand();
        self.run_all(after);
        self.open().wait_ended(self.hosts);
    }

    /// Like [`Self::follow_with`], for a last step that needs the hosts themselves, such as the start of one.
    #[track_caller]
    pub fn begin(self, words: &str) -> OpenProblem {
        let (before, after) = self.around_step_by_hand(words);
        assert!(after.is_empty(), "more steps follow: {self:?}");
        self.run_all(before);
        self.open()
    }

    fn open(&self) -> OpenProblem {
        OpenProblem {
            id: self.field("ID").to_owned(),
        }
    }

    #[track_caller]
    fn way(&self, words: &str) -> &[Value] {
        let mut ways = items(&self.listed["Steps"]).iter().map(items);
        match ways.find(|way| way.iter().any(|step| text(&step["text"]).contains(words))) {
            Some(way) => way,
            None => panic!("no way has {words:?}: {}", self.field("NextStep")),
        }
    }

    #[track_caller]
    fn around_step_by_hand(&self, words: &str) -> (&[Value], &[Value]) {
        let way = self.way(words);
        let is_by_hand = |step: &Value| matches!(text(&step["action"]), "outside" | "edit");
        match way.iter().position(is_by_hand) {
            Some(index) => (&way[..index], &way[index + 1..]),
            None => panic!("the way has only commands: {}", self.field("NextStep")),
        }
    }

    #[track_caller]
    fn run_all(&self, steps: &[Value]) {
        for step in steps {
            match text(&step["action"]) {
                "run" | "read" => self.run(step),
                "wait" => {}
                _ => panic!("the test does not take the step {}", step["text"]),
            }
        }
    }

    #[track_caller]
    fn run(&self, step: &Value) {
        let mut command = Vec::new();
        for word in items(&step["command"]) {
            if !items(&step["placeholders"]).contains(word) {
                command.push(text(word));
                continue;
            }
            match self.values.iter().find(|(name, _)| name == text(word)) {
                Some((_, value)) => command.push(value.as_str()),
                None => panic!("the test has no value for {word} in {}", step["text"]),
            }
        }
        if self.is_confirmed && step["action"] == "run" {
            command.push("--yes");
        }
        self.hosts.run_step(step["node"].as_str(), &command);
    }
}

impl OpenProblem {
    /// The status of a cluster without a leader lists nothing else, so it shows no end of another problem.
    #[track_caller]
    pub fn wait_ended(self, hosts: &dyn StepHosts) {
        let hides_problem = |problem: &Value| {
            text(&problem["ID"]) == self.id
                || matches!(text(&problem["Kind"]), "no-leader" | "manager-locked")
        };
        let ended = wait::retry(POLL_MS, || {
            let status = hosts.status();
            let problems = parse(&status);
            // Any other line is an error of the command.
            if problems.len() != status.lines().count() || problems.iter().any(hides_problem) {
                return Err(status);
            }
            Ok(())
        });
        if let Err(status) = ended {
            panic!("the step has not ended {}:\n{status}", self.id);
        }
    }
}

impl std::fmt::Debug for ListedProblem<'_> {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(out, "{}", self.listed)
    }
}

fn parse(status: &str) -> Vec<Value> {
    let problems = status.lines().map(serde_json::from_str::<Value>);
    problems.flatten().collect()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn items(value: &Value) -> &[Value] {
    value.as_array().map(Vec::as_slice).unwrap_or_default()
}

/// `muster doctor` and `muster status` exit with 1 when they find the problem.
fn reports_by_exit_code(command: &[&str]) -> bool {
    matches!(
        command,
        ["muster", "doctor" | "status", ..] | ["muster", "cluster", "check", ..]
    )
}

/// A daemon is the host of all steps.
impl StepHosts for Daemon {
    fn status(&self) -> String {
        let output = self.run(&["status", "--format", "json"]);
        if output.stdout.is_empty() && !output.status.success() {
            return format!("failed: {}", output.stderr);
        }
        output.stdout
    }

    fn run_step(&self, _: Option<&str>, command: &[&str]) {
        if command.first() == Some(&"ss") {
            let prefix = self.place.prefix.iter().map(String::as_str);
            let words: Vec<&str> = prefix.chain(command.iter().copied()).collect();
            let sockets = crate::backup_store::output(Command::new(words[0]).args(&words[1..]));
            assert!(
                sockets.contains("pid="),
                "{command:?} names no process: {sockets}"
            );
            return;
        }
        let ["muster", arguments @ ..] = command else {
            panic!("only a machine runs other programs: {command:?}");
        };
        let output = self.run(arguments);
        let has_reported = reports_by_exit_code(command) && output.status.code() == Some(1);
        assert!(
            output.status.success() || has_reported,
            "{command:?}: {output:?}"
        );
    }
}

impl StepHosts for WithInput<'_> {
    fn status(&self) -> String {
        StepHosts::status(self.daemon)
    }

    fn run_step(&self, _: Option<&str>, command: &[&str]) {
        let output = self.daemon.feed(&command[1..], self.input);
        assert!(output.status.success(), "{command:?}: {output:?}");
    }
}

/// The first node must be a manager that is up.
impl StepHosts for Cluster {
    fn status(&self) -> String {
        StepHosts::status(&self[0])
    }

    fn run_step(&self, node: Option<&str>, command: &[&str]) {
        let Some(node) = node else {
            return self[0].run_step(None, command);
        };
        let id = self[0].ok(&["node", "inspect", "--format", "{{.ID}}", node]);
        let host = self.nodes().iter().find(|host| host.node_id() == id);
        host.expect("the node of the step").run_step(None, command);
    }
}

impl StepHosts for MachineCluster {
    fn status(&self) -> String {
        let script = "problems=$(muster status --format json) || [ -n \"$problems\" ] || echo failed; \
                      printf %s \"$problems\"";
        self.try_on(self.via.get(), script)
            .unwrap_or_else(|error| format!("failed: {error}"))
    }

    fn run_step(&self, node: Option<&str>, command: &[&str]) {
        let host = node.map_or(self.via.get(), |node| {
            let host = self
                .machines
                .iter()
                .position(|machine| machine.name == node || machine.address().to_string() == node);
            host.expect("the node of the step")
        });
        let words: Vec<String> = command.iter().map(|word| shell_word(word)).collect();
        let mut script = words.join(" ");
        if reports_by_exit_code(command) {
            script.push_str(" || [ $? = 1 ]");
        }
        self.on(host, &script);
    }
}
