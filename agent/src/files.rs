//! Secrets and configs of this node's tasks, as files in memory. They never reach a disk.
//!
//! A task's actor waits here until the files of its task exist. Missing ones are fetched from the
//! manager of the present session. Executors mount them from [`mounts`]. Tasks with the same
//! revision, owner and mode share a file. The files outlast the daemon, but not the host. A file is
//! removed with the last task that uses it.

mod memory;
pub(crate) mod nodes;

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use async_trait::async_trait;
use muster_proto::v1::{self, dispatcher_client::DispatcherClient};
use muster_types::{
    assignment::Assignment,
    container::ContainerSpec,
    file::{FileLayout, FileMount},
    id::{NodeId, TaskId},
    lock::MutexExt,
    mount::plain_path,
    registry::RegistryCredentials,
};
use ring::digest::{SHA256, digest};
use tokio::{sync::watch, time::timeout};
use tonic::transport::Channel;
use tracing::warn;

use crate::{credentials, executor::CredentialSource};

/// Maximum time for one file. Files are small, and a manager that does not respond is soon replaced.
const FETCH_MAX: Duration = Duration::from_secs(10);
/// Delay before a manager is queried again.
const RETRY: Duration = Duration::from_secs(1);

/// The tmpfs of run-muster.secrets.mount.
const OWN_MOUNT: &str = "/run/muster.secrets";
/// Every Linux host has this tmpfs, but systemd-logind deletes a user's files from it at logout.
const SHARED_MOUNT: &str = "/dev/shm";

/// Returns the directory for the files of a node.
#[must_use]
pub fn dir(node: NodeId) -> PathBuf {
    choose_directory(Path::new(OWN_MOUNT), Path::new(SHARED_MOUNT), node)
}

/// A node that has a directory in `shared` keeps it until the host restarts, because its containers have
/// these paths in their mounts.
fn choose_directory(own: &Path, shared: &Path, node: NodeId) -> PathBuf {
    let [in_own, in_shared] = [own, shared].map(|mount| mount.join(format!("muster-{node}")));
    if in_own.exists() || memory::is_usable(own) && !in_shared.exists() {
        in_own
    } else {
        in_shared
    }
}

/// Returns the paths on this host that the task's container mounts, each with its target.
pub(crate) fn mounts(
    dir: &Path,
    task: TaskId,
    spec: &ContainerSpec,
) -> impl Iterator<Item = (PathBuf, String)> {
    let mounted = entries(spec).filter(|parts| parts[0].layout != FileLayout::Seed);
    mounted.map(move |parts| (dir.join(name(task, parts)), parts[0].path()))
}

/// Returns each single file, and the parts of each archive.
fn entries(spec: &ContainerSpec) -> impl Iterator<Item = &[FileMount]> {
    spec.files.chunk_by(|one, next| {
        !one.layout.is_file() && (one.layout, &one.target) == (next.layout, &next.target)
    })
}

fn name(task: TaskId, parts: &[FileMount]) -> String {
    let names = parts
        .iter()
        .map(|file| name_of_part(task, file))
        .collect::<Vec<_>>()
        .join(" ");
    let sum = || {
        digest(&SHA256, names.as_bytes())
            .as_ref()
            .first_chunk()
            .copied()
            .map_or(0, u128::from_be_bytes)
    };
    match parts[0].layout {
        FileLayout::File => names,
        FileLayout::Tree => format!("tree-{:032x}", sum()),
        FileLayout::Seed => format!("seed-{:032x}", sum()),
    }
}

fn name_of_part(task: TaskId, file: &FileMount) -> String {
    let FileMount { uid, gid, mode, .. } = file;
    let pin = file.pin.map_or_else(String::new, |pin| {
        format!("{}.{}", pin.file_id, pin.revision)
    });
    // With placeholders, each task has its own content.
    if file.has_placeholders {
        format!("{pin}.{uid}.{gid}.{mode:o}.{task}")
    } else {
        format!("{pin}.{uid}.{gid}.{mode:o}")
    }
}

/// Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Files(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    dir: PathBuf,
    /// Files are created and removed under this lock.
    needed: Mutex<NeededFiles>,
    /// `None` while there is no session.
    manager: watch::Sender<Option<DispatcherClient<Channel>>>,
    /// One file is fetched at a time, so tasks with the same secret fetch it once.
    turn: tokio::sync::Mutex<()>,
}

