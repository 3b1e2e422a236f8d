//! Keeps two tasks of this node from running databases on the same files. Unlike the managers, a node knows what an
//! image starts, and which servers run.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
    sync::Arc,
};

use muster_types::{
    assignment::Assignment,
    container::ContainerSpec,
    database::{SecondServer, Server, written_mount},
    host_storage::HostStorage,
    lock::MutexExt,
    mount::{Mount, MountSource, VolumePart},
    pin::repository,
};

use super::{
    Volumes, blocking,
    mounts::{Location, Mounts},
    open_files::text,
};
use crate::executor::{ContainerId, ExecutorError, ImageProcess, Result};

/// Names of the servers that make their data directory their working directory.
const PROCESSES: [&str; 4] = ["postgres", "postmaster", "mysqld", "mariadbd"];

#[derive(Clone, Debug)]
struct Task {
    assignment: Arc<Assignment>,
    container: ContainerId,
}

/// A directory of a mount, whichever name or link leads to it.
#[derive(Debug)]
struct DataDirectory {
    location: Location,
    /// The name or the path of the mount's source.
    volume: String,
}

impl Task {
    fn spec(&self) -> &ContainerSpec {
        &self.assignment.template.spec.container
    }

    fn written(&self) -> impl Iterator<Item = &Mount> {
        let mounts = self.spec().mounts.iter();
        mounts.filter(|mount| mount.is_exclusive() && self.assignment.awaits_writers)
    }

    /// Needs no request to the engine. A path may lead to the files of any other mount.
    fn may_meet(&self, other: &Self) -> bool {
        let is_path = |mount: &Mount| HostStorage::of(&mount.source).is_some();
        let meet = |own: &Mount, other: &Mount| {
            own.data_source() == other.data_source() || is_path(own) || is_path(other)
        };
        self.assignment.task_id != other.assignment.task_id
            && (self.written()).any(|own| other.written().any(|other| meet(own, other)))
    }

    /// Returns whether this task would do what `other` does, which runs a server in `directory`.
    fn repeats(&self, other: &Self, directory: &Path) -> bool {
        let (own, spec) = (self.spec(), other.spec());
        let is_same_program = self.assignment.service_id == other.assignment.service_id
            || (&own.entrypoint, &own.args) == (&spec.entrypoint, &spec.args)
                && repository(&own.image) == repository(&spec.image);
        let has_chosen = |entry: &&String| {
            let value = entry.split_once('=').map_or("", |(_, value)| value);
            value.starts_with('/') && directory.starts_with(value)
        };
        let mut choices = spec.env.iter().filter(has_chosen);
        is_same_program && choices.all(|entry| own.env.contains(entry))
    }
}

impl Volumes {
    /// Fails while the task would be a second server. Otherwise it counts as running for the next call.
    pub(crate) async fn admit_start(
        &self,
        assignment: Arc<Assignment>,
        container: ContainerId,
    ) -> Result<()> {
        let task = Task {
            assignment,
            container,
        };
        let (mut checked, mut may_be_server) = (BTreeSet::new(), true);
        loop {
            let others = {
                // Of two that start at once, the later one sees the earlier one.
                let _admitting = self.admitting.locked();
                let mut others = self.neighbors(&task);
                others.retain(|other| may_be_server && checked.insert(other.assignment.task_id));
                if others.is_empty() {
                    self.containers.note_start(task.assignment.task_id);
                    return Ok(());
                }
                others
            };
            let own = self.declared_directory(&task, task.spec().clone()).await?;
            may_be_server = own.is_some();
            self.check_servers(&task, own, others).await?;
        }
    }

    /// Fails if a further command in the container would be a second server. `env` has its own variables.
    pub(crate) async fn admit_command(
        &self,
        container: &ContainerId,
        command: &[String],
        env: &[String],
    ) -> Result<()> {
        let Some(task) = self.tasks().find(|task| task.container == *container) else {
            return Ok(());
        };
        let mut spec = task.spec().clone();
        (spec.entrypoint, spec.args) = (command.to_vec(), Vec::new());
        spec.env.extend_from_slice(env);
        if Server::of(&spec).is_none() {
            return Ok(());
        }
        match self.declared_directory(&task, spec).await? {
            None => Ok(()),
            own => self.check_servers(&task, own, self.neighbors(&task)).await,
        }
    }

