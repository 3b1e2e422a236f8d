//! Containers that are started with docker and connected to a network of the cluster.

use std::net::SocketAddr;

use bollard::{
    models::{ContainerCreateBody, HostConfig, PortBinding, RestartPolicy, RestartPolicyNameEnum},
    query_parameters::{
        CreateContainerOptionsBuilder, RemoveContainerOptionsBuilder, RenameContainerOptions,
        RestartContainerOptions,
    },
};
use muster_demo::image;
use muster_lab::{docker::DockerEngine, require, wait};
use muster_tests::{
    binary,
    busybox::{self, BusyboxCluster},
    engine::block_on,
    site::{self, HostCluster},
};

use crate::networks::{WEB, call_service, failures, get, responses};

/// Host of the container. It runs no manager.
const HOST: usize = 1;
const PORT: u16 = 9000;

/// Starts a container that is published by the engine itself.
fn run(engine: &DockerEngine, image_name: &str, name: &str, network: &str) {
    let binding = PortBinding {
        host_port: Some(PORT.to_string()),
        ..PortBinding::default()
    };
    let is_published = network == "default";
    let ports = is_published.then(|| [("8000/tcp".to_owned(), Some(vec![binding]))].into());
    let body = ContainerCreateBody {
        image: Some(image_name.to_owned()),
        exposed_ports: is_published.then(|| vec!["8000/tcp".to_owned()]),
        host_config: Some(HostConfig {
            network_mode: Some(network.to_owned()),
            port_bindings: ports,
            restart_policy: Some(RestartPolicy {
                name: Some(RestartPolicyNameEnum::ALWAYS),
                ..RestartPolicy::default()
            }),
            ..HostConfig::default()
        }),
        ..ContainerCreateBody::default()
    };
    let options = CreateContainerOptionsBuilder::new().name(name).build();
    block_on(async {
        let docker = image::connect(&engine.socket()).await.expect("a client");
        let created = docker.create_container(Some(options), body).await;
        created.expect("a container");
        docker.start_container(name, None).await.expect("it starts");
    });
}

fn restart(engine: &DockerEngine, name: &str) {
    block_on(async {
        let docker = image::connect(&engine.socket()).await.expect("a client");
        let restarted = docker.restart_container(name, None::<RestartContainerOptions>);
        restarted.await.expect("it starts again");
    });
}

fn remove(engine: &DockerEngine, name: &str) {
    let options = RemoveContainerOptionsBuilder::new().force(true).build();
    block_on(async {
        let docker = image::connect(&engine.socket()).await.expect("a client");
        let removed = docker.remove_container(name, Some(options)).await;
        removed.expect("it is ours to remove");
    });
}

/// Makes the container call a service until all responses arrive.
fn wait_reachable(site: &HostCluster, name: &str) {
    let container = SocketAddr::from((site.hosts.address(HOST), PORT));
    wait::until("the container to reach the service", || {
        let path = format!("/ask?name={name}&count=20");
        let found = std::panic::catch_unwind(|| responses(&get(container, &path)));
        match found {
            Ok(found) if failures(&found).is_empty() => Ok(()),
            other => Err(format!("{other:?}")),
        }
    });
}

fn has_responded(site: &HostCluster, name: &str) {
    wait::until("the service to reach the container", || {
        let found = call_service(site, name, 20);
        if failures(&found).is_empty() {
            Ok(())
        } else {
            Err(found)
        }
    });
}

