//! Tests of the executor with a real Docker Engine, and with sockets on which no engine responds.

mod commits;
mod credentials;
mod fake;
mod harness;
mod versions;

use std::{
    io::{Read, Write},
    net::{Ipv4Addr, TcpListener},
};

use harness::{DockerHarness, connect, labels, strings};
use muster_types::{
    container::Ulimit,
    id::{ClusterId, NodeId},
    mount::{Mount, MountSource},
    pin::ImagePin,
    resources::NANO_CPUS_PER_CORE,
    time::Timestamp,
};
use tokio::{
    net::{TcpStream, UnixListener},
    time::{Instant, sleep},
};

use super::*;

const DEADLINE: Duration = Duration::from_secs(60);
const GRACE: Duration = Duration::from_secs(20);

async fn until_it_listens(address: IpAddr) {
    until_port_listens(address, 8000).await;
}

async fn until_port_listens(address: IpAddr, port: u16) {
    let begin = Instant::now();
    while TcpStream::connect((address, port)).await.is_err() {
        assert!(begin.elapsed() < DEADLINE, "the app never listened");
        sleep(Duration::from_millis(10)).await;
    }
}

#[muster_lab::test(full(docker))]
async fn a_container_in_the_network_of_the_host_listens_there() {
    let bench = DockerHarness::new(&[]).await;
    let free = TcpListener::bind((Ipv4Addr::UNSPECIFIED, 0)).expect("a free port");
    let port = free.local_addr().expect("its address").port();
    drop(free);
    let task = bench.assignment(1, |spec, _| {
        spec.options.host_network = true;
        spec.env = vec![format!("PORT={port}")];
    });
    let container = bench.prepared(&task).await;
    let address = bench.docker.start(&container).await.expect("started");
    assert_eq!(address, Some(Ipv4Addr::LOCALHOST.into()));
    until_port_listens(Ipv4Addr::LOCALHOST.into(), port).await;
}

#[muster_lab::test(gate(docker))]
async fn a_container_lives_and_goes() {
    let bench = DockerHarness::new(&[]).await;
    let docker = &bench.docker;
    let task = bench.assignment(1, |_, _| {});
    let container = bench.prepared(&task).await;
    assert_eq!(
        docker.inspect(&container).await.expect("inspected"),
        ContainerState::Created
    );

    let address = docker
        .start(&container)
        .await
        .expect("started")
        .expect("an address");
    until_it_listens(address).await;
    docker
        .start(&container)
        .await
        .expect("starting what runs is no error");
    let running = ContainerState::Running {
        address: Some(address),
    };
    assert_eq!(
        docker.inspect(&container).await.expect("inspected"),
        running
    );
    let found = FoundContainer {
        container: container.clone(),
        task_id: task.task_id,
        fence: task.fence,
        state: running,
        isolation_grace: None,
    };
    assert_eq!(docker.list().await.expect("listed"), [found]);
    let other_node = Identity {
        node_id: NodeId::from_bits(9),
        ..bench.identity
    };
    assert_eq!(
        connect(Docker::SOCKET, other_node)
            .list()
            .await
            .expect("listed"),
        []
    );

    let check = docker
        .exec(&container, &strings(&["/app", "check"]), DEADLINE)
        .await
        .expect("ran");
    assert_eq!(
        check,
        ExecOutput {
            code: 0,
            text: "ok\n".to_owned()
        }
    );
    let missing = docker
        .exec(&container, &strings(&["/nope"]), DEADLINE)
        .await
        .expect("responded");
    assert_ne!(missing.code, 0);
    let endless = docker
        .exec(
            &container,
            &strings(&["/app", "alloc", "1"]),
            Duration::from_secs(2),
        )
        .await;
    assert!(
        matches!(&endless, Err(ExecutorError::Failed(text)) if text.contains("took longer")),
        "{endless:?}"
    );

    docker.stop(&container, GRACE).await.expect("stopped");
    docker
        .stop(&container, GRACE)
        .await
        .expect("stopping what is stopped is no error");
    let exit = docker.wait(&container).await.expect("exited");
    assert_eq!(exit, Exit::new(0), "the stop signal was received");
    docker.remove(&container).await.expect("removed");
    docker
        .remove(&container)
        .await
        .expect("removing what is gone is no error");
    assert!(matches!(
        docker.inspect(&container).await,
        Err(ExecutorError::Gone)
    ));
    assert!(matches!(
        docker.wait(&container).await,
        Err(ExecutorError::Gone)
    ));
}