/// The names of the files that tasks need.
#[derive(Debug, Default)]
struct NeededFiles {
    by_task: BTreeMap<TaskId, BTreeSet<String>>,
    /// The number of tasks that need each file.
    task_counts: BTreeMap<String, usize>,
    /// A removal has failed, so the directory has files that no task needs.
    has_leftovers: bool,
}

impl NeededFiles {
    fn add(&mut self, task: TaskId, name: String) {
        if self.by_task.entry(task).or_default().insert(name.clone()) {
            *self.task_counts.entry(name).or_default() += 1;
        }
    }

    /// Forgets the task, and returns the files that no other task needs.
    fn remove(&mut self, task: TaskId) -> Vec<String> {
        let mut unused = Vec::new();
        for name in self.by_task.remove(&task).unwrap_or_default() {
            match self.task_counts.get_mut(&name) {
                Some(count) if *count > 1 => *count -= 1,
                Some(_) | None => {
                    self.task_counts.remove(&name);
                    unused.push(name);
                }
            }
        }
        unused
    }
}

/// Queries the manager of the session that is current when credentials are needed. A pull can wait minutes for
/// its turn.
#[derive(Debug)]
pub(crate) struct TaskCredentials {
    files: Files,
    task: TaskId,
}

#[async_trait]
impl CredentialSource for TaskCredentials {
    async fn load(&self) -> Result<Vec<RegistryCredentials>, String> {
        let task = self.task;
        let manager = self.files.manager();
        credentials::CredentialFetcher { task, manager }
            .load()
            .await
    }
}

impl Files {
    pub(crate) fn new(dir: PathBuf) -> Self {
        Self(Arc::new(Inner {
            dir,
            needed: Mutex::default(),
            manager: watch::Sender::new(None),
            turn: tokio::sync::Mutex::default(),
        }))
    }

