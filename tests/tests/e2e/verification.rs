//! `muster volume verify`, and its schedule.

use muster_lab::require;
use muster_tests::{
    binary,
    busybox::{self, BusyboxCluster, ImageFiles},
    next_steps,
};

use crate::{
    backup_faults::{fails, with_volume},
    backup_stores::add_directory,
};

fn verify(lab: &BusyboxCluster, command: &str) -> Result<String, String> {
    let printed = lab.cluster[0].run(&["volume", "verify", "--command", command, "db"]);
    if printed.status.success() {
        Ok(printed.stdout)
    } else {
        Err(printed.stderr)
    }
}

fn until_clean(lab: &BusyboxCluster, volumes: &str) {
    muster_lab::wait::until("the run and its volume to go", || {
        let left = [
            lab.muster("service ls --format {{.Name}}"),
            lab.muster("volume ls --quiet"),
        ];
        (left == ["app", volumes]).then_some(()).ok_or(left)
    });
}

#[muster_lab::test(gate(embedded), release(docker))]
fn a_backup_is_verified_without_network_and_without_touching_the_cluster() {
    require!(busybox::present());
    let lab = BusyboxCluster::make(binary(), 1);
    add_directory(&lab);
    lab.muster("network create back");
    let flags = "--network back --publish 8080:80 --mount source=db,target=/v --mount \
                 source=logs,target=/logs --health-interval 200ms --health-retries 2";
    lab.create_with(
        "app",
        flags,
        &["--health-cmd", "test ! -e /v/broken", &lab.image],
    );
    lab.shell("app", "echo first >/v/rows; echo kept >/logs/rows");
    lab.muster(
        "service update --label-add muster.backup.db.store=nas --label-add \
         muster.backup.db.keep=last=1 app",
    );
    lab.muster("volume backup db");
    lab.shell("app", "echo second >/v/rows");
    let task = lab.muster("service ps --quiet app");
    let verified = lab.muster("volume backups --quiet db");
    let checked = verify(
        &lab,
        "grep first /v/rows && echo lost | tee /v/rows /logs/rows && ! ip -o address | grep -vw lo",
    );
    assert!(
        checked
            .as_ref()
            .is_ok_and(|said| said.contains("is verified in")),
        "{checked:?}"
    );
    assert_eq!(lab.muster("volume ls --quiet"), "db\nlogs");
    assert!(
        lab.muster("volume ls --format {{.Verified}}")
            .contains("ago, took ")
    );
    assert_eq!(lab.shell("app", "cat /v/rows /logs/rows"), "second\nkept");
    assert_eq!(lab.muster("service ps --quiet app"), task);

    let failed = verify(&lab, "echo no orders; false | cat").expect_err("its pipe fails");
    assert!(
        failed.contains("exited with code 1 (no orders)"),
        "{failed}"
    );
    lab.until_shown("status --format {{.Kind}}", "verification-failed");
    until_clean(&lab, "db\nlogs");
    fails(&lab, "volume verify db", "repeat it with --command");
    for _ in 0..2 {
        lab.muster("volume backup db");
    }
    let kept = lab.muster("volume backups --quiet db");
    assert!(
        kept.starts_with(&verified) && kept.lines().count() == 2,
        "{kept}"
    );
    next_steps::problem(&lab.cluster, "verification-failed")
        .fill("COMMAND", "true")
        .follow("--command");
}

#[muster_lab::test(full(embedded), release(docker))]
fn a_run_sees_no_data_of_production_through_a_directory_above_it() {
    require!(busybox::present());
    let lab = BusyboxCluster::make(binary(), 1);
    add_directory(&lab);
    let project = lab.hosts.dir().join("project");
    std::fs::create_dir_all(project.join("data")).expect("a directory");
    std::fs::create_dir_all(project.join("run")).expect("a directory");
    for file in ["code", "run/socket"] {
        std::fs::write(project.join(file), "code").expect("a file");
    }
    let project = project.display();
    let flags = format!(
        "--mount source=db,target=/v --mount type=bind,source={project},target=/app,readonly \
         --mount type=bind,source={project}/data,target=/data IMAGE"
    );
    lab.create_with("app", &flags, &[]);
    // Neither a file nor a missing path takes a cover, and a path needs no pin for one.
    for (name, replicas) in [("code", 1), ("run", 2), ("absent", 0)] {
        let mount = format!("--mount type=bind,source={project}/{name},target=/{name}");
        lab.create(
            name,
            &format!("--replicas {replicas} --label muster.shares_data=true {mount} IMAGE"),
        );
    }
    lab.shell("app", "echo first | tee /v/rows /data/rows");
    lab.muster("volume backup db");
    verify(
        &lab,
        "grep code /app/code && test ! -e /app/data/rows && test ! -e /app/run/socket",
    )
    .expect("they are covered");
    assert_eq!(lab.shell("app", "cat /app/data/rows"), "first");
}

