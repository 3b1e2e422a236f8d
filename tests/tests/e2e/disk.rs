//! Real disks that are filled to the last byte, or that lose their power.

use std::{fs, path::Path};

use muster_lab::{require, wait};
use muster_tests::{
    binary, busybox,
    cluster::{Cluster, Loopback},
    daemon::{Daemon, Engine},
    next_steps,
    small_disk::{self, SmallDisk},
};

/// Enough for several times a cluster's log, and quickly filled.
const MEBIBYTES: u64 = 64;

fn create(name: &str) -> [&str; 8] {
    [
        "service",
        "create",
        "--detach",
        "--quiet",
        "--name",
        name,
        "--replicas",
        "0",
    ]
}

fn created(daemon: &Daemon, name: &str) {
    daemon.ok(&[create(name).as_slice(), &["sim:1"]].concat());
}

fn names(daemon: &Daemon) -> Vec<String> {
    let mut names: Vec<String> = daemon
        .ok(&["service", "ls", "--format", "{{.Name}}"])
        .lines()
        .map(str::to_owned)
        .collect();
    names.sort();
    names
}

/// Starts a daemon with its data directory on a small disk.
fn on_a_small_disk(network: Loopback) -> (SmallDisk, Daemon) {
    with_a_small_disk(
        MEBIBYTES,
        Daemon::prepare(binary(), Engine::Sim, network.place(0)),
    )
}

fn with_a_small_disk(mebibytes: u64, mut daemon: Daemon) -> (SmallDisk, Daemon) {
    let _ = fs::remove_dir_all(daemon.data_dir());
    fs::create_dir(daemon.data_dir()).unwrap();
    let disk = SmallDisk::mount(&daemon.data_dir(), mebibytes).unwrap();
    daemon.restart();
    (disk, daemon)
}

fn init_with_image(daemon: &mut Daemon) {
    daemon.init();
    let image = busybox::ImageFiles::default().into_image("app:1", &serde_json::json!({}));
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, image.archive("app:1").unwrap()).unwrap();
    daemon.ok(&["image", "load", &file.path().to_string_lossy()]);
}

fn unfinished(dir: &Path) -> usize {
    let entries = fs::read_dir(dir.join("manager/snapshots")).unwrap();
    entries
        .filter(|entry| {
            entry
                .as_ref()
                .unwrap()
                .path()
                .extension()
                .is_some_and(|it| it == "tmp")
        })
        .count()
}

#[muster_lab::test(gate)]
fn a_leader_whose_disk_is_full_gives_way_and_is_a_manager_again_when_there_is_room() {
    require!(small_disk::present());
    let network = Loopback::random();
    let (disk, first) = on_a_small_disk(network);
    let others =
        (1..3).map(|number| Daemon::start_at(binary(), Engine::Sim, network.place(number)));
    let mut cluster = Cluster::form(std::iter::once(first).chain(others).collect(), 3);
    assert_eq!(cluster.leader(), 0);
    created(&cluster[0], "before");

    disk.fill();
    wait::until("another leader", || match cluster.leader_by(1) {
        0 => Err("the first still leads"),
        _ => Ok(()),
    });
    // Writes work through any manager.
    created(&cluster[1], "meanwhile-1");
    created(&cluster[0], "meanwhile-2");

    disk.free_space();
    cluster.wait_managers(1, 3);
    // With another manager down, a write needs the first one for a majority.
    let third = if cluster.leader_by(1) == 2 { 1 } else { 2 };
    cluster[third].kill();
    let up = 3 - third;
    wait::until("a write that needs the first manager", || {
        let printed = cluster[up].run(&[create("after").as_slice(), &["sim:1"]].concat());
        if printed.status.success() || printed.stderr.contains("already") {
            Ok(())
        } else {
            Err(printed)
        }
    });
    assert_eq!(
        names(&cluster[0]),
        ["after", "before", "meanwhile-1", "meanwhile-2"]
    );
    assert_eq!(unfinished(&cluster[0].data_dir()), 0);
}

