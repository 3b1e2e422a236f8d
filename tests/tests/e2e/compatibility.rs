//! Containers behave as images expect from Docker: privileges, environment, entrypoints, mounts and commands.

use std::{fs, process::Stdio};

use muster_demo::image::Image;
use muster_lab::require;
use muster_tests::{
    binary,
    busybox::{self, BusyboxCluster, ImageFiles},
    daemon::Engine,
    engine,
};
use serde_json::json;

fn is_embedded() -> bool {
    engine::real() == Engine::Embedded
}

#[muster_lab::test(full(embedded, docker))]
fn no_new_privileges_follows_the_service_and_then_the_cluster() {
    require!(busybox::present());
    let lab = BusyboxCluster::make(binary(), 1);
    let flag = |name: &str, flags: &str| {
        lab.create(name, &format!("{flags} --user app --health-cmd true IMAGE"));
        lab.shell(
            name,
            "awk '/NoNewPrivs/ {printf $2}' /proc/1/status /proc/self/status",
        )
    };
    assert_eq!(flag("plain", ""), "00");
    assert_eq!(flag("strict", "--security-opt no-new-privileges"), "11");
    lab.muster("cluster update --default-no-new-privileges true");
    assert_eq!(flag("default", ""), "11");
    assert_eq!(flag("lax", "--security-opt no-new-privileges=false"), "00");
    assert_eq!(
        lab.shell(
            "lax",
            "awk '/^Seccomp:/ {printf $2}' /proc/1/status /proc/self/status"
        ),
        "22"
    );
}

#[muster_lab::test(full(embedded, docker))]
fn processes_find_their_home_and_the_files_of_docker() {
    require!(busybox::present());
    let lab = BusyboxCluster::make(binary(), 1);
    // glibc would load this module of the image to look up the user, before the container is confined.
    let module = format!(
        "lib/{}-linux-gnu/libnss_compat.so.2",
        std::env::consts::ARCH
    );
    let files = ImageFiles::default().file("etc/nsswitch.conf", 0o644, b"passwd: compat\n");
    let files = files.file(&module, 0o755, &require!(fs::read(format!("/{module}"))));
    let image = lab.load(files, &json!({}));
    for (user, home) in [("root", "/root"), ("app", "/home/app"), ("4711", "/")] {
        let name = format!("user-{user}");
        lab.create(
            &name,
            &format!("--init --health-cmd true --user {user} {image}"),
        );
        assert_eq!(
            lab.shell(&name, "ls /.dockerenv /etc/mtab >/dev/null && echo $HOME"),
            home
        );
    }
    if is_embedded() {
        let libraries = lab.muster("exec --privileged user-root cat /proc/1/maps");
        assert!(!libraries.contains("libnss"), "{libraries}");
    }
}

#[muster_lab::test(full(embedded, docker))]
fn an_empty_entrypoint_removes_that_of_the_image() {
    require!(busybox::present());
    let lab = BusyboxCluster::make(binary(), 1);
    let cleared = lab.load(ImageFiles::default(), &json!({"Entrypoint": [""]}));
    lab.create("of-image", &cleared);
    let failing = lab.load(ImageFiles::default(), &json!({"Entrypoint": ["false"]}));
    lab.create("of-flag", &format!("--entrypoint= {failing} serve"));
    for name in ["of-image", "of-flag"] {
        assert!(lab.shell(name, "cat /proc/1/cmdline").contains("serve"));
    }
}

