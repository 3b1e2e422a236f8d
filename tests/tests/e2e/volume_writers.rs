//! Writers that an operation cannot simply stop and start again: single runs, tasks that do not
//! stop, and containers and processes that the node does not manage.

use std::{
    io::{BufRead, BufReader},
    path::Path,
    process::{Child, Command, Stdio},
};

use bollard::{
    Docker,
    models::{ContainerCreateBody, HostConfig, VolumeCreateRequest},
    query_parameters::{CreateContainerOptionsBuilder, KillContainerOptions},
};
use muster_demo::image;
use muster_lab::{require, wait};
use muster_tests::{
    binary,
    busybox::{self, BusyboxCluster},
    daemon::Engine,
    engine::{self, block_on},
    next_steps, small_disk,
};

use crate::{
    backup_faults::{fails, shell, with_volume},
    backup_stores::add_directory,
    host_paths::LoopDevice,
    volumes::directory,
};

#[muster_lab::test(full(embedded))]
fn a_drain_waits_for_a_run_that_reads_the_volume_which_it_moves() {
    require!(busybox::present());
    let lab = with_volume(2, 1);
    let script = "until [ -e /v/go ]; do sleep 0.1; done";
    let create = format!(
        "service create --detach --name dump --schedule @yearly --mount \
         source=db,target=/v,readonly {} sh -c",
        lab.image
    );
    lab.cluster[0].ok(&create.split(' ').chain([script]).collect::<Vec<_>>());
    lab.muster("job start --detach dump");
    lab.until_shell("dump", "true");
    let node = lab.cluster[1].node_id();
    lab.muster(&format!("node update --availability drain {node}"));
    lab.until_shown("volume inspect --pretty db", "has to finish first");
    lab.shell("app", "touch /v/go");
    lab.until_shown("job runs dump", "succeeded");
    lab.until_shown("volume ls --format {{.State}}", "in-use");
    let tasks = lab.muster("service ps --quiet dump");
    assert_eq!(tasks.lines().count(), 1, "{tasks}");
}

#[muster_lab::test(full(embedded))]
fn a_backup_with_stop_waits_for_a_run_and_names_a_task_that_it_had_to_kill() {
    require!(busybox::present());
    let lab = with_volume(1, 0);
    add_directory(&lab);
    let script = "touch /v/begun; until [ -e /v/go ]; do sleep 0.1; done; echo ended >/v/rows";
    let mut run = lab.cluster[0].muster(&["service", "run", "app", "--", "sh", "-c", script]);
    let mut run = run.stdin(Stdio::null()).spawn().expect("muster runs");
    lab.until_shell("app", "test -e /v/begun");
    lab.muster("volume backup --detach --method stop db");
    lab.until_shown("volume inspect --pretty db", "has to finish first");
    lab.shell("app", "touch /v/go");
    assert!(run.wait().expect("it exits").success());
    lab.until_shown("volume inspect --pretty db", "backup to nas: done");
    assert_eq!(lab.until_shell("app", "cat /v/rows"), "ended");

    lab.create(
        "stubborn",
        "--label muster.shares_data=true --mount source=db,target=/v --stop-grace-period 1s \
         --stop-signal SIGWINCH IMAGE",
    );
    let printed = lab.cluster[0].run(&["volume", "backup", "--method", "stop", "db"]);
    assert!(
        printed.status.success()
            && printed
                .stderr
                .contains("task stubborn.1 did not stop in time")
            && !printed.stderr.contains("app.1"),
        "{printed:?}"
    );

    fails(
        &lab,
        "volume backup --command hostname db",
        "(app, stubborn); choose the one",
    );
    fails(
        &lab,
        "volume backup --command hostname --service typo db",
        "no service typo mounts",
    );
    lab.shell("stubborn", "echo dump >/tmp/dump");
    lab.cluster[0].ok(&[
        "volume",
        "backup",
        "--command",
        "cat /tmp/dump",
        "--service",
        "stubborn",
        "db",
    ]);
}

