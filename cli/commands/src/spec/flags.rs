//! Flags that `service create` and `service update` share. Each flag sets one value of the spec. A
//! flag that is not given leaves the spec unchanged, so both commands use the same `apply`.

use std::{fmt, time::Duration};

use clap::builder::{PossibleValuesParser, TypedValueParser};
use muster_types::{
    container::ContainerSpec,
    endpoint::{PortConfig, Protocol},
    isolation::OnIsolation,
    network::EndpointMode,
    parse,
    resources::{PIDS_MAX, ResourceRequirements},
    restart::{RestartCondition, RestartPolicy},
    service::{REPLICAS_MAX, ServiceSpec},
    writer::{ON_ISOLATION_LABEL, PRIVATE_IPC_LABEL},
};

use super::{
    engine::EngineFlags,
    health::HealthFlags,
    job,
    members::MemberFlags,
    networks::endpoint_modes,
    rollout::{AnalysisFlags, RollbackFlags, UpdateFlags},
    words,
};
use crate::{error::Error, flags::whole};

#[derive(clap::Args, Clone, Debug, Default, PartialEq)]
pub struct CommonFlags {
    #[command(flatten)]
    pub container: ContainerFlags,
    #[command(flatten)]
    pub engine: EngineFlags,

    #[command(flatten)]
    pub runs: super::runs::RunFlags,
    /// Let the service's name lead to one virtual address or to each task (default vip)
    ///
    /// With vip, connections are spread over the ready tasks. With dnsrr, the name leads to the
    /// addresses of the ready tasks in changing order, for clients that choose a task themselves.
    #[arg(long, value_name = "MODE", value_parser = endpoint_modes(), help_heading = "Network")]
    pub endpoint_mode: Option<EndpointMode>,
    #[command(flatten)]
    pub resources: ResourceFlags,
    #[command(flatten)]
    pub health: HealthFlags,
    #[command(flatten)]
    pub members: MemberFlags,
    #[command(flatten)]
    pub restart: RestartFlags,
    #[command(flatten)]
    pub update: UpdateFlags,
    /// Update this many tasks first, then wait for `muster service promote` (default 0: off)
    #[arg(long, value_name = "N", value_parser = whole(0..=REPLICAS_MAX), help_heading = "Update")]
    pub canary: Option<u32>,
    #[command(flatten)]
    pub analysis: AnalysisFlags,
    #[command(flatten)]
    pub rollback: RollbackFlags,
    /// Keep or stop the tasks on a node that loses contact with the managers (default keep)
    ///
    /// In a cluster of several nodes, the default is stop for a service that writes to shared
    /// storage.
    ///
    /// With keep, the tasks continue next to their replacements on other nodes. With stop, they stop
    /// before their replacements start, so there are never two. The replacements then start
    /// later by the stop grace period and 3s.
    #[arg(long, value_name = "ANSWER", value_parser = isolation_policies(), help_heading = "Placement")]
    pub on_isolation: Option<OnIsolation>,
    /// Maximum number of tasks on each node; 0 means no limit
    #[arg(long, value_name = "N", value_parser = whole(0..=REPLICAS_MAX), help_heading = "Placement")]
    pub replicas_max_per_node: Option<u32>,
}

#[derive(clap::Args, Clone, Debug, Default, PartialEq, Eq)]
#[command(next_help_heading = "Container")]
pub struct ContainerFlags {
    /// User in the container: name, uid or uid:gid
    #[arg(short, long, value_name = "USER")]
    pub user: Option<String>,
    /// Working directory in the container
    #[arg(short, long, value_name = "PATH")]
    pub workdir: Option<String>,
    /// Hostname of the container
    #[arg(long, value_name = "NAME")]
    pub hostname: Option<String>,
    /// Command that replaces the image's ENTRYPOINT, split into words like in a shell
    ///
    /// An empty value creates a service without an entrypoint. In an update it returns to the image's
    /// entrypoint, and '""' removes that.
    #[arg(long, value_name = "COMMAND", value_parser = CommandWords::parse)]
    pub entrypoint: Option<CommandWords>,
    /// Mount the container's root filesystem read-only
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    pub read_only: Option<bool>,
    /// Run an init as PID 1 that forwards signals and reaps processes
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    pub init: Option<bool>,
    /// no-new-privileges[=false|default], seccomp=unconfined, systempaths=unconfined,
    /// apparmor=PROFILE or label=VALUE; KEY=default removes one
    #[arg(long, value_name = "OPTION", value_parser = SecurityOption::parse)]
    pub security_opt: Vec<SecurityOption>,
    /// Signal to stop the container (default: the image's, else SIGTERM)
    #[arg(long, value_name = "SIGNAL", value_parser = SignalFlag::parse)]
    pub stop_signal: Option<SignalFlag>,
    /// Time from the stop signal to SIGKILL (default 10s)
    ///
    /// Before the signal, open requests get up to 10s to finish.
    #[arg(long, value_name = "DURATION", value_parser = parse::duration)]
    pub stop_grace_period: Option<Duration>,
}