#[muster_lab::test(full(embedded, docker))]
fn empty_volumes_get_the_files_and_the_owner_of_the_image() {
    require!(busybox::present());
    let lab = BusyboxCluster::make(binary(), 1);
    let files = ImageFiles::default()
        .directory("data", 1000)
        .file("data/seed", 0o644, b"seed");
    let image = lab.load(
        files
            .directory("bound", 1000)
            .file("bound/seed", 0o644, b"seed"),
        &json!({"User": "app"}),
    );
    let bound = lab.hosts.dir().join("bound");
    fs::create_dir(&bound).expect("a directory");
    let options = format!(
        "volume-opt=type=none,volume-opt=o=bind,volume-opt=device={}",
        bound.display()
    );
    lab.create(
        "backup",
        "--health-cmd true --label muster.shares_data=true --mount source=data,target=/backup IMAGE",
    );
    lab.create(
        "db",
        &format!(
            "--health-cmd true --mount source=data,target=/data --mount \
                               source=bound,target=/bound,{options} {image}"
        ),
    );
    assert_eq!(
        lab.shell(
            "db",
            "touch /data/new /bound/new && cat /data/seed /bound/seed"
        ),
        "seedseed"
    );
    assert_eq!(lab.shell("backup", "ls /backup"), "new\nseed");
}

#[muster_lab::test(full(embedded, docker))]
fn mounts_follow_dangling_links_and_keep_their_options() {
    require!(busybox::present());
    let lab = BusyboxCluster::make(binary(), 1);
    let files = ImageFiles::default()
        .link("etc/localtime", "../usr/share/zoneinfo/UTC")
        .link("data", "/config/data");
    let image = lab.load(files, &json!({}));
    let directory = lab.hosts.dir().join("files");
    fs::create_dir(&directory).expect("a directory");
    fs::write(directory.join("zone"), "zone").expect("a file");
    let directory = directory.display();
    let shared = "source=memory,target=/memory,volume-opt=type=tmpfs,volume-opt=device=tmpfs";
    let mounts = [
        &format!("type=bind,source={directory}/zone,target=/etc/localtime"),
        "source=data,target=/data",
        &format!(
            "source=fixed,target=/fixed,volume-nocopy,volume-opt=type=none,\
             \"volume-opt=o=bind,ro\",volume-opt=device={directory}"
        ),
        "type=tmpfs,target=/run,tmpfs-exec,tmpfs-uid=1000",
        "type=bind,source=/dev,target=/devices,readonly",
        shared,
    ];
    lab.create(
        "web",
        &format!(
            "--health-cmd true --mount {} {image}",
            mounts.join(" --mount ")
        ),
    );
    assert_eq!(
        lab.shell(
            "web",
            "touch /config/data/file /memory/file && cat /etc/localtime"
        ),
        "zone"
    );
    assert_eq!(
        lab.shell("web", "cp /bin/busybox /run/stat && /run/stat -c %u /run"),
        "1000"
    );
    assert!(
        lab.try_shell("web", "touch /fixed/file")
            .stderr
            .contains("Read-only")
    );
    // Docker Engine does this from version 25 on.
    if is_embedded() {
        let printed = lab.try_shell(
            "web",
            "touch /devices/shm/muster-test && rm /devices/shm/muster-test",
        );
        assert!(printed.stderr.contains("Read-only"), "{printed:?}");
    }
    lab.create(
        "other",
        &format!("--health-cmd true --mount {shared} IMAGE"),
    );
    assert_eq!(lab.shell("other", "ls /memory"), "file");
}

#[muster_lab::test(full(embedded, docker))]
fn a_task_that_cannot_start_names_the_cause() {
    require!(busybox::present());
    let lab = BusyboxCluster::make(binary(), 1);
    let image = lab.load(
        ImageFiles::default()
            .directory("www", 0)
            .file("bin/dos", 0o755, b"#!/bin/sh\r\necho\r\n"),
        &json!({}),
    );
    let create = "service create --detach --restart-condition none --name";
    lab.muster(&format!(
        "{create} mount --mount type=bind,source=/etc/hosts,target=/www {image}"
    ));
    lab.until_shown("service ps --no-trunc mount", "/www");
    lab.create("web", &format!("--health-cmd true {image}"));
    lab.until_shown("exec -w /missing web true", "/missing");
    if is_embedded() {
        lab.muster(&format!("{create} script {image} dos"));
        lab.until_shown("service ps --no-trunc script", "CRLF");
    }
}

