//! Compares how `muster up` and `docker compose config` read generated projects.
//!
//! Both must accept or reject each input, and give it the same values. A difference is only allowed if it is one of
//! [`DECISIONS`], and Muster has told the user so at the key that differs. Muster reads each case alone, in this
//! process. Docker Compose reads many cases in one project, and a project that it rejects is halved until the cause
//! is found.

mod inputs;
mod values;

use std::{
    collections::BTreeMap,
    fs,
    io::{self, Read},
    path::{Path, PathBuf},
    process::Command,
};

use muster_compose::{Dialect, Finding, Findings, LoadRequest, Project, ProjectInputs, Severity};
use muster_lab::require;

use self::{
    inputs::{Case, CommandLine, Random},
    values::Values,
};

/// The number of inputs of each kind.
const CASES: usize = 1_000;
/// The number of cases in one project. A larger one saves little, and takes longer to halve.
const BATCH_MAX: usize = 50;
/// The number of different failures that a report shows.
const REPORTED_MAX: usize = 25;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Difference {
    OnlyMusterRejects,
    OnlyComposeRejects,
    OtherValues,
}

/// The deliberate differences, each with words of the finding that tells the user.
const DECISIONS: &[(Difference, &str)] = &[
    // Muster keeps accepting `user: 1000`, `1Gi`, a key without a value and the like.
    (
        Difference::OnlyComposeRejects,
        "but `docker compose` rejects it",
    ),
    // Compose turns 0440 into 288, 1.10 into 1.1, True into true, adds a time to a date, and applies `!!binary`.
    (Difference::OtherValues, "the value stays as written"),
    // A later file replaces the addresses of a name in `extra_hosts`.
    (Difference::OtherValues, "`docker compose` adds to them"),
    // Compose ignores `A: !reset null` if the earlier values are in a list.
    (Difference::OtherValues, "muster removes this entry"),
    // Compose keeps 2 if `extends` or `include` set a value to 1, 2 and 1 again.
    (Difference::OtherValues, "muster uses this last value"),
    // Compose compares entries by their spelling, so `/run` and `/run:size=1m` are two.
    (Difference::OtherValues, "`docker compose` counts both"),
    (
        Difference::OnlyComposeRejects,
        "`docker compose` counts both",
    ),
    // Compose takes a name without a line break at the end of an env file for a value.
    (Difference::OtherValues, "`docker compose` misreads it"),
    // Compose runs only `a` of `a && b`.
    (Difference::OnlyMusterRejects, "no shell runs the command"),
    // Compose drops a limit such as 1e9.
    (Difference::OtherValues, "muster applies this size"),
    // Compose hides the project's variables from label files, and those of an included project from its env files.
    (
        Difference::OtherValues,
        "`docker compose` does not look there",
    ),
    // Compose accepts a line without a name in an env file.
    (
        Difference::OnlyMusterRejects,
        "does not begin with the name of a variable",
    ),
    // Compose passes these values on, and leaves their check to the engine.
    (Difference::OnlyMusterRejects, "it is negative"),
    (
        Difference::OnlyMusterRejects,
        "it is finer than a millisecond",
    ),
    (Difference::OnlyMusterRejects, "it is longer than ten years"),
    (Difference::OnlyMusterRejects, "it is too large"),
    (
        Difference::OnlyMusterRejects,
        "it is not a number in the kernel's range",
    ),
    // Compose truncates `retries: 2.5`, and reads `cpus: "1e1"`.
    (Difference::OnlyMusterRejects, "it is not a whole number"),
    (Difference::OnlyMusterRejects, "it is not a decimal number"),
];

/// The keys of a service that a finding without a key can be about. It is in an env file, or at a tag.
const KEYS_OF_FREE_VALUES: [&str; 3] = ["environment", "labels", "logging"];

/// The values of a project that was accepted, or the errors.
type Outcome = Result<Values, String>;

struct MusterReading {
    outcome: Outcome,
    findings: Vec<Finding>,
}

