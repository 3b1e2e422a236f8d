//! Keeps two tasks of this node from running databases on the same files. Unlike the managers, a node knows what an
//! image starts, and which servers run.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use muster_proto::v1::exec_input::Begin;
use muster_types::{
    assignment::Assignment,
    container::ContainerSpec,
    database::{SecondServer, Server, variable, written_mount},
    host_storage::HostStorage,
    lock::MutexExt,
    mount::{Mount, MountSource, VolumeOptions, VolumePart},
    pin::repository,
    runs::IDLE_PATH,
};

use super::{
    Volumes, blocking,
    mounts::{Location, Mounts},
    open_files::text,
};
use crate::executor::{ContainerId, ExecutorError, ImageProcess, Result};

/// Names of the servers that make their data directory their working directory.
const PROCESSES: [&str; 4] = ["postgres", "postmaster", "mysqld", "mariadbd"];
/// Time for which a service keeps its files while its server is due to start again. Otherwise a second database would
/// take them over at each update, crash or reboot.
const KEPT_FOR: Duration = Duration::from_secs(60);

#[derive(Clone, Debug)]
struct Task {
    assignment: Arc<Assignment>,
    container: ContainerId,
    has_stopped: bool,
}

/// A task or a further command in one, before it starts.
#[derive(Debug)]
struct Candidate {
    task: Task,
    /// Set for a further command.
    command: Option<ContainerSpec>,
    image: ImageProcess,
    /// Of the server that its command shows.
    declared: Option<DataDirectory>,
    /// Otherwise its `PGDATA`, if that has a database. The script of another task may be about to start it.
    suspected: Option<PathBuf>,
}

/// A directory of a mount, whichever name or link leads to it.
#[derive(Debug)]
struct DataDirectory {
    location: Location,
    /// The name or the path of the mount's source.
    volume: String,
    has_postgres: bool,
}

impl Task {
    fn new((assignment, container): (Arc<Assignment>, ContainerId)) -> Self {
        Self {
            assignment,
            container,
            has_stopped: false,
        }
    }

    fn spec(&self) -> &ContainerSpec {
        &self.assignment.template.spec.container
    }

    fn written(&self) -> impl Iterator<Item = &Mount> {
        let mounts = self.spec().mounts.iter();
        mounts.filter(|mount| mount.is_exclusive())
    }

    /// Needs no request to the engine. A path may lead to the files of any other mount.
    fn may_meet(&self, other: &Self) -> bool {
        let is_path = |mount: &Mount| HostStorage::of(&mount.source).is_some();
        let meet = |own: &Mount, other: &Mount| {
            own.data_source() == other.data_source() || is_path(own) || is_path(other)
        };
        self.assignment.task_id != other.assignment.task_id
            && self.assignment.awaits_writers
            && other.assignment.awaits_writers
            && (self.written()).any(|own| other.written().any(|other| meet(own, other)))
    }
}

impl Candidate {
    fn spec(&self) -> &ContainerSpec {
        self.command.as_ref().unwrap_or(self.task.spec())
    }

    /// `other` may be known to run a server. If its entrypoint needs no arguments for that, it may ignore any.
    fn runs_the_same(&self, other: &Task, is_server: bool) -> bool {
        // The task of `service run` only waits for its command.
        if self.spec().entrypoint == [IDLE_PATH] {
            return false;
        }
        if self.command.is_none() && self.task.assignment.service_id == other.assignment.service_id
        {
            return true;
        }
        let [own, theirs] = [self.spec(), other.spec()].map(|spec| effective(spec, &self.image));
        let line = [own.entrypoint, own.args].concat();
        let rest = line.strip_prefix(&theirs.entrypoint[..]);
        let takes_any = is_server && theirs.args.is_empty() && !theirs.entrypoint.is_empty();
        repository(&own.image) == repository(&theirs.image)
            && rest.is_some_and(|args| takes_any || args == theirs.args)
    }

    /// Returns false if a variable of `other` has chosen that directory, and this has another value.
    fn may_choose(&self, other: &Task, directory: &Path) -> bool {
        let has_chosen = |entry: &&String| {
            let value = entry.split_once('=').map_or("", |(_, value)| value);
            value.starts_with('/') && directory.starts_with(value)
        };
        let mut choices = other.spec().env.iter().filter(has_chosen);
        choices.all(|entry| self.spec().env.contains(entry))
    }
}

impl Volumes {
    /// Fails while the task would be a second server. Otherwise it counts as running for the next call.
    pub(crate) async fn admit_start(
        &self,
        assignment: Arc<Assignment>,
        container: ContainerId,
    ) -> Result<()> {
        let task = Task::new((assignment, container));
        let (mut checked, mut may_be_server) = (BTreeSet::new(), true);
        loop {
            let others = {
                // Of two that start at once, the later one sees the earlier one.
                let _admitting = self.admitting.locked();
                let mut others = self.neighbors(&task);
                others.extend(self.stopped_neighbors(&task));
                others.retain(|other| may_be_server && checked.insert(other.assignment.task_id));
                if others.is_empty() {
                    self.containers.note_start(task.assignment.task_id);
                    return Ok(());
                }
                others
            };
            let own = self.candidate(task.clone(), None).await?;
            may_be_server = own.declared.is_some() || own.suspected.is_some();
            self.check_servers(&own, others).await?;
        }
    }