fn client(lab: &BusyboxCluster) -> Docker {
    block_on(image::connect(&lab.engines[0].socket())).expect("a client")
}

/// Starts a container that is no task on the first host.
fn start(lab: &BusyboxCluster, name: &str, bind: &str) {
    start_with(lab, name, bind, "true");
}

/// The same, and the container keeps what the script opens.
fn start_with(lab: &BusyboxCluster, name: &str, bind: &str, script: &str) {
    let command = ["sh", "-ec", &format!("{script}; exec serve")];
    let body = ContainerCreateBody {
        cmd: Some(command.map(str::to_owned).into()),
        image: Some(lab.image.clone()),
        host_config: Some(HostConfig {
            binds: Some(vec![bind.to_owned()]),
            ..HostConfig::default()
        }),
        ..ContainerCreateBody::default()
    };
    let docker = client(lab);
    let options = CreateContainerOptionsBuilder::new().name(name).build();
    block_on(async {
        docker
            .create_container(Some(options), body)
            .await
            .expect("a container");
        docker.start_container(name, None).await.expect("it starts");
    });
}

/// Creates the volume `alias`, whose options bind the path.
fn create_alias(lab: &BusyboxCluster, path: &str) {
    let options = [("type", "none"), ("o", "bind"), ("device", path)];
    let options = options.map(|(key, value)| (key.to_owned(), value.to_owned()));
    let alias = VolumeCreateRequest {
        name: Some("alias".to_owned()),
        driver_opts: Some(options.into()),
        ..VolumeCreateRequest::default()
    };
    block_on(client(lab).create_volume(alias)).expect("a volume");
}

fn kill(lab: &BusyboxCluster, name: &str) {
    let docker = client(lab);
    block_on(docker.kill_container(name, None::<KillContainerOptions>)).expect("it stops");
    // The engine may respond before its list shows the exit.
    wait::until("the container to leave the list", || {
        let running = block_on(docker.list_containers(None)).expect("a list");
        let mut names = running
            .into_iter()
            .flat_map(|it| it.names.unwrap_or_default());
        names.find(|it| it[1..] == *name).map_or(Ok(()), Err)
    });
}

/// Removes the service `app`. Unlike `service rm`, this returns only after its task with the volume has finished.
fn remove_app(lab: &BusyboxCluster) {
    lab.muster("service update --mount-rm /v --update-order stop-first app");
    lab.muster("service rm app");
}

#[muster_lab::test(full(docker))]
fn a_task_waits_while_a_container_of_compose_writes_to_its_volume() {
    require!(busybox::present());
    let lab = BusyboxCluster::make(binary(), 2);
    lab.muster("cluster update --backups optional");
    start(&lab, "shop-db-1", "db:/v");
    start(&lab, "reader", "db:/v:ro");
    lab.create("db", "--detach --mount source=db,target=/v IMAGE");
    lab.until_shown(
        "service ps --no-trunc db",
        "container shop-db-1, which this node does not manage",
    );
    assert!(!lab.try_shell("db", "true").status.success());
    kill(&lab, "shop-db-1");
    lab.until_shell("db", "true");

    start(&lab, "late", "db:/v");
    fails(
        &lab,
        &format!("volume move db --to {}", lab.cluster[1].node_id()),
        "container late",
    );
    lab.until_shown("status", "docker stop late");

    let path = lab.hosts.dir().join("data");
    std::fs::create_dir(&path).expect("a directory");
    start(&lab, "shop-files-1", &format!("{}:/v", path.display()));
    lab.create(
        "files",
        &format!(
            "--detach HOST0 --mount type=bind,source={},target=/v IMAGE",
            path.display()
        ),
    );
    lab.until_shown("service ps --no-trunc files", "container shop-files-1");
    for name in ["late", "shop-files-1"] {
        kill(&lab, name);
    }
    lab.until_shown("status", "all is well");
}