fn rejections(site: &HostCluster) {
    let node = &site.cluster[HOST];
    let engine = &site.engines[HOST];
    let image_name = site.images.name("1.0.0");
    run(engine, &image_name, "hosts-own", "host");
    let task = block_on(async {
        let docker = image::connect(&engine.socket()).await.expect("a client");
        let listed = docker.list_containers(None).await.expect("a list");
        let mut names = listed
            .into_iter()
            .flat_map(|found| found.names.unwrap_or_default());
        names.find(|name| name.starts_with("/db.")).expect("a task")
    });
    for (network, container, said) in [
        ("app", "nobody", "this host has no container nobody"),
        ("app", "hosts-own", "without `docker run --network host`"),
        (
            "app",
            task.trim_start_matches('/'),
            "--network-add NETWORK db",
        ),
        ("plain", "shell", "network create --attachable"),
        ("nowhere", "shell", "nowhere"),
    ] {
        let rejected = node.rejected(&["network", "connect", network, container]);
        assert!(rejected.contains(said), "{rejected}");
    }
    remove(engine, "hosts-own");
}

#[muster_lab::test(full(docker))]
fn containers_started_with_docker_join_a_network() {
    require!(site::present());
    let mut site = HostCluster::make(binary(), 2, 1);
    let leader = &site.cluster[0];
    leader.ok(&["network", "create", "--attachable", "app"]);
    leader.ok(&["network", "create", "plain"]);
    site.create("db", &["--mode", "global", "--network", "app"]);
    let host = format!("node.id=={}", site.cluster[WEB].node_id());
    let flags = ["--network", "app", "-p", "8080:8000", "--constraint", &host];
    site.create("web", &flags);
    run(
        &site.engines[HOST],
        &site.images.name("1.0.0"),
        "shell",
        "default",
    );
    rejections(&site);

    let connect = ["network", "connect", "--alias", "tools", "app", "shell"];
    let address = site.cluster[HOST].ok(&connect);
    assert_eq!(site.cluster[HOST].ok(&connect), address, "a repetition");
    wait_reachable(&site, "db");
    has_responded(&site, "tools");
    has_responded(&site, "shell");
    let shown = site.cluster[0].ok(&["network", "inspect", "--pretty", "app"]);
    assert!(
        shown.contains("shell") && shown.contains(address.trim()),
        "{shown}"
    );
    let rejected = site.cluster[0].rejected(&[
        "service",
        "create",
        "--name",
        "tools",
        "--network",
        "app",
        "a:1",
    ]);
    assert!(
        rejected.contains("belongs to container shell"),
        "{rejected}"
    );

    // The container keeps its address and its names over restarts.
    restart(&site.engines[HOST], "shell");
    wait_reachable(&site, "db");
    site.cluster[HOST].kill();
    restart(&site.engines[HOST], "shell");
    site.cluster[HOST].restart();
    wait_reachable(&site, "db");
    site.engines[HOST].restart();
    wait_reachable(&site, "db");
    has_responded(&site, "tools");

    site.cluster[HOST].ok(&["network", "disconnect", "app", "shell"]);
    assert_ne!(failures(&call_service(&site, "tools", 1)), []);
    site.cluster[HOST].ok(&connect);
    remove(&site.engines[HOST], "shell");
    wait::until("the address to be free", || {
        let shown =
            site.cluster[0].ok(&["network", "inspect", "--format", "{{.Containers}}", "app"]);
        if shown.contains("shell") {
            Err(shown)
        } else {
            Ok(())
        }
    });
}

/// Runs Docker's command line on the container's host.
fn docker(lab: &BusyboxCluster, line: &str, arguments: &[&str]) -> Result<String, String> {
    let host = format!("unix://{}", lab.engines[HOST].socket().display());
    let mut command = std::process::Command::new("docker");
    let command = command
        .args(["-H", &host])
        .args(line.split(' '))
        .args(arguments);
    let output = command.output().expect("docker runs");
    let [stdout, stderr] = [output.stdout, output.stderr]
        .map(|bytes| String::from_utf8_lossy(&bytes).trim().to_owned());
    output.status.success().then_some(stdout).ok_or(stderr)
}

