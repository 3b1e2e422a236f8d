//! Points of production practice: `stack check` gives advice about them, and a cluster can require
//! them. Both judge a spec with [`Practice::breach`].

use std::{collections::BTreeSet, fmt};

use serde::{Deserialize, Serialize};

use crate::{
    container::ContainerSpec,
    health::HealthPolicy,
    parse::{self, ImageReference},
    restart::RestartCondition,
    service::{Mode, ServiceSpec},
};

/// Parts of the names of variables that hold passwords.
const SECRET_NAMES: [&str; 8] = [
    "PASSWORD",
    "PASSWD",
    "SECRET",
    "TOKEN",
    "API_KEY",
    "APIKEY",
    "PRIVATE_KEY",
    "ACCESS_KEY",
];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Practice {
    PinnedImages,
    HealthChecks,
    MemoryLimits,
    NonRoot,
    NoPlainPasswords,
}

/// An entry of `cluster update --require`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Requirement {
    Practice(Practice),
    /// This depends on the whole cluster, so a spec alone does not show it.
    SurvivesHostLoss,
}

impl Requirement {
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Practice(practice) => practice.name(),
            Self::SurvivesHostLoss => "survives-host-loss",
        }
    }
}

/// The way in which a spec does not follow a practice.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PracticeViolation {
    /// The image's name has neither the tag of a version nor a digest.
    NoVersion {
        image: String,
    },
    /// The image may have a check, which managers do not know.
    NoHealthCheck,
    NoMemoryLimit,
    Root {
        user: String,
    },
    /// The image's own user, which managers do not know. It often is root.
    UnknownUser,
    /// Names of variables, without their values.
    PlainPasswords {
        variables: Vec<String>,
    },
}

impl Practice {
    pub const ALL: [Self; 5] = [
        Practice::PinnedImages,
        Practice::HealthChecks,
        Practice::MemoryLimits,
        Practice::NonRoot,
        Practice::NoPlainPasswords,
    ];

    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Practice::PinnedImages => "pinned-images",
            Practice::HealthChecks => "health-checks",
            Practice::MemoryLimits => "memory-limits",
            Practice::NonRoot => "non-root",
            Practice::NoPlainPasswords => "no-plain-passwords",
        }
    }

    /// Returns how the spec breaks the practice.
    #[must_use]
    pub fn breach(self, spec: &ServiceSpec) -> Option<PracticeViolation> {
        let container = &spec.task.container;
        match self {
            Practice::PinnedImages => parse::image(&container.image)
                .is_ok_and(|image| ImageReference::is_unpinned(&image))
                .then(|| PracticeViolation::NoVersion {
                    image: container.image.clone(),
                }),
            Practice::HealthChecks => {
                let has_check = matches!(container.health, HealthPolicy::Check(_));
                (!has_check && !runs_once(spec)).then_some(PracticeViolation::NoHealthCheck)
            }
            Practice::MemoryLimits => (spec.task.resources.limits.memory_bytes == 0)
                .then_some(PracticeViolation::NoMemoryLimit),
            Practice::NonRoot => match container.user.as_deref() {
                None => Some(PracticeViolation::UnknownUser),
                Some(user) => is_root(user).then(|| PracticeViolation::Root {
                    user: user.to_owned(),
                }),
            },
            Practice::NoPlainPasswords => {
                let variables = passwords(container);
                (!variables.is_empty()).then_some(PracticeViolation::PlainPasswords { variables })
            }
        }
    }
}

/// Returns the breaches for which a cluster rejects `spec`. An update that leaves everything that is
/// judged as it was is never rejected, so services from before a requirement can be scaled.
#[must_use]
pub fn rejections(
    required: &BTreeSet<Practice>,
    before: Option<&ServiceSpec>,
    spec: &ServiceSpec,
) -> Vec<PracticeError> {
    if required.is_empty() || before.is_some_and(|before| judged(before) == judged(spec)) {
        return Vec::new();
    }
    let breaches = required.iter();
    breaches
        .filter_map(|practice| {
            Some(PracticeError {
                service: spec.name.clone(),
                practice: *practice,
                breach: practice.breach(spec)?,
            })
        })
        .collect()
}

