//! Backups that must not take the place of a good one, and deployments that would end the backups.

use std::fs;

use muster_lab::{require, wait};
use muster_tests::{
    binary,
    busybox::{self, BusyboxCluster},
    small_disk::{self, SmallDisk},
};

use crate::{
    backup_faults::{fails, with_volume},
    backup_stores::add_directory,
};

#[muster_lab::test(full(embedded))]
fn a_backup_that_has_shrunk_removes_nothing_until_it_is_accepted() {
    require!(busybox::present());
    let lab = with_volume(1, 0);
    add_directory(&lab);
    lab.muster("volume backup db");
    let ids = || lab.muster("volume backups --quiet db");
    let good = ids();
    lab.shell("app", "rm /v/large");
    // The second one is as large as the first.
    for _ in 0..2 {
        fails(
            &lab,
            "volume backup --keep last=1 db",
            "has only 6B after 1.9",
        );
    }
    assert_eq!(ids().lines().count(), 3);
    lab.until_shown("status", "--accept-size db");
    fails(
        &lab,
        "volume restore db",
        &format!("the last full one with `--from {good}`"),
    );
    lab.muster("volume backup --keep last=1 --accept-size db");
    assert!(!ids().contains(&good));
    lab.muster("volume backup --keep last=1 db");
    lab.until_shown("status", "all is well");
}

#[muster_lab::test(full(embedded))]
fn backups_on_demand_and_scheduled_ones_do_not_displace_each_other() {
    require!(busybox::present());
    let lab = with_volume(1, 0);
    add_directory(&lab);
    lab.muster("volume backup db");
    let set = |schedule: &str| {
        let labels = ["store=nas", "keep=last=1", schedule]
            .map(|setting| format!("--label-add=muster.backup.db.{setting}"));
        lab.cluster[0].ok(&[
            "service", "update", &labels[0], &labels[1], &labels[2], "app",
        ]);
    };
    let reasons = || lab.muster("volume backups --format {{.Reason}} db");
    let made = lab.muster("volume inspect --format {{.Backup.SucceededAt}} db");
    set("schedule=* * * * *");
    // The due time alone can take most of one wait.
    lab.until_shown(
        "events --since 1h --until 0s --filter type=volume --filter event=start --format \
         {{.Action}}",
        "start\nstart",
    );
    set("schedule=@yearly");
    wait::until("the scheduled backup", || {
        let latest = lab.muster("volume inspect --format {{.Backup.SucceededAt}} db");
        (latest != made).then_some(()).ok_or(latest)
    });
    assert_eq!(reasons(), "demand\nschedule");
    lab.muster("volume backup db");
    assert_eq!(reasons(), "schedule\ndemand");
}

#[muster_lab::test(full(embedded))]
fn a_plan_says_what_happens_to_data_and_prune_keeps_what_a_rollback_needs() {
    require!(busybox::present());
    let lab = BusyboxCluster::make(binary(), 1);
    add_directory(&lab);
    let file = lab.hosts.dir().join("compose.yml");
    let said = |line: &str| {
        let printed = lab.cluster[0].run(&line.split(' ').collect::<Vec<_>>());
        assert!(printed.status.success(), "{printed:?}");
        printed.stdout + &printed.stderr
    };
    let deploy = |rest: &str, volume: &str, settings: &str| {
        let text = format!(
            "services: {{db: {{image: '{}', volumes: ['{volume}:/v'], deploy: {{update_config: {{monitor: 1s}}}}}}}}
volumes: {{{volume}: {{{settings}}}}}",
            lab.image
        );
        fs::write(&file, text).expect("a file");
        said(&format!("stack deploy -c {} {rest}", file.display()))
    };
    let has = |said: String, wanted: &str| assert!(said.contains(wanted), "{said}");
    has(deploy("shop", "db", ""), "volume shop_db starts empty");
    deploy(
        "shop",
        "db",
        "x-muster: {backup: {store: nas, schedule: '@yearly'}}",
    );
    has(
        said("stack rollback --accept fewer-backups shop"),
        "volume shop_db loses its scheduled backups",
    );
    has(
        deploy("--accept empty-volume shop", "data", ""),
        "volume shop_data starts empty, and the data of volume shop_db is not used",
    );
    has(
        deploy("--dry-run store", "db", ""),
        "volume store_db starts empty, and the data of volume shop_db",
    );
    has(
        said("volume prune --force"),
        "these volumes are unused, and stay: shop_db",
    );
    said("volume rm shop_db");
    has(
        said("stack rollback --dry-run --accept empty-volume shop"),
        "volume shop_db starts empty",
    );
    has(
        said("service update --mount-rm /v shop_db"),
        "volume shop_data leaves its data behind",
    );
}