#[muster_lab::test(full(docker))]
async fn exits_are_distinguished() {
    let bench = DockerHarness::new(&[]).await;
    let exit = bench
        .exit_of(&bench.assignment(1, |container, _| container.args = strings(&["exit", "3"])))
        .await;
    assert_eq!(exit, Exit::new(3));

    let greedy = bench.assignment(2, |container, limits| {
        container.args = strings(&["alloc", "64"]);
        limits.memory_bytes = 16 << 20;
    });
    let exit = bench.exit_of(&greedy).await;
    assert_eq!(
        exit,
        Exit {
            oom_killed: true,
            ..Exit::new(EXIT_SIGKILL)
        }
    );
    let container = bench.prepared(&greedy).await;
    assert!(
        bench
            .docker
            .was_oom_killed(&container)
            .await
            .expect("requested"),
        "the engine's events say so too"
    );

    let deaf = bench.assignment(3, |container, limits| {
        container.env = strings(&["IGNORE_TERM=1"]);
        limits.memory_bytes = 64 << 20;
    });
    let container = bench.prepared(&deaf).await;
    bench.docker.start(&container).await.expect("started");
    bench
        .docker
        .stop(&container, Duration::from_millis(300))
        .await
        .expect("killed eventually");
    let exit = bench.docker.wait(&container).await.expect("exited");
    assert_eq!(exit, Exit::new(EXIT_SIGKILL));
}

#[muster_lab::test(full(docker))]
async fn the_engine_gets_all_settings_of_a_container() {
    let bench = DockerHarness::new(&["HEALTHCHECK --interval=2s CMD [\"/app\", \"check\"]"]).await;
    let task = bench.assignment(1, |container, limits| {
        container.labels = labels(&[("tier", "front"), ("muster.node", "forged")]);
        container.hostname = Some("webhost".to_owned());
        container.user = Some("1000:1000".to_owned());
        container.workdir = Some("/work".to_owned());
        container.env = strings(&["A=1"]);
        container.read_only = true;
        container.cap_add = strings(&["NET_ADMIN"]);
        container.cap_drop = strings(&["MKNOD"]);
        container.stop_signal = Some("SIGINT".to_owned());
        container.ulimits = vec![Ulimit {
            name: "nofile".to_owned(),
            soft: 100,
            hard: 200,
        }];
        let source = MountSource::Tmpfs {
            size_bytes: 1 << 20,
            mode: Some(0o1777),
            options: Vec::new(),
        };
        container.mounts = vec![Mount {
            source,
            target: "/scratch".to_owned(),
            read_only: false,
        }];
        *limits = muster_types::resources::Limits {
            nano_cpus: 500_000_000,
            memory_bytes: 32 << 20,
            pids: 20,
        };
    });
    let prepared = bench
        .docker
        .prepare(&task, &|_| {})
        .await
        .expect("prepared");
    let health = prepared.image_health.expect("the image has a check");
    assert_eq!(health.interval, Duration::from_secs(2));

    let found = bench
        .docker
        .inspected(&prepared.container.0)
        .await
        .expect("inspected");
    assert_eq!(found.name, Some(format!("/web.3.{}", task.task_id)));
    let config = found.config.expect("a config");
    let has = config.labels.expect("labels");
    assert_eq!(has.get("tier").map(String::as_str), Some("front"));
    assert_eq!(
        has.get("muster.node"),
        Some(&bench.identity.node_id.to_string()),
        "a forged label does not hold"
    );
    assert_eq!(
        has.get("muster.service-name").map(String::as_str),
        Some("web")
    );
    assert_eq!(config.hostname.as_deref(), Some("webhost"));
    assert_eq!(config.user.as_deref(), Some("1000:1000"));
    assert_eq!(config.working_dir.as_deref(), Some("/work"));
    assert_eq!(config.stop_signal.as_deref(), Some("SIGINT"));
    assert_eq!(
        config.healthcheck.and_then(|check| check.test),
        Some(strings(&["NONE"])),
        "the agent checks health"
    );
    let host = found.host_config.expect("a host config");
    assert_eq!(
        (host.nano_cpus, host.memory, host.pids_limit),
        (Some(500_000_000), Some(32 << 20), Some(20))
    );
    assert_eq!(host.memory_swap, host.memory);
    assert_eq!(host.readonly_rootfs, Some(true));
    assert_eq!(
        host.security_opt, None,
        "setuid executables work, as in Swarm"
    );
    assert_eq!(host.cap_add, Some(strings(&["NET_ADMIN"])));
    assert_eq!(host.cap_drop, Some(strings(&["MKNOD"])));
    assert_eq!(host.ulimits.map(|list| list.len()), Some(1));
    assert_eq!(host.mounts.map(|list| list.len()), Some(1));
}

