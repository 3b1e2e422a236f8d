//! Keeps settings of a service that the client of an update does not know.
//!
//! A client reads a service, changes a field and sends the whole spec back. Its messages lack the
//! settings of later versions, so their absence does not mean that somebody has removed them.
//!
//! The stored form of a spec shows which settings those are: fields that are younger than the first
//! release are left out of it while they are empty (`docs/adr/0007-log-formats.md`). A field that the
//! service has and that the client's spec leaves out is therefore kept, unless the client knows it.
//! New settings need no code here.

use std::collections::BTreeMap;

use muster_types::{
    health::{HealthPolicy, HealthTiming},
    route::{BackendProtocol, Route},
    service::{Mode, ServiceSpec},
    task::SettingsLevel,
};
use serde_json::Value;

/// Fields of [`SettingsLevel::First`] that are younger than the first release.
const OF_FIRST_SETTINGS: &[&str] = &[
    "dns",
    "files",
    "health_timing",
    "host_ip",
    "hosts",
    "mode",
    "networks",
];
/// Fields that came with [`SettingsLevel::SecurityOptions`]. `options` is that of a tmpfs.
const OF_SECURITY_OPTIONS: [(&str, &str); 2] =
    [("container", "no_new_privileges"), ("Tmpfs", "options")];

/// Field with keys that users choose.
const LABELS: &str = "labels";

/// Fields that a client knows although they can be left out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum KnownFields {
    Everything,
    /// All but those of [`SettingsLevel::Restrictions`], which the following ones lack too.
    UpToPrivileges,
    /// All but privileges.
    UpToSecurityOptions,
    /// All but [`OF_SECURITY_OPTIONS`].
    UpToContainerOptions,
    These(&'static [&'static str]),
}

impl KnownFields {
    /// `settings` and `names_files` are those of the request. Versions between the first release and
    /// the one with secrets look like the first release. Their removal of the last value of a setting
    /// has no effect.
    pub(super) fn of(settings: u32, names_files: bool) -> Self {
        match (SettingsLevel::known(settings), names_files) {
            (SettingsLevel::Restrictions, _) => KnownFields::Everything,
            (SettingsLevel::Privileges, _) => KnownFields::UpToPrivileges,
            (SettingsLevel::SecurityOptions, _) => KnownFields::UpToSecurityOptions,
            (SettingsLevel::ContainerOptions, _) => KnownFields::UpToContainerOptions,
            (SettingsLevel::First, true) => KnownFields::These(OF_FIRST_SETTINGS),
            (SettingsLevel::First, false) => KnownFields::These(&[]),
        }
    }

    fn has(self, parent: &str, field: &str) -> bool {
        match self {
            KnownFields::Everything
            | KnownFields::UpToPrivileges
            | KnownFields::UpToSecurityOptions => true,
            KnownFields::UpToContainerOptions => !OF_SECURITY_OPTIONS.contains(&(parent, field)),
            KnownFields::These(fields) => fields.contains(&field),
        }
    }
}

/// Returns the fields by which an item of this list is found again after the client has changed others.
fn identity(list: &str) -> &'static [&'static str] {
    match list {
        "mounts" => &["target"],
        "ports" => &["protocol", "target"],
        "files" => &["kind", "name"],
        _ => &[],
    }
}

/// Returns the mode that the client means. It is shown a job as the service that resembles it most, and
/// sends that back.
fn meant(sent: Mode, current: Mode) -> Mode {
    let before = match current {
        Mode::Replicated { .. } | Mode::Global => return sent,
        Mode::ReplicatedJob { max_concurrent, .. } => max_concurrent,
        Mode::GlobalJob => None,
    };
    match sent {
        Mode::Replicated { replicas } => Mode::ReplicatedJob {
            completions: replicas,
            max_concurrent: before,
        },
        Mode::Global => Mode::GlobalJob,
        job @ (Mode::ReplicatedJob { .. } | Mode::GlobalJob) => job,
    }
}