/// A command line in one flag. It has its own type, because clap expects a repeated flag for a
/// list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommandWords(pub Vec<String>);

impl CommandWords {
    pub fn parse(text: &str) -> Result<Self, String> {
        words::split(text).map(Self)
    }
}

/// The choice of no-new-privileges, or `None` for the cluster's default.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SecurityOption {
    NoNewPrivileges(Option<bool>),
    Set(String),
    Remove(String),
}

impl SecurityOption {
    fn parse(text: &str) -> Result<Self, parse::ParseError> {
        match text.strip_suffix("default") {
            _ if text.starts_with(parse::NO_NEW_PRIVILEGES) => {
                parse::no_new_privileges(text).map(Self::NoNewPrivileges)
            }
            Some(key @ ("seccomp=" | "systempaths=" | "apparmor=" | "label=")) => {
                Ok(Self::Remove(key.to_owned()))
            }
            Some(_) | None => muster_types::privileges::security_option(text).map(Self::Set),
        }
    }

    fn apply(&self, container: &mut ContainerSpec) {
        let all = &mut container.options.privileges.security_options;
        match self {
            Self::NoNewPrivileges(choice) => container.no_new_privileges = *choice,
            Self::Set(option) => {
                all.retain(|old| {
                    !(old.starts_with("apparmor=") && option.starts_with("apparmor="))
                });
                all.insert(option.clone());
            }
            Self::Remove(key) => all.retain(|option| !option.starts_with(key)),
        }
    }
}

/// The ports of one `--publish`. A range contains several ports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Published(pub Vec<PortConfig>);

impl Published {
    pub fn parse(text: &str) -> Result<Self, parse::ParseError> {
        parse::port(text).map(Self)
    }
}

/// The ports that a `--publish-rm` names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TargetPort {
    /// A port of the container, like `53` or `53/udp`. Without a protocol, it stands for all of them.
    Number(u16, Option<Protocol>),
    /// Ports as `--publish-add` takes them, with their text.
    Published(Vec<PortConfig>, String),
}

impl TargetPort {
    pub fn parse(text: &str) -> Result<Self, parse::ParseError> {
        if text.contains([':', '=', '-']) {
            return Ok(Self::Published(parse::port(text)?, text.to_owned()));
        }
        let (port, protocol) = match text.split_once('/') {
            Some((port, name)) => (port, Some(parse::protocol(name)?)),
            None => (text, None),
        };
        Ok(Self::Number(parse::whole(port, 1..=u16::MAX)?, protocol))
    }

    #[must_use]
    pub fn matches(&self, port: &PortConfig) -> bool {
        match self {
            Self::Number(target, protocol) => {
                port.target == *target && protocol.is_none_or(|protocol| protocol == port.protocol)
            }
            Self::Published(named, _) => named.iter().any(|named| {
                (named.target, named.protocol, named.mode)
                    == (port.target, port.protocol, port.mode)
                    && (named.published == 0 || named.published == port.published)
                    && named
                        .host_ip
                        .is_none_or(|ip| port.host_ip.map_or(ip.is_unspecified(), |own| own == ip))
            }),
        }
    }
}

impl fmt::Display for TargetPort {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Number(port, Some(protocol)) => write!(out, "{port}/{protocol}"),
            Self::Number(port, None) => write!(out, "{port}"),
            Self::Published(_, text) => out.write_str(text),
        }
    }
}

/// A signal's name, or `None` for the image's own signal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SignalFlag(pub Option<String>);

impl SignalFlag {
    fn parse(text: &str) -> Result<Self, parse::ParseError> {
        if text.is_empty() {
            Ok(Self(None))
        } else {
            parse::signal(text).map(Some).map(Self)
        }
    }
}