    /// Fails if a further command in the container would be a second server.
    pub(crate) async fn admit_command(&self, container: &ContainerId, begin: &Begin) -> Result<()> {
        let Some(task) = self.tasks().find(|task| task.container == *container) else {
            return Ok(());
        };
        let others = self.neighbors(&task);
        if others.is_empty() {
            return Ok(());
        }
        let mut spec = task.spec().clone();
        (spec.entrypoint, spec.args) = (begin.command.clone(), begin.entrypoint_args.clone());
        spec.env.extend_from_slice(&begin.env);
        let own = self.candidate(task, Some(spec)).await?;
        self.check_servers(&own, others).await
    }

    /// Returns the names of the tasks whose servers run on the same files, by their volume. No label makes that right.
    pub(crate) async fn second_servers(&self) -> Result<BTreeMap<String, Vec<String>>> {
        let tasks = Vec::from_iter(self.tasks());
        let mut servers = BTreeMap::<_, (String, BTreeSet<_>)>::new();
        if tasks.len() > 1 {
            for (task, path) in blocking(move || running_servers(&tasks)).await? {
                if let Some(found) = self.locate(written_mount(task.spec(), &path)).await? {
                    let (volume, names) = servers.entry(found.location).or_default();
                    let of = &task.assignment;
                    names.insert((format!("{}.{}", of.service_name, of.slot), of.task_id));
                    *volume = found.volume;
                }
            }
        }
        let shared = servers.into_values().filter(|(_, names)| names.len() > 1);
        let named = shared
            .map(|(volume, tasks)| (volume, tasks.into_iter().map(|(name, _)| name).collect()));
        Ok(named.collect())
    }

    /// Returns the tasks that may run, and write to data that outlives them.
    fn tasks(&self) -> impl Iterator<Item = Task> + use<> {
        let all = self.containers.may_run().into_iter().map(Task::new);
        all.filter(|task| task.written().next().is_some())
    }

    fn neighbors(&self, task: &Task) -> Vec<Task> {
        self.tasks().filter(|other| task.may_meet(other)).collect()
    }

    fn stopped_neighbors(&self, task: &Task) -> impl Iterator<Item = Task> {
        let all = self.containers.interrupted(&task.assignment, KEPT_FOR);
        let all = all.into_iter().map(|found| Task {
            has_stopped: true,
            ..Task::new(found)
        });
        all.filter(|other| task.may_meet(other))
    }

    async fn check_servers(&self, own: &Candidate, mut others: Vec<Task>) -> Result<()> {
        let mut servers = Vec::new();
        if let Some(declared) = &own.declared {
            for other in &others {
                let held = self.candidate(other.clone(), None).await?.declared;
                check_apart(declared, other, held)?;
            }
        } else {
            others.retain(|other| own.runs_the_same(other, true));
            let twins = others
                .iter()
                .filter(|other| own.runs_the_same(other, false));
            servers.extend(twins.filter_map(|other| Some((other.clone(), own.suspected.clone()?))));
        }
        if !others.is_empty() {
            servers.extend(blocking(move || running_servers(&others)).await?);
        }
        for (other, path) in servers {
            let repeated = if own.declared.is_none() && own.may_choose(&other, &path) {
                self.locate(written_mount(own.spec(), &path)).await?
            } else {
                None
            };
            if let Some(own) = own.declared.as_ref().or(repeated.as_ref()) {
                let held = self.locate(written_mount(other.spec(), &path)).await?;
                check_apart(own, &other, held)?;
            }
        }
        Ok(())
    }

    async fn candidate(&self, task: Task, command: Option<ContainerSpec>) -> Result<Candidate> {
        let image = match self.executor.image_process(&task.container).await {
            Err(error @ ExecutorError::Unavailable(_)) => return Err(error),
            // An image may be removed while its container runs.
            found => found.unwrap_or_default(),
        };
        let spec = command.as_ref().unwrap_or(task.spec());
        let mount = server(spec, &image).and_then(|server| server.mount(spec));
        let declared = self.locate(mount).await?;
        let mut suspected = None;
        if declared.is_none()
            && command.is_none()
            && let Some(path) = variable(&effective(spec, &image), "PGDATA").map(Path::new)
        {
            let found = self.locate(written_mount(spec, path)).await?;
            suspected = found.filter(|it| it.has_postgres).map(|_| path.to_owned());
        }
        Ok(Candidate {
            task,
            command,
            image,
            declared,
            suspected,
        })
    }