#[muster_lab::test(full(docker))]
fn no_data_is_set_aside_frozen_or_pruned_under_a_container_of_compose() {
    require!(busybox::present());
    let lab = with_volume(1, 0);
    add_directory(&lab);
    start(&lab, "late", "db:/v");
    fails(&lab, "volume backup db", "container late");
    lab.muster("volume backup --method live db");
    lab.muster("service scale app=0");
    fails(&lab, "volume reset db", "container late");
    kill(&lab, "late");

    // A reset without a node takes effect with the next task, which may only read.
    lab.muster("volume reset db");
    start(&lab, "later", "db:/v");
    lab.muster("service rm app");
    lab.create(
        "reader",
        "--detach --mount source=db,target=/v,readonly IMAGE",
    );
    lab.until_shown("service ps --no-trunc reader", "container later");
    let data = client(&lab);
    let data = block_on(data.inspect_volume("db"))
        .expect("a volume")
        .mountpoint;
    assert!(Path::new(&data).join("rows").exists());
    kill(&lab, "later");
    assert_eq!(lab.until_shell("reader", "ls /v"), "");

    start(&lab, "last", "db:/v");
    fails(&lab, "volume rm --former db", "container last");
    lab.until_shown("volume inspect --pretty db", "former-");
    kill(&lab, "last");
    lab.muster("volume rm --former db");
    assert!(!lab.muster("volume inspect --pretty db").contains("former-"));

    // The engine only protects a volume that a container mounts by its name.
    lab.muster("service rm reader");
    start(&lab, "by-path", &format!("{data}:/v"));
    fails(&lab, "volume rm db", "container by-path");
    kill(&lab, "by-path");
    create_alias(&lab, &data);
    start(&lab, "by-options", "alias:/v");
    fails(&lab, "volume rm db", "container by-options");
    assert!(Path::new(&data).exists());
}

#[muster_lab::test(full(docker))]
fn a_container_reaches_a_device_through_its_mount_on_the_host() {
    require!(busybox::present().and_then(|()| small_disk::present()));
    let lab = BusyboxCluster::make(binary(), 1);
    let dir = lab.hosts.dir();
    let device = LoopDevice::formatted(lab.hosts.dir());
    let options = format!("volume-opt=type=ext4,volume-opt=device={}", device.0);
    lab.create(
        "db",
        &format!("--mount source=db,target=/v,{options} --stop-grace-period 1s IMAGE"),
    );
    lab.muster("service scale db=0");
    shell(dir, &format!("mkdir mounted; mount {} mounted", device.0));
    start(&lab, "on-disk", &format!("{}/mounted:/v", dir.display()));
    fails(&lab, "volume reset db", "container on-disk");
    kill(&lab, "on-disk");
    shell(dir, "umount mounted");
    lab.muster("volume reset db");
}

#[muster_lab::test(full(docker))]
fn a_path_is_not_set_aside_or_pruned_while_a_container_reaches_it() {
    require!(busybox::present());
    let lab = BusyboxCluster::make(binary(), 1);
    let path = lab.hosts.dir().join("data");
    std::fs::create_dir_all(path.join("part")).expect("a directory");
    let mount = format!("--mount type=bind,source={},target=/v", path.display());
    lab.create("files", &format!("{mount} --stop-grace-period 1s IMAGE"));
    lab.muster("service scale files=0");
    start(&lab, "part", &format!("{}/part:/v", path.display()));
    let reset = format!("volume reset {}", path.display());
    fails(&lab, &reset, "container part");
    assert!(path.join("part").exists());
    kill(&lab, "part");

    create_alias(&lab, path.to_str().expect("text"));
    start(&lab, "by-options", "alias:/v");
    fails(&lab, &reset, "container by-options");
    kill(&lab, "by-options");

    lab.muster(&reset);
    lab.muster("service scale files=1");
    assert_eq!(lab.until_shell("files", "ls /v"), "");
    let beside = std::fs::read_dir(lab.hosts.dir())
        .expect("a directory")
        .flatten();
    let mut names = beside.map(|entry| entry.path().display().to_string());
    let former = names.find(|name| name.contains(".data.muster-former-"));
    start(
        &lab,
        "rescue",
        &format!("{}:/v", former.expect("former data")),
    );
    let removal = format!("volume rm --former {}", path.display());
    fails(&lab, &removal, "container rescue");
}