#[muster_lab::test(full(docker))]
async fn logs_come_by_stream_tail_and_time() {
    let bench = DockerHarness::new(&[]).await;
    let task = bench.assignment(1, |_, _| {});
    let container = bench.prepared(&task).await;
    let address = bench
        .docker
        .start(&container)
        .await
        .expect("started")
        .expect("an address");
    until_it_listens(address).await;
    let written = async {
        while bench
            .all_logs(&container, LogOptions::default())
            .await
            .is_empty()
        {}
    };
    timeout(DEADLINE, written).await.expect("its first line");
    let mut following = bench.docker.logs(
        &container,
        LogOptions {
            follow: true,
            ..LogOptions::default()
        },
    );
    let mut next = async || {
        timeout(DEADLINE, following.next())
            .await
            .expect("in time")
            .expect("an item")
            .expect("read")
    };
    let LogItem::Line(first) = next().await else {
        panic!("a line")
    };
    assert_eq!(
        (first.text.as_slice(), first.stderr),
        (&b"listening on port 8000"[..], false)
    );
    assert_eq!(next().await, LogItem::CaughtUp);
    bench.docker.stop(&container, GRACE).await.expect("stopped");
    let LogItem::Line(second) = next().await else {
        panic!("a line")
    };
    assert_eq!(second.text, b"stopped");
    assert!(
        timeout(DEADLINE, following.next())
            .await
            .expect("in time")
            .is_none(),
        "following stops with the container"
    );

    let last = bench
        .all_logs(
            &container,
            LogOptions {
                tail: Some(1),
                ..LogOptions::default()
            },
        )
        .await;
    assert_eq!(last, [second]);
    let whole = bench.all_logs(&container, LogOptions::default()).await;
    assert_eq!(whole.len(), 2);
    let later = std::time::UNIX_EPOCH.elapsed().expect("after 1970") + Duration::from_secs(3600);
    let since = Timestamp::from_millis(u64::try_from(later.as_millis()).expect("fits")).millis();
    assert_eq!(
        bench
            .all_logs(
                &container,
                LogOptions {
                    since: Some(since),
                    ..LogOptions::default()
                }
            )
            .await,
        []
    );

    let wrong = bench.assignment(2, |container, _| container.args = strings(&["what"]));
    let container = bench.prepared(&wrong).await;
    bench.docker.start(&container).await.expect("started");
    bench.docker.wait(&container).await.expect("exited");
    let complaint = bench.all_logs(&container, LogOptions::default()).await;
    assert!(
        complaint[0].stderr && complaint[0].text.starts_with(b"demo-app: usage"),
        "{complaint:?}"
    );
}