/// Returns the spec with the settings of `current` that the client does not know.
pub(super) fn complete(
    mut spec: ServiceSpec,
    current: &ServiceSpec,
    knows: KnownFields,
) -> serde_json::Result<ServiceSpec> {
    if knows == KnownFields::Everything {
        return Ok(spec);
    }
    spec.task.keep_restrictions(&current.task);
    spec.update.max_unavailable = current.update.max_unavailable;
    let forwarding = |route: &Route| (route.name(), route.port == 0);
    let known: BTreeMap<_, _> = current
        .endpoint
        .routes
        .iter()
        .map(|route| (forwarding(route), &route.options))
        .collect();
    for route in spec
        .endpoint
        .routes
        .iter_mut()
        .filter(|route| route.options.is_empty())
    {
        route.options = known
            .get(&forwarding(route))
            .copied()
            .cloned()
            .unwrap_or_default();
        route.options.task_tls &= route.protocol == BackendProtocol::Http;
        route.options.dns_challenge &= route.tls == muster_types::route::TlsMode::Auto;
    }
    if knows == KnownFields::UpToPrivileges {
        return Ok(spec);
    }
    let privileges = &current.task.container.options.privileges;
    if knows == KnownFields::UpToSecurityOptions {
        spec.task
            .container
            .options
            .privileges
            .clone_from(privileges);
        return Ok(spec);
    }
    let mut value = serde_json::to_value(&spec)?;
    keep("", &mut value, &serde_json::to_value(current)?, knows);
    let mut spec: ServiceSpec = serde_json::from_value(value)?;
    spec.task
        .container
        .options
        .privileges
        .clone_from(privileges);
    if knows != KnownFields::UpToContainerOptions {
        spec.mode = meant(spec.mode, current.mode);
    }
    // The client may have replaced the check that the timing belonged to.
    if spec.task.container.health != HealthPolicy::FromImage {
        spec.task.container.health_timing = HealthTiming::default();
    }
    Ok(spec)
}

/// `name` is the field that has the value.
fn keep(name: &str, sent: &mut Value, current: &Value, knows: KnownFields) {
    match (sent, current) {
        (Value::Object(sent), Value::Object(current)) => {
            for (field, value) in current {
                match sent.get_mut(field) {
                    Some(_) if field == LABELS => {}
                    Some(known) => keep(field, known, value, knows),
                    // Variants of enums begin with a capital letter.
                    None if field.starts_with(char::is_uppercase) || knows.has(name, field) => {}
                    None => drop(sent.insert(field.clone(), value.clone())),
                }
            }
        }
        (Value::Array(sent), Value::Array(current)) => {
            keep_items(identity(name), sent, current, knows);
        }
        (_, _) => {}
    }
}

fn keep_items(identity: &[&str], sent: &mut [Value], current: &[Value], knows: KnownFields) {
    let mut left: Vec<&Value> = current.iter().collect();
    let mut changed = Vec::new();
    for item in sent {
        // An item belongs to the first one that differs only in what the client lacks.
        let completed = |other: &&Value| {
            let mut completed = item.clone();
            keep("", &mut completed, other, knows);
            completed == **other
        };
        match left.iter().position(completed) {
            Some(place) => *item = left.remove(place).clone(),
            None => changed.push(item),
        }
    }
    for item in changed {
        let is_same = |other: &&Value| {
            let mut fields = identity.iter();
            !identity.is_empty() && fields.all(|field| item.get(field) == other.get(field))
        };
        if let Some(place) = left.iter().position(is_same) {
            keep("", item, left.remove(place), knows);
        }
    }
}

#[cfg(test)]
mod tests {
    use muster_types::{
        endpoint::{PortConfig, Protocol, PublishMode},
        file::{FileKind, FileMount},
        mount::{Mount, MountSource, VolumeOptions},
        network::{EndpointMode, NetworkAttachment},
    };

    use super::*;

    const FIRST_RELEASE: KnownFields = KnownFields::These(&[]);

    fn port(last: Option<u8>) -> PortConfig {
        PortConfig {
            protocol: Protocol::Tcp,
            target: 53,
            published: 53,
            mode: PublishMode::Host,
            host_ip: last.map(|last| [10, 0, 0, last].into()),
        }
    }

    fn current() -> ServiceSpec {
        let mut spec = ServiceSpec::new("web", "app:1");
        spec.labels = [("team".to_owned(), "a".to_owned())].into();
        spec.task.networks = vec![NetworkAttachment {
            network: "app".to_owned(),
            aliases: vec!["www".to_owned()],
        }];
        spec.task.container.hosts = vec!["db:10.0.0.9".to_owned()];
        spec.task.container.health_timing.retries = Some(5);
        spec.endpoint.mode = EndpointMode::RoundRobin;
        spec.endpoint.ports = vec![port(Some(5)), port(Some(6))];
        spec
    }