    fn locked(&self) -> MutexGuard<'_, NeededFiles> {
        self.0.needed.locked()
    }

    /// Sets the manager to query. `None` means that the session has closed.
    pub(crate) fn set_manager(&self, manager: Option<Channel>) {
        self.0
            .manager
            .send_replace(manager.map(DispatcherClient::new));
    }

    /// Returns the manager of the present session.
    pub(crate) fn manager(&self) -> Option<DispatcherClient<Channel>> {
        self.0.manager.borrow().clone()
    }

    /// Returns the source of the credentials for the task's image.
    pub(crate) fn credentials(&self, task: TaskId) -> TaskCredentials {
        let files = self.clone();
        TaskCredentials { files, task }
    }

    /// Keeps the files of a task until it finishes.
    pub(crate) fn attach(&self, assignment: &Assignment) {
        let task = assignment.task_id;
        let mut needed = self.locked();
        for parts in entries(&assignment.template.spec.container) {
            needed.add(task, name(task, parts));
        }
    }

    /// Fetches the missing files of a task. Otherwise returns the reason why one is still missing.
    pub(crate) async fn provide(&self, assignment: &Assignment) -> Result<(), String> {
        for parts in entries(&assignment.template.spec.container) {
            let provided = self.store(assignment.task_id, parts).await;
            let file = &parts[0];
            provided.map_err(|why| format!("waits for {} {}: {why}", file.kind, file.name))?;
        }
        Ok(())
    }

    /// Returns the path of the archive with files for the volume at this target.
    pub(crate) fn seed(&self, assignment: &Assignment, target: &str) -> Option<PathBuf> {
        let mut all = entries(&assignment.template.spec.container);
        let parts = all.find(|parts| {
            parts[0].layout == FileLayout::Seed && parts[0].path() == plain_path(target)
        })?;
        Some(self.0.dir.join(name(assignment.task_id, parts)))
    }

    /// Returns when another attempt makes sense.
    pub(crate) async fn retry(&self) {
        let mut manager = self.0.manager.subscribe();
        // An elapsed delay is as good as another manager.
        let _ = timeout(RETRY, manager.changed()).await;
    }

    async fn store(&self, task: TaskId, parts: &[FileMount]) -> Result<(), String> {
        let path = self.0.dir.join(name(task, parts));
        if path.exists() {
            return Ok(());
        }
        let _turn = self.0.turn.lock().await;
        if path.exists() {
            return Ok(());
        }
        let mut content = Vec::new();
        for part in parts {
            content.extend(self.fetch(task, part).await?);
        }
        let files = self.clone();
        let file = parts[0].clone();
        let written =
            tokio::task::spawn_blocking(move || files.write(task, &path, &content, &file));
        let written = written.await.map_err(io::Error::from).flatten();
        written.map_err(|error| format!("cannot write it to {}: {error}", self.0.dir.display()))
    }

    /// A blocking write outlives its caller, so the task may have finished. Nothing would remove the file then.
    fn write(&self, task: TaskId, path: &Path, content: &[u8], file: &FileMount) -> io::Result<()> {
        let needed = self.locked();
        if needed.by_task.contains_key(&task) {
            memory::write(path, content, file)?;
        }
        Ok(())
    }

    async fn fetch(&self, task: TaskId, file: &FileMount) -> Result<Vec<u8>, String> {
        let mut session = self.0.manager.subscribe();
        let manager = session.borrow_and_update().clone();
        let mut manager = manager.ok_or(
            "this host has it in memory only, and after a start of the host a manager has to send \
             it again; none can be reached",
        )?;
        let request = v1::FetchFileRequest {
            task_id: task.to_string(),
            pin: file.pin.as_ref().map(Into::into),
        };
        let response = async {
            tokio::select! {
                response = manager.fetch_file(request) => Some(response),
                _ = session.changed() => None,
            }
        };
        let response = timeout(FETCH_MAX, response).await.ok().flatten();
        let response = response.ok_or("the manager does not respond")?;
        let response =
            response.map_err(|status| format!("the manager responded: {}", status.message()))?;
        Ok(response.into_inner().content.unwrap_or_default().bytes)
    }

    /// Removes the files that only this task used. Its container has exited.
    pub(crate) fn release(&self, task: TaskId) {
        let mut needed = self.locked();
        for name in needed.remove(task) {
            let removal = memory::remove(&self.0.dir.join(name));
            needed.has_leftovers |=
                removal.is_err_and(|error| error.kind() != io::ErrorKind::NotFound);
        }
        if needed.has_leftovers {
            self.remove_others(&mut needed);
        }
    }

    /// Removes files of tasks that this agent does not know, which an earlier daemon left.
    pub(crate) fn clean_up(&self) {
        self.remove_others(&mut self.locked());
    }

    /// Removes everything, because the node leaves its cluster.
    pub(crate) fn clear(&self) {
        *self.locked() = NeededFiles::default();
        self.clean_up();
        // Fails if there is no directory, or if something else is in it.
        let _ = std::fs::remove_dir(&self.0.dir);
    }

    fn remove_others(&self, needed: &mut NeededFiles) {
        let removal = memory::retain(&self.0.dir, |name| needed.task_counts.contains_key(name));
        needed.has_leftovers = match removal {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                warn!(%error, dir = %self.0.dir.display(), "cannot remove secrets that no task uses");
                true
            }
            Ok(()) | Err(_) => false,
        };
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use muster_types::{
        file::{FileKind, FilePin},
        id::FileId,
        version::Revision,
    };

    use super::*;
    use crate::task::fixture;

    fn secret(revision: u64) -> FileMount {
        let mut file = FileMount::new(FileKind::Secret, "db");
        file.pin = Some(FilePin {
            file_id: FileId::from_bits(1),
            revision: Revision(revision),
        });
        file.mode = 0o400;
        file
    }

    fn task(number: u128, file: &FileMount) -> Assignment {
        let mut assignment = Assignment::clone(&fixture::assignment(number));
        let template = Arc::make_mut(&mut assignment.template);
        template.spec.container.files.push(file.clone());
        assignment
    }

    #[test]
    fn a_node_uses_the_own_mount_unless_it_has_files_in_the_shared_one() {
        let [own, shared] = [(); 2].map(|()| tempfile::tempdir_in("/dev/shm").unwrap());
        let own = own.path();
        let shared = shared.path();
        let chosen = |own: &Path, node| choose_directory(own, shared, NodeId::from_bits(node));
        assert_eq!(chosen(own, 1).starts_with(own), memory::is_usable(own));
        let before_upgrade = chosen(&own.join("missing"), 2);
        assert!(before_upgrade.starts_with(shared));
        std::fs::create_dir(&before_upgrade).unwrap();
        assert_eq!(chosen(own, 2), before_upgrade);
        assert!(chosen(Path::new("/proc"), 3).starts_with(shared));
    }

    #[tokio::test]
    async fn a_file_stays_as_long_as_a_task_needs_it() {
        let memory = tempfile::tempdir_in("/dev/shm").unwrap();
        let dir = memory.path().join("files");
        let shared = secret(1);
        let other = secret(2);
        let source = |file: &FileMount| dir.join(name_of_part(TaskId::from_bits(1), file));
        for file in [&shared, &other] {
            memory::write(&source(file), b"hunter2", file).unwrap();
        }
        let path = source(&shared);
        assert_eq!(std::fs::metadata(&path).unwrap().mode() & 0o777, 0o400);
        assert_eq!(std::fs::metadata(&dir).unwrap().mode() & 0o777, 0o700);

        let files = Files::new(dir.clone());
        for number in 1..=2 {
            files.attach(&task(number, &shared));
        }
        files.clean_up();
        assert!(path.exists() && !source(&other).exists());
        assert_eq!(files.provide(&task(1, &shared)).await, Ok(()));
        files.release(TaskId::from_bits(1));
        assert!(path.exists(), "the other task needs it");
        files.release(TaskId::from_bits(2));
        assert!(!path.exists());
        let missing = files.provide(&task(3, &shared)).await.unwrap_err();
        assert!(missing.starts_with("waits for secret db: "), "{missing}");
        files.clear();
        assert!(!dir.exists());
    }

    #[test]
    fn the_end_of_a_task_examines_only_its_own_files() {
        let memory = tempfile::tempdir_in("/dev/shm").unwrap();
        let dir = memory.path().join("files");
        let id = TaskId::from_bits(1);
        let [own, unknown] = [1, 2].map(|revision| dir.join(name_of_part(id, &secret(revision))));
        for path in [&own, &unknown] {
            memory::write(path, b"hunter2", &secret(1)).unwrap();
        }
        let files = Files::new(dir);
        // A restarted agent attaches a task when it reads the record, and again before the start.
        for _ in 0..2 {
            files.attach(&task(1, &secret(1)));
        }
        files.release(id);
        assert!(!own.exists());
        assert!(unknown.exists(), "the directory was listed");
    }

    #[test]
    fn a_write_that_comes_after_the_end_of_its_task_leaves_no_file() {
        let memory = tempfile::tempdir_in("/dev/shm").unwrap();
        let dir = memory.path().join("files");
        let file = secret(1);
        let id = TaskId::from_bits(1);
        let path = dir.join(name_of_part(id, &file));
        let files = Files::new(dir);
        files.attach(&task(1, &file));
        files.write(id, &path, b"hunter2", &file).unwrap();
        assert!(path.exists());
        files.release(id);
        files.write(id, &path, b"hunter2", &file).unwrap();
        assert!(!path.exists());
    }

    #[test]
    fn content_with_placeholders_is_not_shared() {
        let names =
            |file: &FileMount| [1, 2].map(|task| name_of_part(TaskId::from_bits(task), file));
        let mut file = secret(1);
        let [one, other] = names(&file);
        assert_eq!(one, other);
        file.has_placeholders = true;
        let [one, other] = names(&file);
        assert_ne!(one, other);
    }

    #[tokio::test]
    async fn credentials_come_from_the_manager_of_the_current_session() {
        let files = Files::new(PathBuf::new());
        let credentials = files.credentials(TaskId::from_bits(1));
        let none = credentials.load().await.unwrap_err();
        assert_eq!(none, "no manager can be reached");
        // Stands for a manager that has just gone away.
        let connector = tower::service_fn(|_: tonic::transport::Uri| async {
            Err::<hyper_util::rt::TokioIo<tokio::io::DuplexStream>, _>(io::Error::other("away"))
        });
        let manager = tonic::transport::Endpoint::from_static("http://manager");
        files.set_manager(Some(manager.connect_with_connector_lazy(connector)));
        let error = credentials.load().await.unwrap_err();
        assert!(error.starts_with("the manager responded: "), "{error}");
    }

    #[test]
    fn nothing_is_written_to_a_disk() {
        // `/tmp` is often in memory.
        let disk = tempfile::tempdir_in("/var/tmp").unwrap();
        let path = disk.path().join("files/db");
        memory::write(&path, b"hunter2", &secret(1)).expect_err("a disk");
        assert!(!path.exists());
    }
}
