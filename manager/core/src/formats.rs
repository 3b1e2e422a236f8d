//! Formats of the log, named after the features that need them.

/// Newest log format that this version reads. It is raised when managers that read only the formats
/// before it could misread an entry, whether or not their version was released. An entry of a newer
/// format stops a manager with a clear message. It is never skipped. ADR 7 lists the formats.
pub const LOG_FORMAT: u16 = 17;

/// Newest format that the first release reads. Its own entries have formats 1 to 3.
pub const FIRST_RELEASE: u16 = 3;
/// Services that change the timing of their image's health check.
pub const HEALTH_TIMING: u16 = 4;
/// Placeholders in host names and mounts, removed environment variables, and constraints that
/// require an empty label.
pub const SWARMS_MEANINGS: u16 = 4;
/// Time at which nodes that are down were last seen.
pub const LAST_SEEN: u16 = 4;
/// Tasks that keep their container under another template of their service.
pub const KEPT_CONTAINERS: u16 = 4;
/// Departures of nodes: whether a node left by itself, and its hostname on its former tasks.
pub const DEPARTURES: u16 = 4;
/// Networks, and services, nodes and settings that have to do with them. UDP ports, and ports on one
/// address of a host.
pub const NETWORKS: u16 = 5;
/// Secrets and configs, services that use them, and nodes that can have such tasks.
pub const FILES: u16 = 6;
/// Jobs and registry credentials. Settings of tasks that are newer than
/// [`muster_types::task::SettingsLevel::First`], and nodes that know them. Placeholders in secrets and configs.
/// Practices that the cluster requires of services. Containers in networks that were started without
/// Muster, and addresses that idle nodes give up in a full network.
pub const JOBS: u16 = 7;
/// Specs with what a client of Docker's API wrote. Processes that users start in containers. The
/// key that unlocks managers.
pub const DOCKER_API: u16 = 8;

/// Settings of tasks of [`muster_types::task::SettingsLevel::SecurityOptions`], and nodes that know them. Registry
/// credentials and platforms of services. Clusters that allow new privileges. From the first such entry on,
/// the short names of stacks' services reserve nothing in a network.
pub const PLATFORMS: u16 = 9;

/// Pinned volumes, and the volumes that nodes have. From the first such entry on, placements bind volumes.
pub const VOLUMES: u16 = 10;

/// Stacks with their revisions and deployments.
pub const STACKS: u16 = 13;

/// Moves, backups and restores of volumes, backup stores, and drains that concern volumes.
pub const OPERATIONS: u16 = 13;

/// Routes with their settings and certificates, and the analysis of canaries.
pub const ROUTES: u16 = 13;
/// Access tokens, grants of stacks, and webhooks.
pub const ACCESS: u16 = 14;

/// Images of the cluster, schedules, single runs, devices and privileges, and services that wait for their switch from
/// Swarm. Plans refer to these only after a command of this format.
pub const RUNS: u16 = 15;

/// Superseded copies of volumes, read-only and inherited stores, the reasons of backups, and moves
/// that return. From the first such entry on, a later generation that appears after a restore can
/// be a conflict, and operations wait for jobs. Authors of revisions, replaced content of secrets, and
/// the stacks of unpinned volumes. Settings of [`muster_types::task::SettingsLevel::Restrictions`], and nodes that
/// know them.
pub const PROVENANCE: u16 = 16;

/// Default backups and the settings that decline them, suspended tokens, the confinement of a restored cluster, and
/// image volumes that are pinned where they are. From the first such entry on, commands carry the backup settings of
/// labels, and a revocation backs up the state.
pub const SAFE_DEFAULTS: u16 = 17;
