//! Finds two servers of a well-known database that would have one data directory. Stacks make no difference here.

use std::{collections::BTreeSet, path::PathBuf};

use muster_types::{
    database::{self, Database, Server},
    host_storage::HostStorage,
    mount::plain_path,
    pin::repository,
    runs::ServiceRole,
    service::ServiceSpec,
    volume::Pinning,
};

use super::second_server::{is_same_program, may_meet, shared_storage};
use crate::state::State;

/// Where the tasks of a service keep the files of their database.
struct DataDirectory {
    database: &'static Database,
    /// Only the mount suggests a server. A backup tool may have the same.
    is_presumed: bool,
    /// Names of the volume, of its path on the host, or of its export.
    volumes: BTreeSet<String>,
    /// Inside the volume.
    path: PathBuf,
    version: Option<u32>,
    /// All nodes reach the same files.
    is_shared: bool,
}

impl DataDirectory {
    /// Returns `None` if no task runs, or no other service can have the same directory.
    fn of(spec: &ServiceSpec) -> Option<Self> {
        let (server, mount, path) = database::data_mount(spec)?;
        let is_own = |text: &str| {
            let fields = [".Service.", ".Task.ID", ".Task.Name"];
            fields.iter().any(|field| text.contains(field))
        };
        let shared = shared_storage(spec, mount);
        let on_host = HostStorage::of(&mount.source).map(|storage| plain_path(storage.path()));
        let names = [mount.data_source().map(plain_path), on_host, shared.clone()];
        let names = Vec::from_iter(names.into_iter().flatten());
        let slots = spec.mode.replicas().unwrap_or(1);
        if slots == 0 || is_own(path.to_str()?) || names.iter().any(|name| is_own(name)) {
            return None;
        }
        let of_slot = |slot: u32| {
            let names = names.iter();
            names.map(move |name| name.replace("{{.Task.Slot}}", &slot.to_string()))
        };
        Some(Self {
            database: server.database,
            is_presumed: Server::of(&spec.task.container).is_none(),
            volumes: (1..=slots.min(super::REPLICAS_MAX))
                .flat_map(of_slot)
                .collect(),
            path,
            version: database::version_directory(&spec.task.container, &server),
            is_shared: shared.is_some_and(|name| !name.contains(".Node.")),
        })
    }

    /// Returns the volumes in which both directories are the same.
    fn common<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = &'a String> {
        let is_same = (self.database, &self.path) == (other.database, &other.path)
            && self
                .version
                .zip(other.version)
                .is_none_or(|(own, other)| own == other);
        self.volumes
            .intersection(&other.volumes)
            .filter(move |_| is_same)
    }
}

/// Returns a database among `specs` whose data directory becomes that of `after`, and its volume.
pub(crate) fn other_server<'a>(
    state: &State,
    specs: impl Iterator<Item = &'a ServiceSpec>,
    before: Option<&ServiceSpec>,
    after: &ServiceSpec,
) -> Option<(&'a ServiceSpec, String)> {
    let (had, own) = (
        before.and_then(DataDirectory::of),
        DataDirectory::of(after)?,
    );
    let mut others = specs.filter(|other| other.name != after.name);
    others.find_map(|holder| {
        let other = DataDirectory::of(holder)?;
        let meets = |spec: &ServiceSpec, own: &DataDirectory| {
            let volume = own.common(&other).next()?;
            (own.is_shared || other.is_shared || may_meet(state, holder, spec))
                .then(|| volume.clone())
        };
        let are_servers = |spec: &ServiceSpec, own: &DataDirectory| {
            let image = |spec: &ServiceSpec| repository(&spec.task.container.image);
            is_same_program(holder, spec) && image(holder) == image(spec)
                || !own.is_presumed && (!other.is_presumed || is_run_of(state, spec, holder))
        };
        let meets = |spec, own| meets(spec, own).filter(|_| are_servers(spec, own));
        // A job may prepare the files before the server starts. Only on one node can it wait its turn.
        let has_job = holder.mode.is_job() || after.mode.is_job();
        let take_turns = has_job && !own.is_shared || holder.role.run_kind().is_some();
        let volume = meets(after, &own).filter(|_| !take_turns || has_task(state, holder))?;
        let has_met = before
            .zip(had.as_ref())
            .and_then(|(spec, had)| meets(spec, had));
        has_met.is_none().then_some((holder, volume))
    })
}

fn is_run_of(state: &State, run: &ServiceSpec, spec: &ServiceSpec) -> bool {
    let service = state.service_named(&spec.name);
    matches!(run.role, ServiceRole::Run { of, .. } if service.is_some_and(|it| it.id == of))
}

fn has_task(state: &State, spec: &ServiceSpec) -> bool {
    let service = state.service_named(&spec.name);
    service.is_some_and(|it| {
        state
            .tasks_of_service(it.id)
            .any(|task| task.holds_resources())
    })
}

/// Returns the volume on which several replicas of a well-known database would have one data directory.
pub(crate) fn shared_by_replicas<'a>(state: &State, spec: &'a ServiceSpec) -> Option<&'a str> {
    let (server, mount, path) = database::data_mount(spec).filter(|_| !spec.mode.is_job())?;
    let name = mount.data_source()?;
    let shared = shared_storage(spec, mount);
    let device = HostStorage::of(&mount.source);
    let place = [
        Some(name),
        path.to_str(),
        shared.as_deref(),
        device.as_ref().map(HostStorage::path),
    ];
    let differs_by = |field: &str| place.iter().flatten().any(|text| text.contains(field));
    if spec.mode.replicas().is_some_and(|replicas| replicas < 2) || differs_by(".Task.") {
        return None;
    }
    let is_pinned = match spec.pinning(mount) {
        Some(Pinning::Always) => true,
        Some(Pinning::IfPinned) => state.volumes().get(&plain_path(name)).is_some(),
        Some(Pinning::Never) | None => false,
    };
    let share_a_node =
        !spec.mode.is_global() && spec.task.placement.max_replicas_per_node != Some(1);
    // Replicas of the other databases commonly form a cluster, with one volume name for all nodes.
    let meet_on_a_node = share_a_node && (is_pinned || server.database.is_postgres());
    (meet_on_a_node || shared.is_some() && !differs_by(".Node.")).then_some(name)
}