    async fn locate(&self, found: Option<(&Mount, PathBuf)>) -> Result<Option<DataDirectory>> {
        let Some(((mount, inside), store)) = found.zip(self.executor.volumes()) else {
            return Ok(None);
        };
        let volume = mount.data_source().unwrap_or_default().to_owned();
        // Without a path on the host, the name stands for the files.
        let mut path = PathBuf::from(&volume);
        if let MountSource::Volume { name, options } = &mount.source {
            let has_plugin = !["", VolumeOptions::LOCAL].contains(&options.driver.as_str());
            if !has_plugin && let Some(found) = store.find(name).await? {
                let named = found.storage.map(|storage| storage.path().into());
                path = found.data.or(named).unwrap_or(path);
            }
            if let Some(VolumePart::Below(part)) = &options.part {
                path.push(part);
            }
        }
        path.push(inside);
        blocking(move || {
            let mounts = Mounts::of_host();
            if path.is_absolute() {
                path = mounts.resolve(&path);
            }
            // A file server may hang.
            let is_local = path.is_absolute() && !mounts.is_shared(&path);
            Some(DataDirectory {
                location: mounts.locate(&path),
                volume,
                has_postgres: is_local && path.join("PG_VERSION").symlink_metadata().is_ok(),
            })
        })
        .await
    }
}

fn check_apart(own: &DataDirectory, holder: &Task, held: Option<DataDirectory>) -> Result<()> {
    match held.filter(|held| held.location == own.location) {
        Some(DataDirectory { volume, .. }) => {
            let has_stopped = holder.has_stopped;
            let holder = holder.assignment.service_name.clone();
            Err(ExecutorError::Rejected(if has_stopped {
                format!(
                    "service {holder} has stopped its database on the files in {volume}, and may \
                     start it again; this task waits for its restart delay and {} s more",
                    KEPT_FOR.as_secs()
                )
            } else {
                SecondServer { holder, volume }.to_string()
            }))
        }
        None => Ok(()),
    }
}

/// Fills in what the spec leaves to the image, as the engines do.
fn effective(spec: &ContainerSpec, image: &ImageProcess) -> ContainerSpec {
    let mut spec = spec.clone();
    spec.env.splice(..0, image.env.iter().cloned());
    if spec.entrypoint.is_empty() {
        spec.entrypoint.clone_from(&image.entrypoint);
        match spec.args.first() {
            None => spec.args.clone_from(&image.args),
            // The entrypoints of databases put the server before its flags.
            Some(first) if first.starts_with('-') => {
                spec.args.splice(..0, image.args.first().cloned());
            }
            Some(_) => {}
        }
    }
    spec
}

/// The name of an image counts only with the entrypoint of that image.
fn server(spec: &ContainerSpec, image: &ImageProcess) -> Option<Server> {
    let whole = effective(spec, image);
    let named = ContainerSpec {
        env: whole.env.clone(),
        ..spec.clone()
    };
    Server::of(&named).or_else(|| Server::of(&whole))
}

/// Returns the data directories of the servers in these tasks, as they see them. It blocks, and reads only `/proc`.
fn running_servers(tasks: &[Task]) -> Vec<(Task, PathBuf)> {
    let processes = fs::read_dir("/proc").into_iter().flatten().flatten();
    let servers = processes.filter_map(|process| {
        let dir = process.path();
        text(&dir.join("comm")).filter(|name| PROCESSES.contains(&name.trim_end()))?;
        let cgroups = text(&dir.join("cgroup"))?;
        let task = tasks
            .iter()
            .position(|it| cgroups.contains(&it.container.0))?;
        Some((task, fs::read_link(dir.join("cwd")).ok()?))
    });
    let distinct = BTreeSet::from_iter(servers).into_iter();
    let of_tasks = distinct.filter_map(|(at, path)| Some((tasks.get(at)?.clone(), path)));
    of_tasks.collect()
}

#[cfg(test)]
mod tests {
    use muster_types::service::ServiceSpec;

    use super::*;

    #[test]
    fn an_image_of_its_own_is_known_by_what_it_starts() {
        let words = |text: &str| Vec::from_iter(text.split_whitespace().map(str::to_owned));
        for (entrypoint, args, env, wanted) in [
            ("", "", "", Some("/of/image")),
            ("", "-c fsync=on", "", Some("/of/image")),
            ("", "", "PGDATA=/own", Some("/own")),
            ("", "pg_dump", "", None),
            ("backup.sh", "", "", None),
            ("backup.sh", "--all", "", None),
        ] {
            let mut spec = ServiceSpec::new("db", "own").task.container;
            (spec.entrypoint, spec.args, spec.env) = (words(entrypoint), words(args), words(env));
            let image = ImageProcess {
                entrypoint: words("/wrapper"),
                args: words("postgres"),
                env: words("PGDATA=/of/image"),
            };
            let found = server(&spec, &image).map(|server| server.directory);
            assert_eq!(found, wanted.map(Into::into), "{entrypoint} {args} {env}");
        }
    }
}