#[muster_lab::test(full(embedded, docker))]
fn a_task_waits_while_a_container_of_an_earlier_membership_writes_to_its_volume() {
    require!(busybox::present());
    let mut lab = BusyboxCluster::make(binary(), 1);
    lab.create("db", "--mount source=db,target=/v IMAGE");
    lab.shell("db", "echo kept >/v/row");
    let container = format!("db.1.{}", lab.muster("service ps -q --no-trunc db").trim());

    let node = &mut lab.cluster[0];
    node.stop();
    for damaged in ["manager", "member", "agent"] {
        std::fs::remove_dir_all(node.data_dir().join(damaged)).expect("a directory");
    }
    node.restart();
    node.init();
    lab.create("db", "--detach --mount source=db,target=/v IMAGE");
    let reason = format!("container {container}, which this node does not manage");
    lab.until_shown("service ps --no-trunc db", &reason);
    assert!(!lab.try_shell("db", "true").status.success());
    lab.until_shown("status", &format!("container {container}"));
    fails(&lab, "volume reset db", &format!("container {container}"));

    if engine::real() == Engine::Embedded {
        lab.cluster[0].kill_containers();
    } else {
        kill(&lab, &container);
    }
    assert_eq!(lab.until_shell("db", "cat /v/row"), "kept");
}

#[muster_lab::test(full(docker))]
fn a_task_waits_for_a_container_that_has_a_part_of_its_path_or_writes_from_above() {
    require!(busybox::present());
    let lab = BusyboxCluster::make(binary(), 1);
    lab.muster("cluster update --backups optional");
    add_directory(&lab);
    let above = lab.hosts.dir().join("shop");
    std::fs::create_dir_all(above.join("data/part")).expect("a directory");
    let path = format!("{}/data", above.display());
    let above = above.display();
    start(&lab, "monitor", &format!("{above}:/v"));
    start_with(&lab, "reader", &format!("{above}:/v:ro"), "cd /v/data");
    start(&lab, "part", &format!("{path}/part:/v"));
    let mount = format!("--mount type=bind,source={path},target=/v");
    lab.create("db", &format!("--detach {mount} IMAGE"));
    lab.until_shown("service ps --no-trunc db", "container part,");
    assert!(!lab.try_shell("db", "true").status.success());
    kill(&lab, "part");
    lab.until_shell("db", "true");
    lab.muster(&format!("volume backup {path}"));

    for (name, script) in [("log", "exec 3>>/v/data/log"), ("redis", "cd /v/data")] {
        start_with(&lab, name, &format!("{above}:/v"), script);
        let writer = format!("container {name},");
        lab.until_shown("status", &writer);
        fails(&lab, &format!("volume backup {path}"), &writer);
        kill(&lab, name);
    }
    lab.muster(&format!("volume backup {path}"));
    lab.until_shown("status", "all is well");
}

/// A program of the host. It keeps what its script opens until it is dropped.
struct HostProgram(Child);

impl HostProgram {
    fn start(directory: impl AsRef<Path>, script: &str) -> Self {
        let mut shell = Command::new("sh");
        shell.args(["-ec", &format!("{script}; echo; read line")]);
        let shell = shell.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut program = Self(shell.current_dir(directory).spawn().expect("a shell"));
        let mut output = BufReader::new(program.0.stdout.take().expect("a pipe"));
        assert_eq!(output.read_line(&mut String::new()).ok(), Some(1));
        program
    }

    fn shown(&self) -> String {
        format!("process {} (sh)", self.0.id())
    }
}

impl Drop for HostProgram {
    fn drop(&mut self) {
        // This closes its input.
        let _ = self.0.wait();
    }
}