#[muster_lab::test(full(docker))]
async fn a_second_try_adopts_what_the_first_made() {
    let bench = DockerHarness::new(&[]).await;
    let task = bench.assignment(1, |_, _| {});
    let container = bench.prepared(&task).await;
    assert_eq!(bench.prepared(&task).await, container);
    let stranger = Identity {
        cluster_id: ClusterId::from_bits(bench.identity.cluster_id.bits() + 1),
        ..bench.identity
    };
    let rejection = connect(Docker::SOCKET, stranger)
        .prepare(&task, &|_| {})
        .await
        .expect_err("not its own");
    assert!(
        rejection.to_string().contains("not this task's"),
        "{rejection}"
    );
}

#[muster_lab::test(full(docker))]
async fn a_creation_that_was_broken_off_is_in_the_next_list() {
    let bench = DockerHarness::new(&[]).await;
    let task = bench.assignment(1, |_, _| {});
    let begun = tokio::sync::Notify::new();
    let progress = |message: String| {
        if message.starts_with("creating") {
            begun.notify_one();
        }
    };
    tokio::select! {
        biased;
        prepared = bench.docker.prepare(&task, &progress) => panic!("not broken off: {prepared:?}"),
        () = begun.notified() => {}
    }
    let found = bench.docker.list().await.expect("listed");
    assert_eq!(
        found.iter().map(|found| found.task_id).collect::<Vec<_>>(),
        [task.task_id]
    );
    bench
        .docker
        .remove(&found[0].container)
        .await
        .expect("removed");
}

#[muster_lab::test(full(docker))]
async fn a_container_that_can_never_run_is_rejected() {
    let bench = DockerHarness::new(&[]).await;
    let absent = bench.assignment(1, |container, _| container.entrypoint = strings(&["/nope"]));
    let container = bench.prepared(&absent).await;
    let rejection = bench
        .docker
        .start(&container)
        .await
        .expect_err("there is no such file");
    assert!(
        matches!(&rejection, ExecutorError::Rejected(text) if text.contains("/nope")),
        "{rejection:?}"
    );

    let elsewhere = bench.assignment(2, |container, _| {
        container.pin = Some(ImagePin::LocalId(format!("sha256:{}", "0".repeat(64))));
    });
    let rejection = bench
        .docker
        .prepare(&elsewhere, &|_| {})
        .await
        .expect_err("not on this node");
    assert!(
        matches!(&rejection, ExecutorError::Rejected(text) if text.contains("push it to a registry")),
        "{rejection:?}"
    );

    let source = MountSource::bind("/no/such/directory");
    let unmountable = bench.assignment(3, |container, _| {
        container.mounts = vec![Mount {
            source,
            target: "/x".to_owned(),
            read_only: false,
        }];
    });
    let rejection = bench
        .docker
        .prepare(&unmountable, &|_| {})
        .await
        .expect_err("nothing to mount");
    assert!(
        matches!(&rejection, ExecutorError::Rejected(text) if text.contains("/no/such/directory")),
        "{rejection:?}"
    );
}

#[muster_lab::test(full(docker))]
async fn a_host_port_that_is_taken_fails_with_a_sentence() {
    let bench = DockerHarness::new(&[]).await;
    let taken = TcpListener::bind("0.0.0.0:0").expect("a port");
    let port = taken.local_addr().expect("bound").port();
    let task = bench.assignment_on_host_ports(1, &[port]);
    let container = bench.prepared(&task).await;
    let failure = bench
        .docker
        .start(&container)
        .await
        .expect_err("it is taken");
    assert!(
        matches!(&failure, ExecutorError::Failed(text) if text.contains("by another process")),
        "{failure:?}"
    );
    // Unlike a drop, this also closes the copy in a process that another test is starting.
    let fd = std::os::fd::AsRawFd::as_raw_fd(&taken);
    nix::sys::socket::shutdown(fd, nix::sys::socket::Shutdown::Both).expect("a listener");
    drop(taken);
    bench
        .docker
        .start(&container)
        .await
        .expect("now it is free");
    let second = bench
        .prepared(&bench.assignment_on_host_ports(2, &[port]))
        .await;
    let failure = bench.docker.start(&second).await.expect_err("it is taken");
    assert!(
        matches!(&failure, ExecutorError::Failed(text) if text.contains("by another container")),
        "{failure:?}"
    );
    bench
        .docker
        .stop(&second, GRACE)
        .await
        .expect("what never ran is stopped");
    assert_eq!(
        bench.docker.inspect(&second).await.expect("inspected"),
        ContainerState::Created
    );
}