impl MusterReading {
    /// Returns the findings that announce a decision of this kind.
    fn decisions(&self, difference: Difference) -> impl Iterator<Item = &Finding> {
        self.findings.iter().filter(move |finding| {
            DECISIONS
                .iter()
                .any(|(decided, words)| *decided == difference && finding.text.contains(words))
        })
    }

    fn explains(&self, difference: Difference) -> bool {
        self.decisions(difference).next().is_some()
    }

    /// Returns whether a decision is about the value at `path`. Any service counts, because others may extend it.
    fn explains_value(&self, path: &str) -> bool {
        let Some((_, key)) = path.split_once('.') else {
            return false;
        };
        self.decisions(Difference::OtherValues).any(|finding| {
            match finding.key.splitn(3, '.').nth(2) {
                Some(decided_key) => key.starts_with(decided_key),
                None => KEYS_OF_FREE_VALUES
                    .iter()
                    .any(|start| key.starts_with(start)),
            }
        })
    }
}

/// A project on the disk, and the command line that reads it.
struct Invocation {
    working_dir: PathBuf,
    command_line: CommandLine,
}

impl Invocation {
    /// Replaces `dir` with the project of these cases.
    fn write(dir: &Path, cases: &[&Case]) -> Self {
        if dir.exists() {
            fs::remove_dir_all(dir).expect("the previous project is removed");
        }
        let mut command_line = cases[0].command_line.clone().unwrap_or_default();
        let mut files: Vec<(String, String)> =
            cases.iter().flat_map(|case| case.files.clone()).collect();
        let layer_count = cases
            .iter()
            .map(|case| case.layers.len())
            .max()
            .unwrap_or_default();
        let includes: String = cases.iter().map(|case| case.includes.as_str()).collect();
        for index in 0..layer_count {
            let mut text = "services:\n".to_owned();
            text.extend(
                cases
                    .iter()
                    .filter_map(|case| case.layers.get(index))
                    .cloned(),
            );
            if index == 0 && !includes.is_empty() {
                text.push_str(&format!("include:\n{includes}"));
            }
            if index == 0 {
                text.push_str(inputs::SECRETS);
            }
            let name = format!("layer{index}.yml");
            command_line.files.push(name.clone());
            files.push((name, text));
        }
        for (name, text) in files {
            let path = dir.join(name);
            fs::create_dir_all(path.parent().expect("a parent")).expect("a directory");
            fs::write(path, text).expect("a file");
        }
        for (name, value) in inputs::VARIABLES {
            command_line
                .variables
                .push((name.to_owned(), value.to_owned()));
        }
        let working_dir: PathBuf = dir.join(&command_line.dir).components().collect();
        fs::create_dir_all(&working_dir).expect("a directory");
        Self {
            working_dir,
            command_line,
        }
    }

    /// Returns the project as `docker compose config` prints it, or the error.
    fn compose_config(&self) -> Result<serde_json::Value, String> {
        let command_line = &self.command_line;
        let mut command = Command::new("docker-compose");
        command.current_dir(&self.working_dir).env_clear();
        for name in ["PATH", "HOME"] {
            command.env(name, std::env::var_os(name).unwrap_or_default());
        }
        command.envs(command_line.variables.iter().cloned());
        for (flag, values) in [
            ("--file", command_line.files.as_slice()),
            ("--env-file", command_line.env_files.as_slice()),
            ("--profile", command_line.profiles.as_slice()),
            ("--project-name", command_line.name.as_slice()),
        ] {
            command.args(values.iter().map(|value| format!("{flag}={value}")));
        }
        let output = command
            .args(["config", "--format", "json"])
            .output()
            .expect("docker-compose runs");
        if !output.status.success() {
            let errors = String::from_utf8_lossy(&output.stderr);
            return Err(errors.lines().last().unwrap_or_default().to_owned());
        }
        // The output doubles each dollar sign.
        let json = String::from_utf8_lossy(&output.stdout).replace("$$", "$");
        Ok(serde_json::from_str(&json).expect("docker-compose prints JSON"))
    }

