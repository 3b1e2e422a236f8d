//! Test harness for a real engine. It creates an image that contains only the demo app.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    process::Command,
    sync::{Arc, OnceLock},
};

use bollard::query_parameters::CreateImageOptions;
use futures_util::StreamExt;
use muster_types::{
    assignment::Assignment,
    container::ContainerSpec,
    endpoint::{PortConfig, Protocol, PublishMode},
    id::{ClusterId, NodeId, ServiceId, TaskId},
    isolation::OnIsolation,
    pin::ImagePin,
    placement::Placement,
    resources::{Limits, ResourceRequirements},
    restart::RestartPolicy,
    task::{Slot, TaskSpec, Template},
    task_state::DesiredState,
    version::Fence,
};

use super::*;
use crate::executor::LogRecord;

/// Returns the demo app, which is the only file in the image.
fn app() -> &'static [u8] {
    static APP: OnceLock<Vec<u8>> = OnceLock::new();
    APP.get_or_init(|| {
        let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/demo-app/src/main.rs");
        let dir = tempfile::tempdir().expect("a temporary directory");
        let binary = dir.path().join("app");
        let rustc = std::env::var_os("RUSTC").unwrap_or_else(|| "rustc".into());
        let status = Command::new(rustc)
            .args([
                "--edition",
                "2024",
                "-C",
                "target-feature=+crt-static",
                "-C",
                "strip=symbols",
                "-o",
            ])
            .args([binary.as_os_str(), source.as_os_str()])
            .status()
            .expect("rustc runs");
        assert!(status.success(), "the demo app compiles");
        std::fs::read(binary).expect("the compiled app")
    })
}

fn layer() -> Vec<u8> {
    let mut archive = tar::Builder::new(Vec::new());
    let mut header = tar::Header::new_ustar();
    header.set_size(app().len() as u64);
    header.set_mode(0o755);
    archive
        .append_data(&mut header, "app", app())
        .expect("in memory");
    archive.into_inner().expect("in memory")
}

/// The part of an engine that belongs to one test cluster.
pub(super) struct DockerHarness {
    pub(super) docker: Docker,
    pub(super) identity: Identity,
    pub(super) tag: String,
    pub(super) image_id: String,
}

impl DockerHarness {
    /// Creates the image.
    pub(super) async fn new(changes: &[&str]) -> Self {
        let identity = Identity {
            cluster_id: ClusterId::from_bits(1),
            node_id: NodeId::from_bits(2),
        };
        let docker = connect(Docker::SOCKET, identity);
        let repository = format!("muster-test-{}", identity.cluster_id);
        let all_changes = ["ENTRYPOINT [\"/app\"]"]
            .iter()
            .chain(changes)
            .map(|&change| change.to_owned());
        let options = CreateImageOptions {
            from_src: Some("-".to_owned()),
            repo: Some(repository.clone()),
            tag: Some("1".to_owned()),
            changes: all_changes.collect(),
            ..CreateImageOptions::default()
        };
        let client = docker.client().await.expect("the engine responds");
        let mut responses = client.create_image(
            Some(options),
            Some(bollard::body_full(layer().into())),
            None,
        );
        while let Some(response) = responses.next().await {
            response.expect("the engine imports the image");
        }
        let tag = format!("{repository}:1");
        let image_id = client
            .inspect_image(&tag)
            .await
            .expect("it is there now")
            .id
            .expect("it has an id");
        Self {
            docker,
            identity,
            tag,
            image_id,
        }
    }

    pub(super) fn assignment(
        &self,
        task: u64,
        change: impl FnOnce(&mut ContainerSpec, &mut Limits),
    ) -> Assignment {
        let mut container = ContainerSpec::new(&self.tag);
        container.pin = Some(ImagePin::LocalId(self.image_id.clone()));
        let mut limits = Limits::default();
        change(&mut container, &mut limits);
        let spec = TaskSpec {
            has_compose_semantics: false,
            container,
            resources: ResourceRequirements::default(),
            restart: RestartPolicy::default(),
            placement: Placement::default(),
            force_update: 0,
            on_isolation: OnIsolation::default(),
            networks: Vec::new(),
        };
        // All containers of an engine share one set of names. These bits separate the names of two
        // benches.
        let bits = self.identity.cluster_id.bits() ^ u128::from(task);
        Assignment {
            task_id: TaskId::from_bits(bits),
            service_id: ServiceId::from_bits(7),
            service_name: "web".to_owned(),
            slot: Slot::Number(3),
            fence: Fence(42),
            desired: DesiredState::Running,
            template: Arc::new(Template {
                spec,
                host_ports: Vec::new(),
            }),
            limits,
            networks: Vec::new(),
            no_new_privileges: false,
            volumes: Vec::new(),
            awaits_volumes: false,
            awaits_writers: false,
            data_owner: None,
            has_private_ipc: false,
            skips_image_check: false,
            is_confined: false,
            awaited_ports: Default::default(),
        }
    }

    /// Returns an assignment that publishes the app on each of these host ports.
    pub(super) fn assignment_on_host_ports(&self, task: u64, published: &[u16]) -> Assignment {
        let mut assignment = self.assignment(task, |_, _| {});
        let port = |&published: &u16| PortConfig {
            protocol: Protocol::Tcp,
            target: 8000,
            published,
            mode: PublishMode::Host,
            host_ip: None,
        };
        let spec = assignment.template.spec.clone();
        assignment.template = Arc::new(Template {
            spec,
            host_ports: published.iter().map(port).collect(),
        });
        assignment
    }

    pub(super) async fn prepared(&self, assignment: &Assignment) -> ContainerId {
        self.docker
            .prepare(assignment, &|_| {})
            .await
            .expect("prepared")
            .container
    }

    /// Runs a task that exits by itself, and returns its exit.
    pub(super) async fn exit_of(&self, assignment: &Assignment) -> Exit {
        let container = self.prepared(assignment).await;
        self.docker.start(&container).await.expect("started");
        self.docker.wait(&container).await.expect("exited")
    }

    pub(super) async fn all_logs(
        &self,
        container: &ContainerId,
        options: LogOptions,
    ) -> Vec<LogRecord> {
        let items =
            self.docker
                .logs(container, options)
                .map(|item| match item.expect("it can be read") {
                    LogItem::Line(line) => line,
                    LogItem::CaughtUp => panic!("it is not followed"),
                });
        items.collect().await
    }
}

pub(super) fn connect(socket: impl Into<PathBuf>, identity: Identity) -> Docker {
    Docker::connect(Options {
        socket: socket.into(),
        identity,
        dir: std::env::temp_dir(),
        files: std::env::temp_dir(),
    })
}

pub(super) fn strings(words: &[&str]) -> Vec<String> {
    words.iter().map(|&word| word.to_owned()).collect()
}

pub(super) fn labels(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
    pairs
        .iter()
        .map(|&(key, value)| (key.to_owned(), value.to_owned()))
        .collect()
}