#[muster_lab::test(full(embedded), release(docker))]
fn nothing_replaces_or_deletes_a_volume_that_a_program_of_the_host_writes_to() {
    require!(busybox::present());
    let lab = with_volume(2, 0);
    add_directory(&lab);
    let own = "--label muster.shares_data=true --mount source=db,target=/v --stop-grace-period 1s IMAGE sh -c";
    lab.create_with("own", own, &["exec serve 3<>/v/own"]);
    let data = directory(&lab, "db", 0);
    let _reader = HostProgram::start(&data, "exec 3<rows");
    lab.muster("volume backup db");
    lab.muster("service rm own");

    let writer = HostProgram::start(&data, "exec 3>>rows");
    let other = lab.cluster[1].node_id();
    for command in [
        "volume backup db",
        "volume backup --method stop db",
        "volume restore --from latest db",
        &format!("volume move db --to {other}"),
    ] {
        fails(&lab, command, &writer.shown());
    }
    lab.until_shown("status", &writer.shown());
    lab.muster("service scale app=0");
    fails(&lab, "volume reset db", &writer.shown());
    drop(writer);

    lab.muster(&format!(
        "volume reset --node {} db",
        lab.cluster[0].node_id()
    ));
    lab.muster("service scale app=1");
    assert_eq!(lab.until_shell("app", "ls /v"), "");
    lab.muster("service rm app");
    let beside = Path::new(&data).parent().expect("a parent");
    let writer = HostProgram::start(beside, "cd former-*; exec 3>>rows");
    for command in ["volume rm --former db", "volume rm db"] {
        fails(&lab, command, &writer.shown());
    }
    shell(beside, "grep first former-*/rows");
    lab.until_shown("audit --filter result=failed", "volume rm");
    drop(writer);
    lab.muster("volume rm db");
    assert!(!beside.exists());
}

#[muster_lab::test(full(embedded), release(docker))]
fn no_data_is_deleted_under_a_task_that_mounts_it_by_its_path() {
    require!(busybox::present());
    let lab = with_volume(1, 0);
    let bind = format!(
        "--label muster.shares_data=true --mount type=bind,source={},target=/v",
        directory(&lab, "db", 0)
    );
    lab.create("by-path", &format!("{bind} --stop-grace-period 1s IMAGE"));
    lab.muster("service scale app=0");
    lab.muster("volume reset db");
    lab.muster("service scale app=1");
    fails(&lab, "volume rm --former db", "service by-path");
    lab.muster("service rm app");
    fails(&lab, "volume rm db", "service by-path");
    assert_eq!(lab.until_shell("by-path", "cat /v/rows"), "first");
}

#[muster_lab::test(full(embedded))]
fn a_task_waits_for_a_container_of_another_engine() {
    require!(busybox::present());
    let lab = BusyboxCluster::make(binary(), 1);
    let dir = lab.hosts.dir();
    shell(
        dir,
        "mkdir -p data root/v root/old; cp /bin/busybox root/sh",
    );
    let mount = format!("--mount type=bind,source={}/data,target=/v", dir.display());
    for (name, process_ids) in [("own", "--pid"), ("hosts", "")] {
        let other = HostProgram::start(
            dir,
            &format!(
                "exec unshare --mount {process_ids} --fork sh -ec 'mount --bind root root; mount \
                 --bind data root/v; cd root; pivot_root . old; exec /sh -c \"echo; read line\"'"
            ),
        );
        lab.create(name, &format!("--detach {mount} IMAGE"));
        lab.until_shown(
            &format!("service ps --no-trunc {name}"),
            "), which this node does not manage",
        );
        drop(other);
        lab.until_shell(name, "true");
        lab.muster(&format!("service rm {name}"));
    }
}