    /// Reads the project as `muster up` does. With `checks_values`, it also becomes a stack.
    fn muster_reading(&self, case: &Case, checks_values: bool) -> MusterReading {
        let request = LoadRequest {
            dialect: Dialect::Compose,
            files: self.command_line.files.iter().map(PathBuf::from).collect(),
            env_files: self
                .command_line
                .env_files
                .iter()
                .map(PathBuf::from)
                .collect(),
            profiles: self.command_line.profiles.clone(),
            name: self.command_line.name.clone(),
            ..LoadRequest::default()
        };
        let mut findings = Findings::default();
        let project = Project::load(&request, self, &mut findings);
        let mut value_findings = Findings::like(&findings);
        if checks_values {
            drop(project.stack(&project.compose_name, &mut value_findings));
        }
        // A value that a cluster cannot deploy, such as a memory limit of 1k, must still be read correctly.
        let value_errors = value_findings.only_mistakes().list();
        let all: Vec<Finding> = findings.list().into_iter().chain(value_errors).collect();
        let mut errors = String::new();
        for finding in &all {
            if finding.level == Severity::Error {
                errors.push_str(&format!("{}\n", finding.text));
            }
        }
        let outcome = if errors.is_empty() {
            let mut json: serde_json::Value =
                serde_json::from_str(&project.json()).expect("muster prints JSON");
            json["name"] = project.compose_name.into();
            Ok(values_of(&json, case))
        } else {
            Err(errors)
        };
        MusterReading {
            outcome,
            findings: all,
        }
    }
}

impl ProjectInputs for Invocation {
    fn read(&self, path: &Path, max: u64) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        fs::File::open(path)?.take(max).read_to_end(&mut bytes)?;
        Ok(bytes)
    }

    fn variable(&self, name: &str) -> Option<String> {
        let mut variables = self.command_line.variables.iter();
        variables
            .find(|(known, _)| known == name)
            .map(|(_, value)| value.clone())
    }

    fn dir(&self) -> io::Result<PathBuf> {
        Ok(self.working_dir.clone())
    }
}

fn values_of(project: &serde_json::Value, case: &Case) -> Values {
    let mut values = values::of_services(project, &case.id);
    values.insert("name".to_owned(), project["name"].to_string());
    values
}

/// Returns what Docker Compose makes of each of the cases.
fn compose_outcomes(dir: &Path, cases: &[&Case]) -> Vec<Outcome> {
    match Invocation::write(dir, cases).compose_config() {
        Ok(project) => cases
            .iter()
            .map(|case| Ok(values_of(&project, case)))
            .collect(),
        Err(error) if cases.len() == 1 => vec![Err(error)],
        Err(_) => {
            let (first, second) = cases.split_at(cases.len() / 2);
            let mut outcomes = compose_outcomes(dir, first);
            outcomes.extend(compose_outcomes(dir, second));
            outcomes
        }
    }
}

/// Returns a difference that no decision explains: its kind, a label that similar differences share, and its details.
fn difference(reading: &MusterReading, compose: &Outcome) -> Option<(Difference, String, String)> {
    let without_digits = |text: &str| text.replace(|c: char| c.is_ascii_digit(), "");
    match (&reading.outcome, compose) {
        (Err(_), Err(_)) => None,
        (Err(_), Ok(_)) if reading.explains(Difference::OnlyMusterRejects) => None,
        (Ok(_), Err(_)) if reading.explains(Difference::OnlyComposeRejects) => None,
        (Err(errors), Ok(_)) => Some((
            Difference::OnlyMusterRejects,
            without_digits(errors),
            String::new(),
        )),
        (Ok(_), Err(error)) => Some((
            Difference::OnlyComposeRejects,
            without_digits(error),
            format!("compose: {error}"),
        )),
        (Ok(muster), Ok(compose)) => {
            let mut paths = muster.keys().chain(compose.keys());
            let path = paths.find(|path| {
                muster.get(*path) != compose.get(*path) && !reading.explains_value(path)
            })?;
            let details = format!(
                "{path}: muster {:?}, compose {:?}",
                muster.get(path),
                compose.get(path)
            );
            Some((Difference::OtherValues, without_digits(path), details))
        }
    }
}