/// Returns everything that the practices check, or that runs in new containers.
fn judged(spec: &ServiceSpec) -> (ContainerSpec, u64, bool) {
    let mut container = spec.task.container.clone();
    // Managers choose the pins, and know which files have placeholders.
    container.pin = None;
    for file in &mut container.files {
        file.pin = None;
        file.has_placeholders = false;
    }
    let memory_bytes = spec.task.resources.limits.memory_bytes;
    (container, memory_bytes, runs_once(spec))
}

/// A service that a cluster rejects. Displayed as a sentence with the next step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PracticeError {
    service: String,
    practice: Practice,
    breach: PracticeViolation,
}

impl fmt::Display for PracticeError {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (wrong, next) = match &self.breach {
            PracticeViolation::NoVersion { image } => (
                format!("image {image} names no version"),
                "add the tag of a version, like app:1.0.0",
            ),
            PracticeViolation::NoHealthCheck => (
                "there is no health check in its settings".to_owned(),
                "add --health-cmd, --health-http or --health-tcp, or healthcheck to the Compose file",
            ),
            PracticeViolation::NoMemoryLimit => (
                "there is no memory limit in its settings".to_owned(),
                "add --limit-memory, or deploy.resources.limits.memory to the Compose file",
            ),
            PracticeViolation::Root { user } => (
                format!("it runs as {user}"),
                "choose another user, like --user 1000:1000, or user in the Compose file",
            ),
            PracticeViolation::UnknownUser => (
                "it runs as the user of its image, which can be root".to_owned(),
                "name a user, like --user 1000:1000, or user in the Compose file",
            ),
            PracticeViolation::PlainPasswords { variables } => (
                format!(
                    "everyone who can inspect it can read {}",
                    variables.join(", ")
                ),
                "put the values into secrets with `muster secret create NAME FILE`",
            ),
        };
        write!(
            out,
            "service {} breaks {}, which this cluster requires: {wrong}; {next}",
            self.service, self.practice
        )
    }
}

impl fmt::Display for Practice {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(self.name())
    }
}

/// Returns whether the tasks run to completion and are not replaced. Nobody connects to such tasks.
fn runs_once(spec: &ServiceSpec) -> bool {
    match spec.mode {
        Mode::Replicated { .. } | Mode::Global => {
            spec.task.restart.condition == RestartCondition::None
        }
        Mode::ReplicatedJob { .. } | Mode::GlobalJob => true,
    }
}

fn is_root(user: &str) -> bool {
    let name = user.split(':').next().unwrap_or_default();
    name == "root" || name.parse() == Ok(0_u32)
}

/// Returns the names of the variables with passwords.
fn passwords(container: &ContainerSpec) -> Vec<String> {
    let variables = container.env.iter();
    variables
        .filter_map(|variable| variable.split_once('='))
        .filter(|(name, value)| !value.is_empty() && is_secret(name, value))
        .map(|(name, _)| name.to_owned())
        .collect()
}

