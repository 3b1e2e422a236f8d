//! Secrets of tasks: the wait for them, and their files in memory.

use std::{fs, sync::Arc};

use muster_agent::executor::sim::Sim;
use muster_types::{
    assignment::Assignment,
    file::{FileKind, FileMount, FilePin},
    id::FileId,
    task_state::{DesiredState, TaskState},
    version::Revision,
};

use crate::fake::{
    Manager, assignment,
    node::{IDENTITY, Node, config},
    task,
};

fn with_secret() -> Assignment {
    let mut assignment = assignment(1, &[]);
    let mut secret = FileMount::new(FileKind::Secret, "db");
    secret.pin = Some(FilePin {
        file_id: FileId::from_bits(1),
        revision: Revision(1),
    });
    let template = Arc::make_mut(&mut assignment.template);
    template.spec.container.files.push(secret);
    assignment
}

#[tokio::test]
async fn a_task_waits_for_its_secret_and_says_so() {
    let dir = tempfile::tempdir().unwrap();
    let memory = tempfile::tempdir_in("/dev/shm").unwrap();
    let manager = Manager::start().await;
    let sim = Arc::new(Sim::new(IDENTITY));
    let mut config = config(dir.path(), &sim, vec![manager.address.to_string()]);
    config.files = memory.path().join("files");
    let dir = config.files.clone();
    let node = Node::start_with(config).await;
    manager.assign(with_secret());
    let said = manager
        .until("a reason", |received| received.error(task(1)))
        .await;
    assert_eq!(
        said,
        "waits for secret db: the manager responded: there is no such secret"
    );

    manager.keep_secret(b"hunter2");
    let status = manager.until_state(task(1), TaskState::Running).await;
    assert_eq!(status.error, None);
    let files = || fs::read_dir(&dir).unwrap().map(|file| file.unwrap().path());
    assert_eq!(fs::read(files().next().unwrap()).unwrap(), b"hunter2");

    manager.want(task(1), DesiredState::Shutdown);
    manager.until_state(task(1), TaskState::Shutdown).await;
    // The agent reports the exit before it removes the file.
    while files().count() > 0 {
        tokio::task::yield_now().await;
    }
    node.stop().await;
}

/// The memory of a host is empty after its start, also for containers that were only prepared.
#[tokio::test]
async fn a_prepared_task_gets_its_secret_again_after_a_start_of_the_host() {
    let dir = tempfile::tempdir().unwrap();
    let memory = tempfile::tempdir_in("/dev/shm").unwrap();
    let manager = Manager::start().await;
    let sim = Arc::new(Sim::new(IDENTITY));
    let files = memory.path().join("files");
    let start = async || {
        let mut config = config(dir.path(), &sim, vec![manager.address.to_string()]);
        config.files = files.clone();
        Node::start_with(config).await
    };
    manager.keep_secret(b"hunter2");
    let mut prepared = with_secret();
    prepared.desired = DesiredState::Ready;
    manager.assign(prepared);
    let node = start().await;
    manager.until_state(task(1), TaskState::Ready).await;
    node.stop().await;

    fs::remove_dir_all(&files).unwrap();
    manager.keep_secret(b"");
    manager.want(task(1), DesiredState::Running);
    let node = start().await;
    let said = manager
        .until("a reason", |received| received.error(task(1)))
        .await;
    assert!(said.starts_with("waits for secret db: "), "{said}");
    manager.keep_secret(b"hunter2");
    manager.until_state(task(1), TaskState::Running).await;
    assert_eq!(fs::read_dir(&files).unwrap().count(), 1);
    node.stop().await;
}
