//! The container of a task. Field names follow the Docker Engine API's ContainerSpec.

use std::{collections::BTreeMap, net::IpAddr, time::Duration};

use serde::{Deserialize, Serialize};

use crate::{
    changed_keys,
    engine_options::EngineOptions,
    file::{FileLayout, FileMount},
    health::{HealthPolicy, HealthTiming},
    id::TaskId,
    members::TrafficChecks,
    mount::{Mount, plain_path},
    pin::ImagePin,
};

/// Maximum length of a host name. Linux stores 64 bytes, including the terminating zero.
pub const HOSTNAME_BYTES_MAX: usize = 63;

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Ulimit {
    pub name: String,
    /// -1 means no limit.
    pub soft: i64,
    pub hard: i64,
}

impl Ulimit {
    /// Returns whether the soft limit is above the hard limit. Kernels reject such limits.
    #[must_use]
    pub fn is_inverted(&self) -> bool {
        self.hard != -1 && (self.soft == -1 || self.soft > self.hard)
    }
}

/// Resolution of names in the container. Empty lists leave the choice to the node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct DnsConfig {
    /// DNS servers for names outside of the cluster.
    pub servers: Vec<IpAddr>,
    pub search: Vec<String>,
    /// Options of `resolv.conf`.
    pub options: Vec<String>,
}

impl DnsConfig {
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ContainerSpec {
    /// The image's name as the user wrote it.
    pub image: String,
    /// Resolved form of `image`. `None` if it could not be resolved. The agent then pulls the tag.
    pub pin: Option<ImagePin>,
    /// Labels of the container, not of the service.
    pub labels: BTreeMap<String, String>,
    /// Replaces the image's ENTRYPOINT (the API's `Command`). An empty list keeps the image's own, and
    /// one empty string removes it.
    pub entrypoint: Vec<String>,
    /// Replaces the image's CMD. Empty keeps the image's own.
    pub args: Vec<String>,
    /// Entries are `KEY=value`. An entry of only `KEY` removes a variable that the image sets.
    pub env: Vec<String>,
    pub workdir: Option<String>,
    pub user: Option<String>,
    pub hostname: Option<String>,
    pub mounts: Vec<Mount>,
    pub read_only: bool,
    /// Runs the engine's init as PID 1.
    pub init: bool,
    pub cap_add: Vec<String>,
    pub cap_drop: Vec<String>,
    pub ulimits: Vec<Ulimit>,
    /// `None` uses the image's stop signal, or SIGTERM if the image has none.
    pub stop_signal: Option<String>,
    /// Time from the stop signal to SIGKILL.
    pub stop_grace_period: Duration,
    pub health: HealthPolicy,
    /// Replaces parts of the timing of the image's own check. Empty unless `health` is
    /// [`HealthPolicy::FromImage`].
    #[serde(default, skip_serializing_if = "HealthTiming::is_empty")]
    pub health_timing: HealthTiming,
    #[serde(default, skip_serializing_if = "TrafficChecks::is_empty")]
    pub checks: TrafficChecks,
    /// Additional names in the container's hosts file, as `name:address`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub hosts: Vec<String>,
    #[serde(default, skip_serializing_if = "DnsConfig::is_empty")]
    pub dns: DnsConfig,
    /// Secrets and configs.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub files: Vec<FileMount>,
    #[serde(default, skip_serializing_if = "EngineOptions::is_default")]
    pub options: EngineOptions,
    /// Keeps setuid binaries and file capabilities from gaining privileges. `None` uses the cluster's
    /// default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub no_new_privileges: Option<bool>,
}

/// Returns the id of a container in Docker's API, given its id in its engine.
///
/// The embedded engine uses the task's id, but tools such as nginx-proxy accept only ids of Docker Engine's length.
/// The id is padded at its end, so the task's id still finds the container as a prefix.
#[must_use]
pub fn api_container_id(engine_id: &str) -> String {
    const CHARS: usize = 64;
    if engine_id.len() == crate::id::ID_TEXT_LEN {
        format!("{engine_id:0<CHARS$}")
    } else {
        engine_id.to_owned()
    }
}

impl ContainerSpec {
    /// Returns whether the container gets no interface but the loopback.
    #[must_use]
    pub fn has_no_network(&self) -> bool {
        self.options.no_network || self.is_verification()
    }

    /// Returns whether the container has a network namespace of its own, with an interface to the outside.
    #[must_use]
    pub fn has_own_network(&self) -> bool {
        !self.options.host_network && !self.has_no_network() && self.options.network_of.is_none()
    }