#[muster_lab::test(full(docker))]
fn a_connected_container_keeps_the_names_of_its_other_networks() {
    require!(busybox::present());
    let mut lab = BusyboxCluster::make(binary(), 2);
    lab.muster("network create --attachable app");
    for name in ["db", "cache"] {
        lab.create(
            name,
            &format!("HOST0 --network app --hostname service-{name} IMAGE"),
        );
    }
    docker(&lab, "network create own", &[]).unwrap();
    for name in ["shell", "db", "queue"] {
        let line = format!("run -d --network own --name {name} --hostname own-{name}");
        docker(&lab, &line, &[&lab.image]).unwrap();
    }
    lab.cluster[HOST].ok(&["network", "connect", "app", "shell"]);
    // The last name is queried over TCP, and its response has one record.
    let script = r"for name in db queue cache; do timeout 5 wget -qO- $name; done
        ! timeout 20 nslookup -type=a unknown. >/dev/null
        printf '\0\27\0\1\1\0\0\1\0\0\0\0\0\0\5queue\0\0\1\0\1' | timeout 3 nc 127.0.0.11 53 | head -c 10 | tail -c 1 | od -An -tu1 | xargs";
    let expect_names = |lab: &BusyboxCluster| {
        wait::until("each name to keep its meaning", || {
            match docker(lab, "exec shell sh -ec", &[script]) {
                Ok(said) if said == "own-db\nown-queue\nservice-cache\n1" => Ok(()),
                other => Err(other),
            }
        });
    };
    expect_names(&lab);
    // Its resolver then has other ports.
    lab.engines[HOST].restart();
    expect_names(&lab);

    // The ingress has to see that it cannot use the address of such a client.
    let show_client = r#"mkdir /tmp/cgi-bin; printf '#!/bin/sh\necho; echo $REMOTE_ADDR' >/tmp/cgi-bin/who; chmod +x /tmp/cgi-bin/who; exec serve"#;
    lab.create_with(
        "web",
        "HOST1 --network app -p 8080:80 IMAGE sh -c",
        &[show_client],
    );
    let url = format!("http://{}:8080/cgi-bin/who", lab.hosts.address(HOST));
    wait::until("the port to respond", || {
        docker(&lab, "exec queue timeout 5 wget -qO-", &[&url])
    });
    let client = lab
        .hosts
        .command(0, "busybox")
        .args(["wget", "-qO-", &url])
        .output()
        .expect("wget runs");
    let client = String::from_utf8_lossy(&client.stdout);
    assert!(
        client.contains(&lab.hosts.address(0).to_string()),
        "{client}"
    );

    lab.cluster[HOST].ok(&["leave"]);
    let own = docker(&lab, "exec shell timeout 20 wget -qO- queue", &[]);
    assert_eq!(own.as_deref(), Ok("own-queue"));
}

#[muster_lab::test(full(docker))]
fn a_container_that_was_renamed_before_an_upgrade_stays_its_tasks() {
    require!(busybox::present());
    let mut lab = BusyboxCluster::make(binary(), 1);
    lab.create("db", "IMAGE");
    let socket = lab.engines[0].socket();
    let running = || {
        block_on(async {
            let docker = image::connect(&socket).await.expect("a client");
            let listed = docker.list_containers(None).await.expect("a list");
            listed
                .into_iter()
                .filter_map(|found| found.id)
                .collect::<Vec<_>>()
        })
    };
    let before = running();
    lab.cluster[0].stop();
    // Released versions keep no such record.
    std::fs::remove_dir_all(lab.cluster[0].data_dir().join("agent/containers"))
        .expect("the record");
    block_on(async {
        let docker = image::connect(&socket).await.expect("a client");
        let name = "renamed".to_owned();
        let renamed = docker.rename_container(&before[0], RenameContainerOptions { name });
        renamed.await.expect("a new name");
    });

    lab.cluster[0].restart();
    lab.until_shell("db", "true");
    assert_eq!(running(), before);
    lab.muster("service scale db=0");
    wait::until("the container to stop", || {
        let found = running();
        if found.is_empty() { Ok(()) } else { Err(found) }
    });
}