    /// Returns what the first release sends after it has read the service.
    fn read_by_the_first_release() -> ServiceSpec {
        let mut spec = current();
        spec.task.networks.clear();
        spec.task.container.hosts.clear();
        spec.task.container.health_timing = HealthTiming::default();
        spec.endpoint.mode = EndpointMode::default();
        spec.endpoint.ports = vec![port(None), port(None)];
        spec
    }

    #[test]
    fn the_first_release_removes_no_younger_setting() {
        let mut sent = read_by_the_first_release();
        sent.labels = [("zone".to_owned(), "b".to_owned())].into();
        sent.task.container.image = "app:2".to_owned();
        let mut expected = current();
        expected.labels.clone_from(&sent.labels);
        expected.task.container.image = "app:2".to_owned();
        let kept = complete(sent, &current(), FIRST_RELEASE);
        assert_eq!(kept.expect("a spec"), expected);
    }

    #[test]
    fn a_client_removes_what_it_knows() {
        for knows in [KnownFields::Everything, KnownFields::of(0, true)] {
            let sent = read_by_the_first_release();
            let kept = complete(sent.clone(), &current(), knows);
            assert_eq!(kept.expect("a spec"), sent, "{knows:?}");
        }
        assert_eq!(
            KnownFields::of(SettingsLevel::NEWEST.number(), true),
            KnownFields::Everything
        );
        assert_eq!(KnownFields::of(0, false), FIRST_RELEASE);
    }

    #[test]
    fn a_changed_item_keeps_what_the_client_lacks() {
        let options = VolumeOptions {
            driver: "nfs".to_owned(),
            ..VolumeOptions::default()
        };
        let mount = |options, read_only| Mount {
            source: MountSource::Volume {
                name: "data".to_owned(),
                options,
            },
            target: "/srv".to_owned(),
            read_only,
        };
        let file = |has_placeholders, uid| FileMount {
            has_placeholders,
            uid,
            ..FileMount::new(FileKind::Config, "app.conf")
        };
        let mut current = current();
        current.task.container.mounts = vec![mount(options.clone(), false)];
        current.task.container.files = vec![file(true, 0)];
        let mut sent = current.clone();
        sent.task.container.mounts = vec![mount(VolumeOptions::default(), true)];
        sent.task.container.files = vec![file(false, 7)];
        // The first port is as before, and the second one is published elsewhere.
        sent.endpoint.ports = vec![port(None), port(None)];
        sent.endpoint.ports[1].published = 54;
        let kept = complete(sent, &current, FIRST_RELEASE).expect("a spec");
        assert_eq!(kept.task.container.mounts, [mount(options, true)]);
        assert_eq!(kept.task.container.files, [file(true, 7)]);
        let mut moved = port(Some(6));
        moved.published = 54;
        assert_eq!(kept.endpoint.ports, [port(Some(5)), moved]);
    }

    #[test]
    fn a_job_stays_one_for_a_client_that_knows_only_services() {
        let job = |completions| Mode::ReplicatedJob {
            completions,
            max_concurrent: Some(2),
        };
        let mode = |sent, before, knows| {
            let mut spec = current();
            let mut current = current();
            spec.mode = sent;
            current.mode = before;
            complete(spec, &current, knows).expect("a spec").mode
        };
        let five = Mode::Replicated { replicas: 5 };
        assert_eq!(mode(five, job(4), FIRST_RELEASE), job(5));
        assert_eq!(mode(five, Mode::Global, FIRST_RELEASE), five);
        assert_eq!(
            mode(Mode::Global, Mode::GlobalJob, KnownFields::of(0, true)),
            Mode::GlobalJob
        );
        assert_eq!(
            mode(five, job(4), KnownFields::Everything),
            five,
            "it is rejected later"
        );
    }

    #[test]
    fn a_timing_goes_with_the_images_check() {
        let mut sent = read_by_the_first_release();
        sent.task.container.health = HealthPolicy::Disabled;
        let kept = complete(sent, &current(), FIRST_RELEASE).expect("a spec");
        assert!(kept.task.container.health_timing.is_empty());
    }
}