    /// Returns the names of the tasks whose servers run on the same files, by their volume.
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

    /// Returns the tasks that may run, and write to data that they may not share.
    fn tasks(&self) -> impl Iterator<Item = Task> + use<> {
        let all = self.containers.may_run().into_iter();
        let all = all.map(|(assignment, container)| Task {
            assignment,
            container,
        });
        all.filter(|task| task.written().next().is_some())
    }

    fn neighbors(&self, task: &Task) -> Vec<Task> {
        self.tasks().filter(|other| task.may_meet(other)).collect()
    }

    /// `own` is `None` if the task's command does not show a server.
    async fn check_servers(
        &self,
        task: &Task,
        own: Option<DataDirectory>,
        others: Vec<Task>,
    ) -> Result<()> {
        for other in others.iter().filter(|_| own.is_some()) {
            let held = self.declared_directory(other, other.spec().clone()).await?;
            check_apart(own.as_ref(), other, held)?;
        }
        for (other, path) in blocking(move || running_servers(&others)).await? {
            let repeated = if own.is_none() && task.repeats(&other, &path) {
                self.locate(written_mount(task.spec(), &path)).await?
            } else {
                None
            };
            if let Some(own) = own.as_ref().or(repeated.as_ref()) {
                let held = self.locate(written_mount(other.spec(), &path)).await?;
                check_apart(Some(own), &other, held)?;
            }
        }
        Ok(())
    }

    /// Returns the data directory of the server that `spec` starts with the task's image.
    async fn declared_directory(
        &self,
        task: &Task,
        spec: ContainerSpec,
    ) -> Result<Option<DataDirectory>> {
        let image = match self.executor.image_process(&task.container).await {
            Err(ExecutorError::Gone) => ImageProcess::default(),
            found => found?,
        };
        let server = server(spec, image);
        self.locate(server.and_then(|server| server.mount(task.spec())))
            .await
    }

    async fn locate(&self, found: Option<(&Mount, PathBuf)>) -> Result<Option<DataDirectory>> {
        let Some(((mount, inside), store)) = found.zip(self.executor.volumes()) else {
            return Ok(None);
        };
        let volume = mount.data_source().unwrap_or_default().to_owned();
        // Without a path on the host, the name stands for the files.
        let mut path = PathBuf::from(&volume);
        if let MountSource::Volume { name, options } = &mount.source {
            let has_plugin = !["", "local"].contains(&options.driver.as_str());
            if !has_plugin && let Some(found) = store.find(name).await? {
                let named = found.storage.map(|storage| storage.path().into());
                path = found.data.or(named).unwrap_or(path);
            }
            if let Some(VolumePart::Below(part)) = &options.part {
                path.push(part);
            }
        }
        path.push(inside);
        let locate = move || {
            let mounts = Mounts::of_host();
            let resolved = path.is_absolute().then(|| mounts.resolve(&path));
            mounts.locate(&resolved.unwrap_or(path))
        };
        let location = blocking(locate).await?;
        Ok(Some(DataDirectory { location, volume }))
    }
}

fn check_apart(
    own: Option<&DataDirectory>,
    holder: &Task,
    held: Option<DataDirectory>,
) -> Result<()> {
    match held.filter(|held| own.is_some_and(|own| own.location == held.location)) {
        Some(DataDirectory { volume, .. }) => {
            let holder = holder.assignment.service_name.clone();
            let second = SecondServer { holder, volume };
            Err(ExecutorError::Rejected(second.to_string()))
        }
        None => Ok(()),
    }
}

/// Fills in what the spec leaves to the image, as the engines do.
fn server(mut spec: ContainerSpec, image: ImageProcess) -> Option<Server> {
    spec.env.splice(..0, image.env);
    Server::of(&spec).or_else(|| {
        if spec.entrypoint.is_empty() {
            spec.entrypoint = image.entrypoint;
            match spec.args.first() {
                None => spec.args = image.args,
                // The entrypoints of databases put the server before its flags.
                Some(first) if first.starts_with('-') => {
                    spec.args.splice(..0, image.args.into_iter().take(1));
                }
                Some(_) => {}
            }
        }
        Server::of(&spec)
    })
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
            let found = server(spec, image).map(|server| server.directory);
            assert_eq!(found, wanted.map(Into::into), "{entrypoint} {args} {env}");
        }
    }
}