#[muster_lab::test(full(embedded))]
fn a_service_that_rejects_its_data_or_a_cancellation_leaves_nothing_behind() {
    require!(busybox::present());
    let lab = BusyboxCluster::make(binary(), 1);
    add_directory(&lab);
    let script = "[ ! -e /v/broken ] || { echo bad page; exit 3; }; exec serve";
    lab.create_with(
        "app",
        "--mount source=db,target=/v IMAGE",
        &["sh", "-c", script],
    );
    fails(&lab, "volume verify db", "has no backup of volume db");
    fails(&lab, "volume verify typo", "no volume typo");
    fails(
        &lab,
        "volume verify --service typo db",
        "no service typo mounts",
    );
    lab.shell("app", "touch /v/broken");
    lab.muster("volume backup db");
    fails(
        &lab,
        "volume verify db",
        "does not run on the restored data",
    );
    until_clean(&lab, "db");

    lab.shell("app", "rm /v/broken");
    lab.muster("volume backup db");
    lab.cluster[0].ok(&[
        "volume",
        "verify",
        "--detach",
        "--command",
        "sleep 1000",
        "db",
    ]);
    lab.until_shown("volume inspect --pretty db", "checking");
    lab.muster("volume cancel db");
    until_clean(&lab, "db");

    lab.muster("volume backup --command hostname db");
    lab.muster(
        "service update --label-add muster.backup.db.store=nas --label-add \
         muster.backup.db.command=hostname app",
    );
    fails(&lab, "volume verify db", "add a command that checks it");
    verify(&lab, "test -s /verify/dump && test -z \"$(ls /v)\"")
        .expect("a dump is beside an empty volume");
    lab.muster("status");
}

#[muster_lab::test(full(embedded))]
fn a_backup_on_which_the_health_check_fails_is_not_verified() {
    require!(busybox::present());
    let lab = BusyboxCluster::make(binary(), 1);
    add_directory(&lab);
    let test = ["CMD-SHELL", "test ! -e /v/broken -o -e /tmp/spared"];
    let check = serde_json::json!({"Test": test, "Interval": 200_000_000, "Retries": 2});
    let image =
        ImageFiles::default().into_image("db:1", &serde_json::json!({"Healthcheck": check}));
    let archive = lab.hosts.dir().join("db.tar");
    std::fs::write(&archive, image.archive("db:1").expect("an archive")).expect("a file");
    lab.muster(&format!("image load {}", archive.display()));
    lab.create("app", "--mount source=db,target=/v db:1");
    lab.shell("app", "mkdir -p /tmp; touch /tmp/spared /v/broken");
    lab.muster("volume backup db");
    fails(&lab, "volume verify db", "unhealthy");
    until_clean(&lab, "db");
}

#[muster_lab::test(full(embedded))]
fn a_scheduled_verification_uses_another_node_while_that_of_the_volume_is_down() {
    require!(busybox::present());
    let mut lab = with_volume(2, 1);
    add_directory(&lab);
    lab.muster("volume backup db");
    let labels = [
        "store=nas",
        "verify_schedule=* * * * *",
        "verify_command=grep first /v/rows",
    ];
    let labels = labels.map(|label| format!("--label-add=muster.backup.db.{label}"));
    lab.cluster[0].ok(&[
        "service", "update", "app", &labels[0], &labels[1], &labels[2],
    ]);
    lab.power_off(1);
    lab.until_shown("volume ls", "node-down");
    lab.until_shown("volume inspect --pretty db", "verification on");
    lab.until_shown("volume ls", "ago, took");
}
