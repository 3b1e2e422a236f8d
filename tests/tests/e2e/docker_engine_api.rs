//! Containers, images and logs through Docker's API of a daemon, with a client that knows nothing of Muster.
//! With Docker Engine, the test has an engine of its own.

use std::{collections::HashMap, fs};

use bollard::{
    Docker,
    container::{AttachContainerResults, LogOutput},
    exec::{CreateExecOptions, StartExecResults},
    query_parameters::{
        AttachContainerOptionsBuilder, ListContainersOptionsBuilder, LogsOptionsBuilder,
        StatsOptionsBuilder,
    },
};
use futures_util::{Stream, StreamExt, TryStreamExt};
use muster_demo::image;
use muster_lab::wait;
use muster_tests::{binary, daemon::Daemon, engine};
use tokio::io::AsyncWriteExt;

const IMAGE: &str = "muster-test-docker-api:1.0.0";

struct ApiFixture {
    daemon: Daemon,
}

impl ApiFixture {
    /// Starts a cluster with the app as service `web`. The image comes through the API.
    fn start() -> Self {
        let site = Self {
            daemon: Daemon::cluster(binary(), engine::real()),
        };
        engine::block_on(async { image::build(&site.client().await, IMAGE).await })
            .expect("the engine takes an image");
        site.daemon
            .ok(&["service", "create", "--name", "web", IMAGE]);
        site.daemon.wait_running("web", 1);
        site
    }

    async fn client(&self) -> Docker {
        let socket = self.daemon.socket().with_file_name("docker.sock");
        image::connect(&socket).await.expect("a client")
    }
}

/// Returns the id of the only container of a service.
async fn container(client: &Docker, service: &str) -> String {
    let label = format!("com.docker.swarm.service.name={service}");
    let filters = HashMap::from([("label", vec![label.as_str()])]);
    let options = ListContainersOptionsBuilder::new()
        .filters(&filters)
        .build();
    let found = client.list_containers(Some(options)).await;
    let found = found.expect("a list of containers");
    assert_eq!(found.len(), 1, "{found:?}");
    found[0].id.clone().expect("an id")
}

async fn text<E: std::fmt::Debug>(output: impl Stream<Item = Result<LogOutput, E>>) -> String {
    let pieces: Vec<LogOutput> = output.try_collect().await.expect("output");
    pieces.iter().map(ToString::to_string).collect()
}

#[muster_lab::test(gate(embedded), full(docker))]
fn a_docker_client_reads_containers_and_runs_commands() {
    let site = ApiFixture::start();
    engine::block_on(async {
        let client = site.client().await;
        let id = container(&client, "web").await;
        let found = client
            .inspect_container(&id, None)
            .await
            .expect("a container");
        let labels = found
            .config
            .and_then(|config| config.labels)
            .unwrap_or_default();
        let task = &labels["com.docker.swarm.task.id"];
        assert_eq!(found.name, Some(format!("/web.1.{task}")));
        assert_eq!(labels["com.docker.swarm.node.id"], site.daemon.node_id());

        let command = CreateExecOptions {
            cmd: Some(vec!["/demo-app", "echo"]),
            attach_stdin: Some(true),
            attach_stdout: Some(true),
            attach_stderr: Some(true),
            ..CreateExecOptions::default()
        };
        let command = client
            .create_exec(&id, command)
            .await
            .expect("a command")
            .id;
        let started = client.start_exec(&command, None).await.expect("it starts");
        let StartExecResults::Attached { output, mut input } = started else {
            panic!("{started:?}");
        };
        input.write_all(b"hello\nexit 7\n").await.expect("input");
        input.shutdown().await.expect("the end of the input");
        assert_eq!(text(output).await, "no terminal\nhello\n");
        let exited = client.inspect_exec(&command).await.expect("a command");
        assert_eq!((exited.running, exited.exit_code), (Some(false), Some(7)));

        let noted = [
            "events",
            "--since",
            "10m",
            "--until",
            "0s",
            "--filter",
            "event=exec",
        ];
        wait::until("an event for the command", || {
            let events = site.daemon.run(&noted).stdout;
            let is_noted =
                events.contains(&format!("({}", &task[..12])) && events.contains("/demo-app");
            if is_noted { Ok(()) } else { Err(events) }
        });

        let options = LogsOptionsBuilder::new().stdout(true).stderr(true).build();
        let own = text(client.logs(&id, Some(options.clone()))).await;
        assert!(own.starts_with("listening on port"), "{own}");
        assert_eq!(
            text(client.service_logs("web", Some(options.clone()))).await,
            own
        );
        assert_eq!(text(client.task_logs(task, Some(options))).await, own);

        let options = StatsOptionsBuilder::new()
            .stream(false)
            .one_shot(true)
            .build();
        let sample = client.stats(&id, Some(options)).next().await;
        let sample = sample.expect("a sample").expect("a sample");
        let memory = sample.memory_stats.and_then(|memory| memory.usage);
        assert!(memory.is_some_and(|used| used > 0), "{memory:?}");
    });
}

#[muster_lab::test(full(embedded, docker))]
fn a_docker_client_types_into_a_service() {
    let site = ApiFixture::start();
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("stack.yaml");
    let stack =
        format!("services: {{echo: {{image: '{IMAGE}', command: [echo], stdin_open: true}}}}");
    fs::write(&file, stack).expect("a file");
    site.daemon.ok(&[
        "stack",
        "deploy",
        "--compose-file",
        &file.display().to_string(),
        "app",
    ]);
    site.daemon.wait_running("app_echo", 1);
    engine::block_on(async {
        let client = site.client().await;
        let id = container(&client, "app_echo").await;
        let options = AttachContainerOptionsBuilder::new();
        let options = options.stream(true).stdin(true).stdout(true).build();
        let attached = client.attach_container(&id, Some(options)).await;
        let AttachContainerResults {
            mut output,
            mut input,
        } = attached.expect("a connection");
        input.write_all(b"hello\n").await.expect("input");
        let line = output.next().await.expect("a line").expect("a line");
        assert_eq!(line.to_string(), "hello\n");
    });
    let logs = || site.daemon.ok(&["service", "logs", "--raw", "app_echo"]);
    wait::until("the line in the log", || {
        if logs().contains("hello") {
            Ok(())
        } else {
            Err(logs())
        }
    });
}