#[muster_lab::test(full(embedded))]
fn a_volume_that_fills_over_half_of_its_disk_is_backed_up_and_restored() {
    require!(busybox::present().and_then(|()| small_disk::present()));
    let lab = BusyboxCluster::make(binary(), 1);
    add_directory(&lab);
    let volumes = lab.cluster[0].data_dir().join("engine/volumes");
    fs::create_dir_all(&volumes).expect("a directory");
    let _disk = SmallDisk::mount(&volumes, 32).expect("a disk");
    lab.create("app", "--mount source=db,target=/v IMAGE");
    let sum = lab.shell(
        "app",
        "head -c 16000000 /dev/urandom >/v/rows && md5sum /v/rows",
    );
    fails(&lab, "volume backup db", "use the method stop");
    let printed = lab.cluster[0].run(&["volume", "backup", "--method", "stop", "db"]);
    assert!(
        printed.status.success() && printed.stderr.contains("stopped for the whole upload"),
        "{printed:?}"
    );

    fails(&lab, "volume restore db", "the copy needs 15.");
    fails(
        &lab,
        "volume restore db",
        "`muster volume reset db` and `muster volume rm --former --now db`",
    );
    lab.muster("service scale app=0");
    lab.muster("volume reset db");
    lab.until_shown("volume rm --former --now db", "former data db@");
    lab.muster("volume restore db");
    lab.muster("service scale app=1");
    assert_eq!(lab.shell("app", "md5sum /v/rows"), sum);
    lab.muster("service rm app");
    lab.muster("volume rm db");
}

#[muster_lab::test(full(embedded))]
fn an_admin_sets_the_backups_of_a_volume_unless_labels_do() {
    require!(busybox::present());
    let mut lab = with_volume(1, 0);
    let update = |flags: &str| format!("volume update {flags} db");
    fails(&lab, &update("--backup-schedule @daily"), "names no store");
    add_directory(&lab);
    let task = lab.muster("service ps --quiet app");
    for (flags, said) in [
        ("--backup-store typo", "no backup store typo"),
        ("--backup-keep daily", "a period without a count"),
        (
            "--backup-command hostname --backup-service typo",
            "no service typo mounts",
        ),
        ("--backup-schedule @daily typo", "no volume typo"),
    ] {
        fails(&lab, &update(flags), said);
    }
    lab.cluster[0].ok(&["volume", "update", "--backup-schedule", "* * * * *", "db"]);
    lab.muster(&update("--backup-keep last=3"));
    lab.cluster[0].stop();
    lab.cluster[0].restart();
    let settings = "volume inspect --format {{.Backup.Schedule}},{{.Backup.Keep}} db";
    lab.until_shown(settings, "* * * * * (UTC),last=3");
    lab.until_shown("volume inspect db", "\"Step\"");
    lab.until_shown("volume backups db", "schedule");
    assert_eq!(lab.muster("service ps --quiet app"), task);
    fails(&lab, "backup-store rm nas", "--backup-rm db");
    lab.until_shown(
        "service update --dry-run --accept fewer-backups,empty-volume --mount-rm /v \
         --mount-add source=other,target=/v app",
        "volume other gets none of the scheduled backups of db",
    );

    lab.until_shown(
        "service update --dry-run --accept fewer-backups --mount-add source=log,target=/log --label-add \
         muster.backup.db.store=nas app",
        "volume log does not get the same backups as db",
    );

    lab.muster(
        "service update --label-add muster.backup.db.store=nas --label-add \
         muster.backup.db.schedule=@yearly app",
    );
    let other = "--mount source=db,target=/v,ro --label muster.backup.db.store=nas";
    fails(
        &lab,
        &format!("service create --name other {other} {}", lab.image),
        "one service only",
    );
    fails(
        &lab,
        &update("--backup-rm"),
        "the labels of service app set",
    );
    lab.muster("service rollback --accept fewer-backups app");
    lab.until_shown(settings, "* * * * * (UTC),last=3");
    lab.muster(&update("--backup-rm"));
    lab.muster("service rollback --accept fewer-backups app");
    lab.muster("service rm app");
    lab.until_shown(
        "volume inspect --pretty db",
        "paused until service app mounts",
    );
    lab.until_shown("volume backup db", "is in store");
    lab.muster("backup-store rm --accept fewer-backups nas");
    assert_eq!(lab.muster("volume ls --format {{.Backup}}"), "-");
}