    /// Returns whether a mount or a file has this target.
    #[must_use]
    pub fn has_target(&self, target: &str) -> bool {
        self.mounts.iter().any(|mount| mount.is_at(target))
            || self
                .files
                .iter()
                .any(|file| file.path() == plain_path(target))
    }

    /// Returns whether data at the target stays with the container, because it has no mount or a nameless one.
    #[must_use]
    pub fn has_own_data_at(&self, target: &str) -> bool {
        let mut nameless = self.mounts.iter().filter(|mount| mount.is_nameless());
        !self.has_target(target) || nameless.any(|mount| mount.is_at(target))
    }

    /// Returns whether the task's node writes files of the project into the mount's volume.
    #[must_use]
    pub fn seeds(&self, mount: &Mount) -> bool {
        let mut files = self.files.iter();
        files.any(|file| file.layout == FileLayout::Seed && mount.is_at(&file.target))
    }

    /// Returns whether the container runs on a backup that is being verified.
    #[must_use]
    pub fn is_verification(&self) -> bool {
        self.labels.contains_key(crate::backup::VERIFICATION_LABEL)
    }

    /// Docker's default.
    pub const STOP_GRACE_PERIOD: Duration = Duration::from_secs(10);
    /// Prefix of the container labels by which agents recognize their own containers. Users cannot
    /// set labels with this prefix.
    pub const RESERVED_LABELS: &str = "muster.";

    #[must_use]
    pub fn new(image: impl Into<String>) -> Self {
        Self {
            image: image.into(),
            pin: None,
            labels: BTreeMap::new(),
            entrypoint: Vec::new(),
            args: Vec::new(),
            env: Vec::new(),
            workdir: None,
            user: None,
            hostname: None,
            mounts: Vec::new(),
            read_only: false,
            init: false,
            cap_add: Vec::new(),
            cap_drop: Vec::new(),
            ulimits: Vec::new(),
            stop_signal: None,
            stop_grace_period: Self::STOP_GRACE_PERIOD,
            health: HealthPolicy::default(),
            health_timing: HealthTiming::default(),
            checks: Default::default(),
            hosts: Vec::new(),
            dns: DnsConfig::default(),
            files: Vec::new(),
            options: EngineOptions::default(),
            no_new_privileges: None,
        }
    }

    /// Returns whether the container runs without the image's ENTRYPOINT, and has none of its own.
    #[must_use]
    pub fn clears_entrypoint(&self) -> bool {
        self.entrypoint == [""]
    }

    /// Returns the host name that the embedded engine gives the container of a task by default.
    #[must_use]
    pub fn default_hostname(task: TaskId) -> String {
        const CHARS: usize = 11;
        let id = task.to_string();
        id[id.len().saturating_sub(CHARS)..].to_lowercase()
    }

    /// Returns the keys of the settings that differ in `after`.
    pub(crate) fn changed_keys(&self, after: &Self) -> Vec<&'static str> {
        let Self {
            // The image is reported with its value.
            image: _,
            pin: _,
            labels,
            entrypoint,
            args,
            env,
            workdir,
            user,
            hostname,
            mounts,
            read_only,
            init,
            cap_add,
            cap_drop,
            ulimits,
            stop_signal,
            stop_grace_period,
            health,
            health_timing,
            checks,
            hosts,
            dns,
            files,
            options,
            no_new_privileges,
        } = self;
        let is_health_changed = *health != after.health
            || *health_timing != after.health_timing
            || *checks != after.checks;
        let mut keys = changed_keys::select(&[
            ("entrypoint", *entrypoint != after.entrypoint),
            ("command", *args != after.args),
            ("environment", *env != after.env),
            ("labels", *labels != after.labels),
            ("working_dir", *workdir != after.workdir),
            ("user", *user != after.user),
            ("hostname", *hostname != after.hostname),
            ("volumes", *mounts != after.mounts),
            ("secrets or configs", *files != after.files),
            ("read_only", *read_only != after.read_only),
            ("init", *init != after.init),
            ("cap_add", *cap_add != after.cap_add),
            ("cap_drop", *cap_drop != after.cap_drop),
            ("ulimits", *ulimits != after.ulimits),
            ("dns", *dns != after.dns),
            ("extra_hosts", *hosts != after.hosts),
            ("stop_signal", *stop_signal != after.stop_signal),
            (
                "stop_grace_period",
                *stop_grace_period != after.stop_grace_period,
            ),
            ("healthcheck", is_health_changed),
            ("privileges", *no_new_privileges != after.no_new_privileges),
        ]);
        keys.extend(options.changed_keys(&after.options));
        // The first key of the options is `privileges` too.
        keys.dedup();
        keys
    }
}