#[derive(clap::Args, Clone, Debug, Default, PartialEq, Eq)]
#[command(next_help_heading = "Resources")]
pub struct ResourceFlags {
    /// Maximum number of CPUs for each task, like 0.5; 0 means no limit
    #[arg(long, value_name = "CPUS", value_parser = parse::cpus)]
    pub limit_cpu: Option<u64>,
    /// Maximum memory for each task, like 512m or 2g; 0 means the cluster's default
    ///
    /// `muster info` shows the default. Swarm has no limit by default.
    #[arg(long, value_name = "BYTES", value_parser = parse::memory)]
    pub limit_memory: Option<u64>,
    /// Maximum number of processes for each task; 0 means the cluster's default
    ///
    /// `muster info` shows the default. Swarm has no limit by default.
    #[arg(long, value_name = "N", value_parser = whole(0..=PIDS_MAX))]
    pub limit_pids: Option<u64>,
    /// CPUs reserved on the node for each task
    #[arg(long, value_name = "CPUS", value_parser = parse::cpus)]
    pub reserve_cpu: Option<u64>,
    /// Memory reserved on the node for each task
    #[arg(long, value_name = "BYTES", value_parser = parse::memory)]
    pub reserve_memory: Option<u64>,
}

#[derive(clap::Args, Clone, Debug, Default, PartialEq, Eq)]
#[command(next_help_heading = "Restart")]
pub struct RestartFlags {
    /// Condition for replacing a finished task (default any; on-failure for jobs)
    #[arg(long, value_name = "CONDITION", value_parser = conditions())]
    pub restart_condition: Option<RestartCondition>,
    /// Delay before a finished task is replaced, or auto (default auto; Swarm: 5s)
    ///
    /// The delay of auto is 0.5s at first. It doubles with each exit in a row, up to 60s. An exit
    /// without an error counts too. From the second exit in a row on, starts are at least 1s apart,
    /// even with a shorter delay.
    #[arg(long, value_name = "DURATION", value_parser = RestartDelay::parse)]
    pub restart_delay: Option<RestartDelay>,
    /// Maximum number of replacements for a slot; 0 means no limit (default 0)
    #[arg(long, value_name = "N", value_parser = whole(0..=u32::MAX))]
    pub restart_max_attempts: Option<u32>,
    /// Time for which a replacement counts towards the maximum; 0s means forever (default 0s)
    #[arg(long, value_name = "DURATION", value_parser = parse::duration)]
    pub restart_window: Option<Duration>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RestartDelay {
    Auto,
    Fixed(Duration),
}

impl RestartDelay {
    fn parse(text: &str) -> Result<Self, parse::ParseError> {
        if text.eq_ignore_ascii_case("auto") {
            return Ok(Self::Auto);
        }
        parse::duration(text).map(Self::Fixed).map_err(|error| {
            let accepted = format!("{}, or auto", error.accepted);
            parse::ParseError { accepted, ..error }
        })
    }
}

fn isolation_policies() -> impl TypedValueParser<Value = OnIsolation> {
    PossibleValuesParser::new(["keep", "stop"]).try_map(|word| parse::on_isolation(&word))
}

fn conditions() -> impl TypedValueParser<Value = RestartCondition> {
    PossibleValuesParser::new(["none", "on-failure", "any"])
        .try_map(|word| parse::restart_condition(&word))
}

/// Sets the string. An empty string resets the setting.
fn set_text(target: &mut Option<String>, flag: Option<&String>) {
    if let Some(text) = flag {
        *target = Some(text.clone()).filter(|text| !text.is_empty());
    }
}

fn set<T: Clone>(target: &mut T, flag: Option<&T>) {
    if let Some(value) = flag {
        target.clone_from(value);
    }
}

impl CommonFlags {
    /// Applies the flags to the spec and returns warnings.
    pub fn apply(&self, spec: &mut ServiceSpec) -> Result<Vec<String>, Error> {
        job::check(self, spec)?;
        spec.edit_labels(|labels| self.runs.apply(labels))?;
        self.container.apply(&mut spec.task.container);
        self.engine.apply(&mut spec.task.container.options);
        match self.engine.ipc {
            Some(true) => _ = spec.labels.remove(PRIVATE_IPC_LABEL),
            Some(false) => {
                _ = spec
                    .labels
                    .insert(PRIVATE_IPC_LABEL.to_owned(), "true".to_owned())
            }
            None => {}
        }
        self.resources.apply(&mut spec.task.resources);
        self.health.apply(&mut spec.task.container)?;
        self.members.apply(spec)?;
        let warnings = self.restart.apply(&mut spec.task.restart)?;
        self.update.apply(&mut spec.update);
        set(&mut spec.update.canary, self.canary.as_ref());
        self.analysis.apply(&mut spec.update);
        self.rollback.apply(&mut spec.rollback);
        set(&mut spec.task.on_isolation, self.on_isolation.as_ref());
        // A spec cannot show that `keep` was chosen, and the managers have another default for some writers.
        match self.on_isolation {
            Some(OnIsolation::Keep) => {
                _ = spec
                    .labels
                    .insert(ON_ISOLATION_LABEL.to_owned(), "keep".to_owned())
            }
            Some(OnIsolation::Stop) => _ = spec.labels.remove(ON_ISOLATION_LABEL),
            None => {}
        }
        set(&mut spec.endpoint.mode, self.endpoint_mode.as_ref());
        if let Some(max) = self.replicas_max_per_node {
            spec.task.placement.max_replicas_per_node = Some(max).filter(|&max| max > 0);
        }
        Ok(warnings)
    }
}

impl ContainerFlags {
    pub fn has_empty_entrypoint(&self) -> bool {
        self.entrypoint
            .as_ref()
            .is_some_and(|words| words.0.is_empty())
    }