#[muster_lab::test(full)]
fn a_power_cut_after_a_snapshot_loses_no_audit_record() {
    // Their 20 MB of log make a snapshot due.
    const CONFIGS: usize = 50;
    require!(small_disk::present());
    let daemon = Daemon::prepare(binary(), Engine::Sim, Loopback::random().place(0));
    let (disk, mut daemon) = with_a_small_disk(512, daemon);
    daemon.init();
    let content = tempfile::NamedTempFile::new().unwrap();
    fs::write(&content, vec![b'x'; 400_000]).unwrap();
    for number in 0..CONFIGS {
        let name = format!("config{number}");
        daemon.ok(&["config", "create", &name, &content.path().to_string_lossy()]);
        daemon.ok(&["config", "rm", &name]);
    }
    wait::until("a snapshot", || {
        let files = fs::read_dir(daemon.data_dir().join("manager/snapshots")).unwrap();
        (files.count() > unfinished(&daemon.data_dir()))
            .then_some(())
            .ok_or(())
    });
    created(&daemon, "last");
    let before = daemon.ok(&["audit", "--format", "json"]);
    assert!(before.lines().count() > 2 * CONFIGS, "{before}");

    daemon.kill();
    disk.cut_power().unwrap();
    daemon.restart();
    assert_eq!(names(&daemon), ["last"]);
    let after = daemon.ok(&["audit", "--format", "json"]);
    assert_eq!(after.lines().count(), before.lines().count());
    assert_eq!(after, before);
}

#[muster_lab::test(full)]
fn a_single_manager_on_a_full_disk_acknowledges_nothing_keeps_everything_and_heals() {
    require!(small_disk::present());
    let (disk, mut daemon) = on_a_small_disk(Loopback::random());
    daemon.init();
    created(&daemon, "before");
    disk.fill();
    // The last writes that still found room count, too.
    let mut acknowledged = vec!["before".to_owned()];
    let rejected = wait::until("a rejection", || {
        let name = format!("late-{}", acknowledged.len());
        let printed = daemon.run(&[create(&name).as_slice(), &["sim:1"]].concat());
        if printed.status.success() {
            acknowledged.push(name);
            return Err(printed.stdout);
        }
        Ok(printed.stderr)
    });
    assert!(
        rejected.contains("nearly full") && rejected.contains("make room"),
        "{rejected}"
    );
    assert_eq!(names(&daemon), acknowledged);

    disk.free_space();
    wait::until("a write", || {
        let printed = daemon.run(&[create("after").as_slice(), &["sim:1"]].concat());
        if printed.status.success() {
            Ok(())
        } else {
            Err(printed.stderr)
        }
    });
    acknowledged.push("after".to_owned());
    acknowledged.sort();
    assert_eq!(names(&daemon), acknowledged);

    daemon.kill();
    disk.fill();
    daemon.restart();
    let shown = wait::until("the services after the restart", || {
        let shown = daemon.run(&["service", "ls", "--quiet"]);
        if shown.status.success() {
            Ok(shown.stdout)
        } else {
            Err(shown.stderr)
        }
    });
    assert_eq!(shown.lines().count(), acknowledged.len());
    daemon.ok(&["service", "rm", "before"]);
    daemon.kill();
    daemon.restart();
    acknowledged.retain(|name| name != "before");
    assert_eq!(names(&daemon), acknowledged);

    disk.free_space();
    wait::until("the events from before and on the full disk", || {
        let said = daemon.ok(&[
            "events",
            "--since",
            "1h",
            "--until",
            "0s",
            "--filter",
            "service=before",
        ]);
        (said.contains("create") && said.contains("remove"))
            .then_some(())
            .ok_or(said)
    });
    assert!(!daemon.log().contains("begins anew"), "{}", daemon.log());
}

fn wait_status(daemon: &Daemon, words: &str) {
    wait::until(words, || {
        let said = daemon.run(&["status"]);
        said.stdout.contains(words).then_some(()).ok_or(said)
    });
}