#[muster_lab::test(full(docker))]
async fn each_host_port_of_one_container_port_opens() {
    let bench = DockerHarness::new(&[]).await;
    let free = [(); 2].map(|()| TcpListener::bind("0.0.0.0:0").expect("a port"));
    let ports = free.map(|listener| listener.local_addr().expect("bound").port());
    let container = bench
        .prepared(&bench.assignment_on_host_ports(1, &ports))
        .await;
    bench.docker.start(&container).await.expect("started");
    for port in ports {
        let address = (Ipv4Addr::LOCALHOST, port);
        timeout(DEADLINE, TcpStream::connect(address))
            .await
            .expect("in time")
            .expect("the engine listens");
    }
}

#[muster_lab::test(full(docker))]
async fn a_cpu_limit_above_the_hosts_cores_limits_nothing() {
    let bench = DockerHarness::new(&[]).await;
    let host = bench.docker.describe().await.resources.nano_cpus;
    for requested in [host + 1, host * 100, host, host / 2] {
        let container = bench
            .prepared(&bench.assignment(requested, |_, limits| limits.nano_cpus = requested))
            .await;
        let has = bench
            .docker
            .inspected(&container.0)
            .await
            .expect("inspected")
            .host_config
            .expect("a host config");
        assert_eq!(has.nano_cpus, i64::try_from(requested.min(host)).ok());
    }
}

/// Starts a registry that responds to every request for an image with "manifest unknown", and returns
/// its port. The registry stops with the test process.
fn empty_registry() -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let port = listener.local_addr().expect("bound").port();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let mut request = [0; 4096];
            let length = stream.read(&mut request).unwrap_or(0);
            let (status, body) = if request[..length].starts_with(b"GET /v2/ ") {
                ("200 OK", "{}")
            } else {
                (
                    "404 Not Found",
                    r#"{"errors":[{"code":"MANIFEST_UNKNOWN","message":"manifest unknown"}]}"#,
                )
            };
            let response = format!(
                "HTTP/1.1 {status}\r\nContent-Type: application/json\r\nContent-Length: \
                 {}\r\nConnection: close\r\n\r\n{body}",
                body.len()
            );
            // The engine tries TLS first and disconnects after this response.
            stream.write_all(response.as_bytes()).ok();
        }
    });
    port
}

#[muster_lab::test(full(docker))]
async fn an_image_no_registry_has_is_rejected_and_a_registry_that_is_away_is_not_final() {
    let bench = DockerHarness::new(&[]).await;
    // Without a registry, the containerd store does not show whether it has pulled the image. Its id is a digest too.
    let local = if muster_lab::docker::has_containerd_store() {
        ImagePin::Digest
    } else {
        ImagePin::LocalId
    };
    assert_eq!(
        bench.docker.resolve(&bench.tag, None).await.expect("local"),
        local(bench.image_id.clone()).into()
    );
    let pinned = format!("web@sha256:{}", "a".repeat(64));
    let digest = ImagePin::Digest(format!("sha256:{}", "a".repeat(64)));
    assert_eq!(
        bench
            .docker
            .resolve(&pinned, None)
            .await
            .expect("already said"),
        digest.into()
    );

    let unknown = format!("127.0.0.1:{}/web:1", empty_registry());
    let rejection = bench
        .docker
        .resolve(&unknown, None)
        .await
        .expect_err("unknown");
    assert!(
        matches!(&rejection, ResolveError::Missing(text) if text.contains("manifest unknown")),
        "{rejection:?}"
    );
    let unreachable = bench
        .docker
        .resolve("127.0.0.1:1/web:1", None)
        .await
        .expect_err("nobody listens there");
    assert!(
        matches!(&unreachable, ResolveError::Unreachable(text) if text.contains("refused")),
        "{unreachable:?}"
    );
    let task = bench.assignment(1, |container, _| {
        container.image = unknown;
        container.pin = None;
    });
    let rejection = bench
        .docker
        .prepare(&task, &|_| {})
        .await
        .expect_err("unknown");
    assert!(
        matches!(&rejection, ExecutorError::Rejected(text) if text.contains("push the image")),
        "{rejection:?}"
    );

    let away = bench.assignment(2, |container, _| {
        container.image = "127.0.0.1:1/web:1".to_owned();
        container.pin = None;
    });
    let failure = bench
        .docker
        .prepare(&away, &|_| {})
        .await
        .expect_err("nobody listens there");
    assert!(matches!(&failure, ExecutorError::Failed(_)), "{failure:?}");
}