#[muster_lab::test(full(embedded), release(docker))]
fn data_in_a_volume_of_the_image_alone_gets_a_note() {
    require!(busybox::present());
    let lab = BusyboxCluster::make(binary(), 1);
    let image = lab.load(
        ImageFiles::default(),
        &json!({"Volumes": {"/var/lib/db": {}}}),
    );
    lab.create(
        "typo",
        &format!(
            "--health-cmd true --label muster.image_volumes=scratch \
             --mount source=other,target=/var/lib/dbb {image}"
        ),
    );
    lab.create(
        "right",
        &format!("--health-cmd true --mount source=data,target=/var/lib/db/ {image}"),
    );
    assert!(
        lab.muster("service ps typo")
            .contains("keeps data in /var/lib/db,")
    );
    assert!(!lab.muster("service ps right").contains("keeps data"));
}

/// PostgreSQL takes an unknown child that dies of a signal for a crashed backend. The first process here
/// reaps nothing, so each process that it inherits stays in the list.
#[muster_lab::test(full(embedded, docker))]
fn commands_and_probes_leave_no_process_to_the_first_one() {
    require!(busybox::present());
    let mut lab = BusyboxCluster::make(binary(), 1);
    lab.create("db", "--stop-grace-period 1s IMAGE sleep 1000");
    let none_left = "! ps -o ppid,comm | grep -E '^ +1 ' && ! ps | grep '[s]leep 600'";
    for is_restart in [false, true] {
        let mut command = lab.cluster[0].muster(&[
            "exec",
            "db",
            "sh",
            "-c",
            "sh -c '/bin/sleep 600 | /bin/cat; true' || touch /tmp/went-on",
        ]);
        let mut command = command.stderr(Stdio::null()).spawn().expect("muster runs");
        lab.until_shell("db", "ps | grep 'sleep 600$'");
        if is_restart && is_embedded() {
            lab.cluster[0].stop();
            lab.cluster[0].restart();
        }
        command
            .kill()
            .and_then(|()| command.wait())
            .expect("it is ours");
        // With Docker Engine, the command is left to wait for its children.
        if !is_embedded() {
            lab.shell(
                "db",
                "killall -q cat; kill $(ps | awk '/sleep 600$/ {print $1}')",
            );
        }
        lab.until_shell("db", none_left);
        lab.shell("db", "test ! -e /tmp/went-on");
    }

    let flags = "--detach --health-interval 1s --health-timeout 1s --health-start-period 1h --stop-grace-period 1s";
    let check = "echo >>/tmp/probes; /bin/sleep 600 | /bin/cat";
    let image = lab.image.clone();
    lab.create_with(
        "web",
        &format!("{flags} --health-cmd"),
        &[check, &image, "sleep", "1000"],
    );
    let task = lab.until_shown(
        "service ps --no-trunc --format {{.ID}}:{{.CurrentState}} web",
        "Starting",
    );
    let task = task.split(':').next().expect("an id");
    lab.until_shell(task, "test $(wc -l </tmp/probes) -ge 4");
    lab.until_shell(
        task,
        "! ps -o ppid,comm | grep -E '^ +1 ' && test $(ps -o comm | grep -c '^cat') -le 1",
    );
}

#[muster_lab::test(full(embedded), release(docker))]
fn another_tag_of_the_same_image_keeps_the_containers() {
    require!(busybox::present());
    let lab = BusyboxCluster::make(binary(), 1);
    let [first, same] = ["1", "same"].map(|tag| {
        format!(
            "{}:{tag}",
            lab.image.trim_end_matches(":1").to_owned() + "-app"
        )
    });
    for name in [&first, &same] {
        lab.load_as(&Image::new(&lab.image).expect("an image"), name);
    }
    lab.create("web", &format!("--update-monitor 1s {first}"));
    let tasks = || lab.muster("service ps --quiet --filter desired-state=running web");
    let before = tasks();
    lab.muster(&format!("service update --quiet --image {same} web"));
    assert_eq!(
        (tasks(), lab.muster("service ls --format {{.Image}}")),
        (before.clone(), same)
    );
    lab.muster("service update --quiet --force web");
    assert_ne!(tasks(), before);
}