#[muster_lab::test(full(embedded), lease = 15)]
fn what_has_filled_the_disk_is_named_and_can_be_removed() {
    require!(small_disk::present());
    require!(busybox::present());
    let (_disk, mut daemon) = with_a_small_disk(
        400,
        Daemon::prepare(binary(), Engine::Embedded, Loopback::random().place(0)),
    );
    init_with_image(&mut daemon);
    let run = |daemon: &Daemon, line: &str| daemon.ok(&line.split(' ').collect::<Vec<_>>());
    run(&daemon, "cluster update --backups optional");
    // It takes each block that becomes free.
    let fill =
        |dir: &str| format!("while :; do cat /dev/zero >>{dir}/a; sleep 0.1; done 2>/dev/null");
    let cases: [(_, _, &[_]); 3] = [
        ("", "service hog", &["service rm hog"]),
        ("", "service hog", &["service scale hog=0"]),
        (
            "/data",
            "volume data",
            &["service rm hog", "volume rm --now data"],
        ),
    ];
    for (dir, user, repair) in cases {
        _ = daemon.run(&["service", "rm", "hog"]);
        run(
            &daemon,
            "service create -q --name hog --stop-grace-period 1s --mount source=data,target=/data app:1",
        );
        let most = format!(
            "while [ $(df /data | awk 'END {{print $(NF-1)+0}}') -lt 87 ]; do
             dd if=/dev/zero bs=4M count=1 >>{dir}/a; done"
        );
        daemon.ok(&["exec", "hog", "sh", "-c", &most]);
        wait_status(&daemon, &format!("the largest users: {user} ("));
        run(&daemon, "node update --label-add still=writable self");
        daemon.ok(&["exec", "--detach", "hog", "sh", "-c", &fill(dir)]);
        wait_status(&daemon, "100 % of its space");
        assert!(
            daemon
                .rejected(&["service", "update", "--env-add", "A=1", "hog"])
                .contains("only removals")
        );
        if dir.is_empty() && repair == ["service rm hog"] {
            daemon.kill();
            daemon.restart();
            wait_status(&daemon, user);
        }
        if repair == ["service rm hog"] {
            next_steps::problem(&daemon, "disk-low")
                .fill("SERVICE", "hog")
                .follow("service rm");
        } else {
            repair.iter().for_each(|line| drop(run(&daemon, line)));
        }
        wait_status(&daemon, "all is well");
    }
}

#[muster_lab::test(full, lease = 15)]
fn a_removal_gets_through_when_the_disks_of_all_managers_are_full() {
    require!(small_disk::present());
    let network = Loopback::random();
    let start = |number| {
        with_a_small_disk(
            MEBIBYTES,
            Daemon::prepare(binary(), Engine::Sim, network.place(number)),
        )
    };
    let (disks, daemons): (Vec<_>, Vec<_>) = (0..3).map(start).unzip();
    let mut cluster = Cluster::form(daemons, 3);
    for name in ["first", "second", "third"] {
        cluster[0].ok(&[
            "service", "create", "-q", "--name", name, "--mode", "global", "sim:1",
        ]);
    }
    assert_eq!(cluster.leader(), 0);
    disks[1..].iter().for_each(SmallDisk::fill);
    let mut attempt = 0;
    wait::until("the leader, which has room, to reject a change", || {
        attempt += 1;
        let said = cluster[0].run(&[
            "node",
            "update",
            "--label-add",
            &format!("a={attempt}"),
            "self",
        ]);
        said.stderr
            .contains("only removals")
            .then_some(())
            .ok_or(said)
    });
    cluster[1].ok(&["service", "rm", "first"]);

    disks[0].fill();
    cluster[1].ok(&["service", "rm", "second"]);

    (0..3).for_each(|number| cluster[number].kill());
    (1..3).for_each(|number| cluster[number].restart());
    wait_status(&cluster[1], "nearly full");
    cluster[1].ok(&["service", "rm", "third"]);
    assert_eq!(names(&cluster[2]), [""; 0]);
    next_steps::problem(&cluster[1], "manager-disk-full")
        .follow_with("make room", || disks.iter().for_each(SmallDisk::free_space));
}

#[muster_lab::test(full(embedded), lease = 15)]
fn a_task_that_exits_on_a_full_disk_has_its_lost_lines_counted() {
    require!(small_disk::present().and(busybox::present()));
    let daemon = Daemon::prepare(binary(), Engine::Embedded, Loopback::random().place(0));
    let dir = daemon.data_dir().join("engine");
    fs::create_dir_all(&dir).unwrap();
    let _disk = SmallDisk::mount(&dir, MEBIBYTES).unwrap();
    let mut daemon = daemon;
    daemon.restart();
    init_with_image(&mut daemon);
    let line = "service create -d --name hog --restart-condition none app:1 sh -c";
    let script = "cat /dev/zero >/a 2>&-; seq 200000";
    daemon.ok(&line.split(' ').chain([script]).collect::<Vec<_>>());
    wait::until("each line to be in the log or in a notice", || {
        let log = daemon.run(&["service", "logs", "--raw", "hog"]);
        let notices = log.stderr.lines().filter(|line| line.contains(" lost, "));
        let lost: usize = notices
            .filter_map(|line| line.split(' ').nth(1)?.parse::<usize>().ok())
            .sum();
        let kept = log.stdout.lines().count();
        (lost > 0 && kept + lost == 200_000)
            .then_some(())
            .ok_or((kept, log.stderr))
    });
}
