//! Test hosts that other tests rely on: they are connected, cut off, deaf in one direction, powered
//! off, and removed afterwards.

use std::{
    fs,
    net::{SocketAddr, TcpStream},
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use bollard::models::ContainerCreateBody;
use muster_lab::{
    docker::DockerEngine,
    hosts::{self, Hosts},
    require, wait,
};
use muster_tests::{
    binary,
    daemon::{Daemon, Engine},
    engine::Images,
};

/// Long enough for a connection between two namespaces of one machine. A disconnected host never
/// responds.
const CONNECT_WITHIN: Duration = Duration::from_millis(500);

fn reaches(address: SocketAddr) -> bool {
    TcpStream::connect_timeout(&address, CONNECT_WITHIN).is_ok()
}

#[muster_lab::test(gate)]
fn hosts_can_be_cut_off_and_leave_nothing_behind() {
    require!(hosts::present());
    let hosts = Hosts::make(2);
    let daemon = Daemon::start_at(binary(), Engine::Sim, hosts.place(0));
    daemon.ok(&["init"]);
    let address = daemon.address();
    wait::until("the port to respond", || {
        if reaches(address) { Ok(()) } else { Err(()) }
    });

    let from_the_other = || {
        let word = format!("echo >/dev/tcp/{}/{}", address.ip(), address.port());
        let output = hosts
            .command(1, "timeout")
            .args(["0.5", "bash", "-c", &word])
            .output();
        output.expect("bash runs").status.success()
    };
    let connects = || {
        wait::until("the other host to connect", || {
            from_the_other().then_some(()).ok_or(())
        })
    };
    connects();
    hosts.deafen(0, 1);
    assert!(
        !from_the_other() && reaches(address),
        "the host must be deaf to the other host only"
    );
    hosts.undeafen(0);
    connects();
    hosts.cut(0);
    assert!(!from_the_other() && !reaches(address));
    hosts.heal(0);
    connects();

    let name = hosts.namespace(0).to_owned();
    let dir = hosts.dir().to_owned();
    drop(daemon);
    drop(hosts);
    let left = Command::new("ip")
        .args(["netns", "list"])
        .output()
        .expect("ip runs");
    assert!(
        !String::from_utf8_lossy(&left.stdout).contains(&name),
        "{left:?}"
    );
    assert!(!dir.exists());
}

fn block_on<T>(work: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .expect("a runtime")
        .block_on(work)
}

/// Starts a container of the image. Returns its id and the /proc directory of its first process.
fn run(engine: &DockerEngine, image: &str) -> (String, PathBuf) {
    block_on(async {
        let docker = muster_demo::image::connect(&engine.socket()).await.unwrap();
        let body = ContainerCreateBody {
            image: Some(image.to_owned()),
            ..ContainerCreateBody::default()
        };
        let id = docker
            .create_container(None, body)
            .await
            .expect("a container")
            .id;
        docker.start_container(&id, None).await.expect("it starts");
        let shown = docker
            .inspect_container(&id, None)
            .await
            .expect("it is there");
        let process = shown.state.and_then(|state| state.pid).expect("it runs");
        (id, PathBuf::from(format!("/proc/{process}")))
    })
}

/// Returns whether the process runs. A process that has exited may remain as a zombie, because its
/// parent may be gone.
fn lives(process: &Path) -> bool {
    let stat = fs::read_to_string(process.join("stat")).unwrap_or_default();
    stat.rsplit_once(") ")
        .is_some_and(|(_, rest)| !rest.starts_with('Z'))
}

fn runs(engine: &DockerEngine, id: &str) -> Option<bool> {
    block_on(async {
        let docker = muster_demo::image::connect(&engine.socket()).await.ok()?;
        docker
            .inspect_container(id, None)
            .await
            .ok()?
            .state?
            .running
    })
}

#[muster_lab::test(full(docker))]
fn a_host_without_power_runs_nothing_and_its_engine_keeps_its_data() {
    require!(hosts::present());
    let images = Images::make(&["1.0.0"]);
    let hosts = Hosts::make(1);
    let engine = DockerEngine::start(&hosts, 0);
    muster_tests::engine::make_image_in(&engine, &images.name("1.0.0"));
    let (id, process) = run(&engine, &images.name("1.0.0"));
    assert!(lives(&process));

    hosts.power_off(0);
    drop(engine);
    assert!(!lives(&process), "a container kept running without power");
    hosts.heal(0);
    let engine = DockerEngine::start(&hosts, 0);
    assert_eq!(
        runs(&engine, &id),
        Some(false),
        "the container still exists and has exited"
    );
}