#[muster_lab::test(full(embedded, docker))]
fn a_followed_log_continues_after_a_restart_of_its_node() {
    require!(busybox::present());
    let mut lab = BusyboxCluster::make(binary(), 2);
    let count = "trap exit TERM; i=0; while :; do i=$((i + 1)); echo $i; sleep 0.05; done";
    lab.create_with("web", "HOST1 --health-cmd true IMAGE sh -c", &[count]);
    let file = lab.hosts.dir().join("followed");
    let mut follow = lab.cluster[0].muster(&["service", "logs", "--raw", "--follow", "web"]);
    let mut follow = follow
        .stdout(fs::File::create(&file).expect("a file"))
        .stderr(Stdio::null())
        .spawn()
        .expect("muster runs");
    let more_than = |lines: usize| {
        muster_lab::wait::until("further lines", || {
            let text = fs::read_to_string(&file).expect("the file");
            let numbers: Vec<usize> = text
                .split_inclusive('\n')
                .filter_map(|line| line.strip_suffix('\n')?.parse().ok())
                .collect();
            if numbers.len() > lines {
                Ok(numbers)
            } else {
                Err(text)
            }
        })
    };
    more_than(3);
    lab.cluster[1].stop();
    let seen = more_than(0).len();
    lab.cluster[1].restart();
    let numbers = more_than(seen + 60);
    follow
        .kill()
        .and_then(|()| follow.wait())
        .expect("it is ours");
    assert!(
        numbers.iter().copied().eq(1..=numbers.len()),
        "each line once: {numbers:?}"
    );
}

#[muster_lab::test(full(embedded), release(docker))]
fn a_global_service_counts_the_nodes_whose_tasks_are_rejected() {
    require!(busybox::present());
    let lab = BusyboxCluster::make(binary(), 2);
    // Without the placeholder, the service would skip these nodes.
    lab.create(
        "web",
        "--detach --mode global --restart-delay 1h --mount type=bind,source=/missing/{{.Node.ID}},target=/a IMAGE",
    );
    muster_lab::wait::until("both tasks to be rejected", || {
        let shown = lab.muster("service ps --format {{.Error}} web");
        if shown.matches("/missing").count() >= 2 {
            Ok(())
        } else {
            Err(shown)
        }
    });
    assert_eq!(lab.muster("service ls --format {{.Replicas}}"), "0/2");
}

#[muster_lab::test(full(embedded), release(docker))]
fn dead_tasks_hold_no_image_and_the_log_driver_none_writes_nothing() {
    require!(busybox::present());
    let lab = BusyboxCluster::make(binary(), 1);
    let old = lab.load(ImageFiles::default(), &json!({}));
    lab.create(
        "web",
        &format!(
            "-p published=8000,target=80 -p 8001:80 --health-cmd true --update-monitor 0s {old}"
        ),
    );
    lab.muster(&format!(
        "service update --quiet --publish-rm published=8000,target=80 --image {} web",
        lab.image
    ));
    assert_eq!(
        lab.muster("service ls --format {{.Ports}}"),
        "*:8001->80/tcp"
    );
    // Docker Engine keeps the image of a container that has exited, and rejects options for this driver.
    if is_embedded() {
        lab.muster(&format!("image rm {old}"));
        lab.create_with(
            "quiet",
            "--log-driver none --log-opt max-file=3 --init --health-cmd true IMAGE sh -c",
            &["echo loud; sleep 1000"],
        );
        assert!(
            !lab.cluster[0]
                .run(&["service", "logs", "quiet"])
                .stdout
                .contains("loud")
        );
    }
}