    fn apply(&self, container: &mut ContainerSpec) {
        let ContainerSpec {
            entrypoint,
            workdir,
            user,
            hostname,
            read_only,
            init,
            stop_signal,
            stop_grace_period,
            no_new_privileges: _,
            // Other groups of flags set these, for `create` and for `update`.
            image: _,
            pin: _,
            labels: _,
            args: _,
            env: _,
            mounts: _,
            cap_add: _,
            cap_drop: _,
            ulimits: _,
            health: _,
            health_timing: _,
            checks: _,
            hosts: _,
            dns: _,
            files: _,
            options: _,
        } = container;
        set_text(user, self.user.as_ref());
        set_text(workdir, self.workdir.as_ref());
        set_text(hostname, self.hostname.as_ref());
        set(entrypoint, self.entrypoint.as_ref().map(|words| &words.0));
        set(read_only, self.read_only.as_ref());
        set(init, self.init.as_ref());

        set(
            stop_signal,
            self.stop_signal.as_ref().map(|signal| &signal.0),
        );
        set(stop_grace_period, self.stop_grace_period.as_ref());
        self.security_opt
            .iter()
            .for_each(|option| option.apply(container));
    }
}

impl ResourceFlags {
    fn apply(&self, resources: &mut ResourceRequirements) {
        set(&mut resources.limits.nano_cpus, self.limit_cpu.as_ref());
        set(
            &mut resources.limits.memory_bytes,
            self.limit_memory.as_ref(),
        );
        set(&mut resources.limits.pids, self.limit_pids.as_ref());
        set(
            &mut resources.reservations.nano_cpus,
            self.reserve_cpu.as_ref(),
        );
        set(
            &mut resources.reservations.memory_bytes,
            self.reserve_memory.as_ref(),
        );
    }
}

impl RestartFlags {
    fn apply(&self, restart: &mut RestartPolicy) -> Result<Vec<String>, Error> {
        set(&mut restart.condition, self.restart_condition.as_ref());
        match self.restart_delay {
            Some(RestartDelay::Auto) => restart.delay = None,
            Some(RestartDelay::Fixed(delay)) => restart.delay = Some(delay),
            None => {}
        }
        if let Some(attempts) = self.restart_max_attempts {
            restart.max_attempts = Some(attempts).filter(|&attempts| attempts > 0);
        }
        set(&mut restart.window, self.restart_window.as_ref());
        self.check(restart)
    }

    /// Checks the resulting policy if any restart flag is given. A flag that resets a setting
    /// contradicts nothing. Settings from before restarts were turned off are kept for the time
    /// when restarts are turned on again.
    fn check(&self, policy: &RestartPolicy) -> Result<Vec<String>, Error> {
        let requested = [
            (
                "--restart-delay",
                matches!(self.restart_delay, Some(RestartDelay::Fixed(_))),
            ),
            (
                "--restart-max-attempts",
                self.restart_max_attempts
                    .is_some_and(|attempts| attempts > 0),
            ),
            (
                "--restart-window",
                self.restart_window.is_some_and(|window| !window.is_zero()),
            ),
        ];
        if *self == Self::default() {
            return Ok(Vec::new());
        }
        match (
            policy.condition,
            requested
                .into_iter()
                .find(|(_, is_requested)| *is_requested),
        ) {
            (RestartCondition::None, Some((flag, _))) => Err(Error::Usage(format!(
                "--restart-condition none never replaces a finished task, so {flag} has no \
                 effect; leave one of the two out, or give another condition"
            ))),
            (RestartCondition::None, None) => Ok(Vec::new()),
            (RestartCondition::OnFailure | RestartCondition::Any, _) => {
                Ok(idle_window(policy).into_iter().collect())
            }
        }
    }
}

/// Warns about a window without a limit on attempts. Docker accepts this, so it is no error.
fn idle_window(policy: &RestartPolicy) -> Option<String> {
    (!policy.window.is_zero() && policy.max_attempts.is_none()).then(|| {
        "--restart-window has no effect without a maximum number of attempts; give \
         --restart-max-attempts too, or reset the window with --restart-window 0s"
            .to_owned()
    })
}
