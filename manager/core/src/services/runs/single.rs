//! The job that runs one command with a service's image, secrets, networks and volumes.

use muster_types::{
    health::HealthPolicy,
    id::ServiceId,
    mount::{MountSource, plain_path},
    network::EndpointMode,
    restart::{RestartCondition, RestartPolicy},
    runs::{BeforeUpdate, IDLE_PATH, RunKind, ServiceRole},
    service::{Mode, Service, ServiceSpec},
    volume::{Pinning, SCOPE_LABEL, SCOPE_NODE, SHARES_DATA_LABEL, scope_label},
    writer::PRIVATE_IPC_LABEL,
};

use crate::state::State;

/// Leaves room for the suffix in a name of 63 bytes.
const NAME_CHARS_MAX: usize = 50;

/// Returns a job without traffic, ports, health check or reservations. It must start on a full node too.
pub(crate) fn spec(state: &State, of: &Service, id: ServiceId, kind: RunKind) -> ServiceSpec {
    let name: String = of.spec.name.chars().take(NAME_CHARS_MAX).collect();
    let mut spec = ServiceSpec {
        labels: of.spec.labels.clone(),
        role: ServiceRole::Run { of: of.id, kind },
        task: of.spec.task.clone(),
        credentials: of.spec.credentials.clone(),
        mode: Mode::ReplicatedJob {
            completions: 1,
            max_concurrent: None,
        },
        ..ServiceSpec::new(format!("{name}-run-{:06x}", id.bits() & 0xff_ffff), "")
    };
    spec.endpoint.mode = EndpointMode::RoundRobin;
    spec.task.resources.reservations = Default::default();
    spec.task.has_compose_semantics = false;
    spec.task.container.checks = Default::default();
    spec.task.restart = RestartPolicy {
        condition: RestartCondition::None,
        ..RestartPolicy::default()
    };
    spec.task
        .networks
        .iter_mut()
        .for_each(|network| network.aliases.clear());
    let container = &mut spec.task.container;
    container.health = HealthPolicy::Disabled;
    container.health_timing = Default::default();
    container.hostname = None;
    let fill = |text: &mut String| {
        for (field, value) in [("Name", &of.spec.name), ("ID", &of.id.to_string())] {
            for space in ["", " "] {
                *text = text.replace(&format!("{{{{{space}.Service.{field}{space}}}}}"), value);
            }
        }
    };
    container.env.iter_mut().for_each(fill);
    let mut scopes = Vec::new();
    for mount in &mut container.mounts {
        // A volume of which each node has its own must not become pinned.
        let is_per_node = of
            .spec
            .pinning(mount)
            .is_some_and(|pinning| pinning != Pinning::Always);
        match &mut mount.source {
            MountSource::Volume { name, options } => {
                fill(name);
                if is_per_node && state.volumes().get(name).is_none() {
                    options
                        .labels
                        .insert(SCOPE_LABEL.to_owned(), SCOPE_NODE.to_owned());
                }
            }
            MountSource::Bind { path, .. } => {
                let scope = of.spec.labels.get(&scope_label(path)).cloned();
                fill(path);
                let plain = plain_path(path);
                let is_followed = state
                    .volumes()
                    .at_path(&plain)
                    .any(|row| row.services.contains(&of.spec.name));
                let scope = scope.or((is_per_node && !is_followed).then(|| SCOPE_NODE.to_owned()));
                scopes.extend(scope.map(|scope| (scope_label(path), scope)));
            }
            MountSource::Tmpfs { .. } => {}
        }
    }
    for labels in [&mut spec.labels, &mut container.labels] {
        labels.retain(|key, _| {
            [SHARES_DATA_LABEL, PRIVATE_IPC_LABEL].contains(&key.as_str())
                || !["muster.", "traefik.", "caddy"]
                    .iter()
                    .any(|prefix| key.starts_with(prefix))
        });
    }
    spec.labels.extend(scopes);
    spec
}

/// A job keeps the revisions of its last run's secrets and configs, and a new run gets the newest ones.
fn requested(state: &State, of: &Service, id: ServiceId, kind: RunKind) -> ServiceSpec {
    let mut spec = spec(state, of, id, kind);
    if of.spec.mode.is_job() {
        let files = &mut spec.task.container.files;
        files.iter_mut().for_each(|file| file.pin = None);
    }
    spec
}

/// Returns the job of `service run`.
#[must_use]
pub fn idle(state: &State, of: &Service, id: ServiceId) -> ServiceSpec {
    let mut spec = requested(state, of, id, RunKind::Attached);
    let container = &mut spec.task.container;
    container.entrypoint = vec![IDLE_PATH.to_owned()];
    container.args = vec!["idle".to_owned()];
    container.stop_signal = Some("SIGKILL".to_owned());
    spec
}

/// Returns the job of `service run --detach`, without its command.
#[must_use]
pub fn detached(state: &State, of: &Service, id: ServiceId) -> ServiceSpec {
    requested(state, of, id, RunKind::Detached)
}

/// Returns the job of `before_update`.
pub(crate) fn hook(state: &State, of: &Service, settings: &BeforeUpdate) -> ServiceSpec {
    let timeout = settings.timeout;
    let mut spec = spec(state, of, hook_id(of), RunKind::BeforeUpdate { timeout });
    // The old tasks keep theirs until it has finished.
    spec.task.container.options.privileges.resources.clear();
    spec.task.container.args.clone_from(&settings.command);
    spec
}

/// Each attempt at a rollout has its own.
pub(crate) fn hook_id(of: &Service) -> ServiceId {
    let attempt = of
        .rollout
        .as_ref()
        .map_or(0, |rollout| rollout.started_at.millis());
    ServiceId::from_bits(
        of.id.bits() ^ (u128::from(of.template_version.0) << 64 | u128::from(attempt)),
    )
}