#[muster_lab::test(full(docker))]
async fn the_directories_of_images_have_their_layers() {
    let harness = DockerHarness::new(&[]).await;
    harness.prepared(&harness.assignment(1, |_, _| {})).await;
    let directories = harness
        .docker
        .images()
        .expect("a store")
        .directories()
        .await
        .expect("a response");
    let found = std::process::Command::new("find")
        .args(&directories)
        .args(["-name", "app"])
        .output()
        .expect("find runs");
    assert!(
        found.status.success() && !found.stdout.is_empty(),
        "{directories:?}"
    );
    // The engine's own directory would be right only as long as it starts containerd itself.
    let engine = harness
        .docker
        .client()
        .await
        .expect("a client")
        .info()
        .await
        .expect("a response");
    let own = std::path::PathBuf::from(engine.docker_root_dir.expect("a directory"));
    assert_eq!(
        directories.contains(&own),
        !muster_lab::docker::has_containerd_store()
    );
}

#[muster_lab::test(full(docker))]
async fn the_engine_describes_itself() {
    let bench = DockerHarness::new(&[]).await;
    let description = bench.docker.describe().await;
    assert_eq!(
        (description.name, &description.health),
        ("docker", &EngineHealth::Ok)
    );
    assert_eq!(description.os, "linux");
    assert!(
        description.resources.nano_cpus >= NANO_CPUS_PER_CORE
            && description.resources.memory_bytes > 0
    );
    bench.docker.ping().await.expect("it responds");
}

#[tokio::test]
async fn missing_or_unresponsive_engine_is_unavailable() {
    let identity = Identity {
        cluster_id: ClusterId::from_bits(1),
        node_id: NodeId::from_bits(1),
    };
    let dir = tempfile::tempdir().expect("a temporary directory");
    let absent = connect(dir.path().join("absent.sock"), identity);
    assert!(
        matches!(absent.describe().await.health, EngineHealth::Unavailable(text) if text.contains("start Docker"))
    );
    assert!(matches!(
        absent.list().await,
        Err(ExecutorError::Unavailable(_))
    ));

    let path = dir.path().join("silent.sock");
    let _listener = UnixListener::bind(&path).expect("a socket");
    let silent = connect(&path, identity);
    assert!(
        matches!(silent.describe().await.health, EngineHealth::Unavailable(text) if text.contains("did not respond"))
    );
    assert!(matches!(
        silent.ping().await,
        Err(ExecutorError::Unavailable(_))
    ));

    let path = dir.path().join("closing.sock");
    let listener = UnixListener::bind(&path).expect("a socket");
    let closing = tokio::spawn(async move { while listener.accept().await.is_ok() {} });
    let broken = connect(&path, identity);
    let container = ContainerId("x".to_owned());
    assert!(matches!(
        broken.wait(&container).await,
        Err(ExecutorError::Unavailable(_))
    ));
    assert!(matches!(
        broken.inspect(&container).await,
        Err(ExecutorError::Unavailable(_))
    ));
    closing.abort();
}