#[muster_lab::test(full(embedded), release(docker))]
fn prune_takes_the_source_of_a_move_only_if_it_is_unchanged() {
    require!(busybox::present());
    let lab = with_volume(2, 0);
    let [first, second] = [0, 1].map(|host| lab.cluster[host].node_id());
    let source = directory(&lab, "db", 0);
    lab.muster(&format!("volume move db --to {second}"));
    shell(Path::new(&source), "echo late >>rows");
    lab.until_shown("volume ls --former", "a day, if unchanged");
    fails(
        &lab,
        "volume prune --force",
        "may have writes that exist nowhere else",
    );
    shell(Path::new(&source), "grep late rows");
    lab.muster(&format!("volume rm --node {first} db"));

    let source = directory(&lab, "db", 1);
    lab.muster(&format!("volume move db --to {first}"));
    lab.until_shown("volume prune --force", "former data db@");
    assert!(!Path::new(&source).exists());
    assert_eq!(lab.until_shell("app", "cat /v/rows"), "first");
}

#[muster_lab::test(full(embedded), release(docker))]
fn a_task_waits_for_a_database_of_the_host_unless_its_service_shares_the_data() {
    require!(busybox::present());
    let lab = BusyboxCluster::make(binary(), 1);
    lab.muster("cluster update --backups optional");
    let path = lab.hosts.dir().join("data");
    std::fs::create_dir(&path).expect("a directory");
    let _log = HostProgram::start(&path, "exec 3>>log");
    let database = HostProgram::start(&path, "exec 3<>rows");
    let mount = format!("--mount type=bind,source={},target=/v", path.display());
    lab.create(
        "db",
        &format!("--detach {mount} --stop-grace-period 1s IMAGE"),
    );
    lab.until_shown("service ps --no-trunc db", &database.shown());
    lab.until_shown("status", &database.shown());
    assert!(!lab.try_shell("db", "true").status.success());

    let update = "service update --detach --label-add muster.shares_data=yes db";
    let printed = lab.cluster[0].run(&update.split(' ').collect::<Vec<_>>());
    assert!(printed.stderr.contains("has no effect"), "{printed:?}");
    next_steps::problem(&lab.cluster, "volume-foreign-writer")
        .fill("SERVICE", "db")
        .follow("shares_data");
    lab.until_shell("db", "true");
    lab.until_shown("status", "all is well");
    lab.muster("service run db -- true");
    lab.muster("service update --label-rm muster.shares_data db");
    lab.until_shown("status", &database.shown());
    drop(database);
    lab.muster("service update --force db");
    lab.until_shown("status", "all is well");
}

#[muster_lab::test(full(docker))]
fn a_daemon_that_cannot_see_other_processes_says_so_and_prunes_none_of_their_writes() {
    require!(busybox::present());
    let mut lab = with_volume(1, 0);
    lab.muster("cluster update --backups optional");
    add_directory(&lab);
    let data = directory(&lab, "db", 0);
    let _database = HostProgram::start(&data, "exec 3<>rows");
    let restricted = lab.hosts.dir().join("restricted");
    shell(
        lab.hosts.dir(),
        &format!(
            "printf '#!/bin/sh\\nexec setpriv --bounding-set -sys_ptrace {} \"$@\"' >restricted; \
             chmod +x restricted",
            binary()
        ),
    );
    let node = &mut lab.cluster[0];
    node.stop();
    node.install(&restricted);
    node.restart();

    lab.until_shown("status --format {{.Kind}}", "volume-writers-unknown");
    lab.muster("service update --force app");
    start(&lab, "late", "db:/v");
    fails(&lab, "volume backup db", "container late");
    kill(&lab, "late");
    block_on(client(&lab).remove_container("late", None)).expect("it is removed");
    lab.muster("volume backup db");
    next_steps::problem(&lab.cluster, "volume-writers-unknown")
        .fill("SERVICE", "app")
        .follow("shares_data");
    lab.until_shown("status", "all is well");

    remove_app(&lab);
    shell(Path::new(&data), "echo unseen >>rows");
    assert_eq!(lab.muster("volume prune --force"), "");
    lab.muster("volume rm db");
}