/// Compares the inputs of one kind, and fails with the shortest input of each kind of difference.
fn compare(seed: u64, generate: fn(&mut Random, &str) -> Case, checks_values: bool) {
    let temporary = tempfile::tempdir().expect("a directory");
    let dir = temporary
        .path()
        .canonicalize()
        .expect("a path")
        .join("shop");
    let mut random = Random(seed);
    let mut alone = Vec::new();
    let mut together = Vec::new();
    for number in 0..CASES {
        let case = generate(&mut random, &format!("c{number}-"));
        let reading = Invocation::write(&dir, &[&case]).muster_reading(&case, checks_values);
        let may_be_rejected =
            reading.outcome.is_err() || reading.explains(Difference::OnlyComposeRejects);
        if may_be_rejected || case.command_line.is_some() {
            alone.push((case, reading));
        } else {
            together.push((case, reading));
        }
    }

    let mut equal_projects = 0;
    let mut failures: BTreeMap<(Difference, String), Vec<String>> = BTreeMap::new();
    for batch in alone.chunks(1).chain(together.chunks(BATCH_MAX)) {
        let cases: Vec<&Case> = batch.iter().map(|(case, _)| case).collect();
        for ((case, reading), outcome) in batch.iter().zip(compose_outcomes(&dir, &cases)) {
            equal_projects += usize::from(outcome.is_ok() && outcome == reading.outcome);
            if let Some((kind, label, details)) = difference(reading, &outcome) {
                let findings: Vec<String> =
                    reading.findings.iter().map(ToString::to_string).collect();
                let report = format!("{details}\n{}\n{case:?}", findings.join("\n"));
                failures.entry((kind, label)).or_default().push(report);
            }
        }
    }

    let mut report = String::new();
    for ((kind, _), reports) in failures.iter().take(REPORTED_MAX) {
        let shortest = reports
            .iter()
            .min_by_key(|report| report.len())
            .expect("a report");
        report.push_str(&format!(
            "\n{kind:?} in {} cases: {shortest}\n",
            reports.len()
        ));
    }
    assert!(
        failures.is_empty(),
        "{} kinds of differences:\n{report}",
        failures.len()
    );
    assert!(
        equal_projects > CASES / 3,
        "only {equal_projects} inputs were valid and equal"
    );
}

#[muster_lab::test(full, minutes = 10)]
fn env_files_are_read_as_compose_reads_them() {
    require!(require::command(&["docker-compose", "version"]));
    compare(1, inputs::env_files, false);
}

#[muster_lab::test(full, minutes = 10)]
fn variables_are_read_as_compose_reads_them() {
    require!(require::command(&["docker-compose", "version"]));
    compare(2, inputs::interpolation, false);
}

#[muster_lab::test(full, minutes = 10)]
fn commands_are_read_as_compose_reads_them() {
    require!(require::command(&["docker-compose", "version"]));
    compare(3, inputs::commands, false);
}

#[muster_lab::test(full, minutes = 10)]
fn scalars_are_read_as_compose_reads_them() {
    require!(require::command(&["docker-compose", "version"]));
    compare(4, inputs::scalars, true);
}

#[muster_lab::test(full, minutes = 10)]
fn includes_are_read_as_compose_reads_them() {
    require!(require::command(&["docker-compose", "version"]));
    compare(5, inputs::includes, false);
}

#[muster_lab::test(full, minutes = 10)]
fn merged_files_are_read_as_compose_reads_them() {
    require!(require::command(&["docker-compose", "version"]));
    compare(6, inputs::merges, false);
}

#[muster_lab::test(full, minutes = 10)]
fn project_settings_are_read_as_compose_reads_them() {
    require!(require::command(&["docker-compose", "version"]));
    compare(7, inputs::own_variables, false);
}