fn is_secret(name: &str, value: &str) -> bool {
    let upper = name.to_ascii_uppercase();
    let is_named =
        SECRET_NAMES.iter().any(|part| upper.contains(part)) && !upper.ends_with("_FILE");
    let is_switch = matches!(value, "true" | "false" | "yes" | "no" | "0" | "1");
    // `postgres://user:password@host`
    let in_url = value
        .split_once("://")
        .and_then(|(_, rest)| rest.split_once('@'));
    is_named && !is_switch
        || in_url.is_some_and(|(user, _)| user.contains(':') && !user.contains('/'))
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::*;
    use crate::{
        file::{FileKind, FileMount},
        health::{HealthCheck, Probe},
    };

    fn all() -> BTreeSet<Practice> {
        Practice::ALL.into()
    }

    fn good() -> ServiceSpec {
        let mut spec = ServiceSpec::new("web", "app:1.2");
        let container = &mut spec.task.container;
        container.user = Some("1000:0".to_owned());
        container.health = HealthPolicy::Check(HealthCheck::new(Probe::Tcp { port: 80 }));
        container.env = vec!["PASSWORD_FILE=/run/secrets/p".to_owned()];
        spec.task.resources.limits.memory_bytes = 64 << 20;
        spec
    }

    #[test]
    fn each_broken_point_has_its_sentence() {
        assert_eq!(rejections(&all(), None, &good()), []);
        let mut spec = ServiceSpec::new("web", "app");
        spec.task.container.env = vec!["DB_PASSWORD=geheim".to_owned()];
        let mut said: Vec<String> = rejections(&all(), None, &spec)
            .iter()
            .map(ToString::to_string)
            .collect();
        spec.task.container.user = Some("00:1".to_owned());
        let required = [Practice::NonRoot].into();
        let root = rejections(&required, None, &spec);
        said.extend(root.iter().map(ToString::to_string));
        expect![[r#"
            service web breaks pinned-images, which this cluster requires: image app names no version; add the tag of a version, like app:1.0.0
            service web breaks health-checks, which this cluster requires: there is no health check in its settings; add --health-cmd, --health-http or --health-tcp, or healthcheck to the Compose file
            service web breaks memory-limits, which this cluster requires: there is no memory limit in its settings; add --limit-memory, or deploy.resources.limits.memory to the Compose file
            service web breaks non-root, which this cluster requires: it runs as the user of its image, which can be root; name a user, like --user 1000:1000, or user in the Compose file
            service web breaks no-plain-passwords, which this cluster requires: everyone who can inspect it can read DB_PASSWORD; put the values into secrets with `muster secret create NAME FILE`
            service web breaks non-root, which this cluster requires: it runs as 00:1; choose another user, like --user 1000:1000, or user in the Compose file"#]].assert_eq(&said.join("\n"));
    }

    #[test]
    fn services_from_before_a_requirement_can_be_scaled_and_not_changed() {
        let before = ServiceSpec::new("web", "app");
        let mut scaled = before.clone();
        scaled.mode = Mode::Replicated { replicas: 9 };
        scaled.task.force_update = 1;
        assert_eq!(rejections(&all(), Some(&before), &scaled), []);
        scaled.task.container.args.push("--fast".to_owned());
        assert_eq!(rejections(&all(), Some(&before), &scaled).len(), 4);
    }

    #[test]
    fn what_managers_add_to_files_is_no_change() {
        let mut wanted = ServiceSpec::new("web", "app");
        let file = FileMount::new(FileKind::Config, "site");
        wanted.task.container.files.push(file);
        let mut stored = wanted.clone();
        stored.task.container.files[0].has_placeholders = true;
        assert_eq!(rejections(&all(), Some(&stored), &wanted), []);
    }

    #[test]
    fn tasks_that_are_restarted_from_now_on_need_a_health_check() {
        let mut before = good();
        before.task.container.health = HealthPolicy::Disabled;
        before.task.restart.condition = RestartCondition::None;
        let mut spec = before.clone();
        spec.task.restart.condition = RestartCondition::Any;
        let rejected = rejections(&all(), Some(&before), &spec);
        assert!(
            matches!(
                rejected[..],
                [PracticeError {
                    practice: Practice::HealthChecks,
                    ..
                }]
            ),
            "{rejected:?}"
        );
    }

    #[test]
    fn tasks_that_run_once_need_no_health_check() {
        let mut spec = good();
        spec.task.container.health = HealthPolicy::Disabled;
        assert_eq!(
            Practice::HealthChecks.breach(&spec),
            Some(PracticeViolation::NoHealthCheck)
        );
        spec.task.restart.condition = RestartCondition::None;
        assert_eq!(Practice::HealthChecks.breach(&spec), None);
    }
}
