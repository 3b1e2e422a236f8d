//! Data that nobody has given a schedule: it is a problem without a store, and is backed up with one.

use muster_lab::{require, wait};
use muster_tests::{
    binary,
    busybox::{self, BusyboxCluster},
    next_steps,
    released::{self, ReleasedBinary},
};

use crate::{
    backup_faults::{fails, with_volume},
    backup_stores::add_directory,
    consent::QUICK,
};

/// Waits until `status` lists exactly these kinds and subjects, and returns its text.
#[track_caller]
pub(crate) fn until_problems(lab: &BusyboxCluster, expected: &[&str]) -> String {
    wait::until("the problems", || {
        let listed = lab.cluster[0].run(&["status", "--format", "{{.Kind}} {{.Subject}}"]);
        let problems: Vec<&str> = listed.stdout.lines().map(str::trim).collect();
        let is_expected = problems == expected && listed.status.success() == expected.is_empty();
        is_expected.then_some(()).ok_or(listed)
    });
    lab.cluster[0].run(&["status"]).stdout
}

#[muster_lab::test(gate(embedded), release(docker))]
fn data_without_a_store_is_a_problem_until_somebody_declines_its_backups() {
    require!(busybox::present());
    let lab = with_volume(1, 0);
    let said = until_problems(&lab, &["backup-missing db"]);
    for (choice, reversal) in [
        (
            "cluster update --backups optional",
            "cluster update --backups required",
        ),
        (
            "volume update --backup-schedule none db",
            "volume update --backup-rm db",
        ),
    ] {
        assert!(said.contains(choice), "{said}");
        lab.muster(choice);
        until_problems(&lab, &[]);
        lab.muster(reversal);
        until_problems(&lab, &["backup-missing db"]);
    }

    let file = lab.hosts.dir().join("compose.yml");
    let text = format!(
        "services: {{app: {{image: '{}', volumes: ['cache:/cache'], deploy: {{{QUICK}}}}}}}
volumes: {{cache: {{x-muster: {{backup: none}}}}}}",
        lab.image
    );
    std::fs::write(&file, text).expect("a file");
    lab.muster(&format!("stack deploy -c {} shop", file.display()));
    until_problems(&lab, &["backup-missing db"]);
    lab.muster("stack rm shop");
    until_problems(&lab, &["backup-missing db"]);

    add_directory(&lab);
    until_problems(&lab, &[]);
    let stores = "volume inspect --format {{.Backup.DefaultStore}}";
    assert_eq!(lab.muster(&format!("{stores} db")), "nas");
    assert_ne!(lab.muster(&format!("{stores} shop_cache")), "nas");
    fails(&lab, "backup-store rm nas", "the daily backups of db end");
    lab.muster("backup-store rm --accept fewer-backups nas");
    until_problems(&lab, &["backup-missing db"]);
}

#[muster_lab::test(full(embedded), release(docker), minutes = 10)]
fn a_store_gets_the_data_without_any_setting_and_keeps_its_other_backups() {
    require!(busybox::present());
    let lab = with_volume(2, 1);
    add_directory(&lab);
    lab.muster("volume backup db");
    lab.shell("app", "echo second >/v/rows");
    // The first default backup begins after five minutes, which is longer than one wait.
    let has_both = || {
        let reasons = lab.muster("volume backups --format {{.Reason}} db");
        (reasons == "demand\ndefault").then_some(()).ok_or(reasons)
    };
    let mut attempts = (0..3).map(|_| wait::retry(5_000, has_both));
    assert!(attempts.any(|result| result.is_ok()), "{:?}", has_both());

    lab.shell("app", "echo third >/v/rows");
    wait::until("the restore", || {
        let restored = lab.cluster[0].run(&["volume", "restore", "db"]);
        restored.status.success().then_some(()).ok_or(restored)
    });
    assert_eq!(lab.until_shell("app", "cat /v/rows"), "second");

    // The store is a directory of this machine.
    until_problems(&lab, &[]);
    let checked = lab.cluster[0].run(&["cluster", "check"]).stdout;
    assert!(
        checked.contains("store nas is a directory of the same host"),
        "{checked}"
    );
}

#[muster_lab::test(full(embedded))]
fn the_upgrade_announces_the_default_backups_with_their_sizes() {
    require!(busybox::present());
    let release = require!(ReleasedBinary::of(released::V0_3));
    let mut lab = BusyboxCluster::make(release.path().to_str().expect("UTF-8"), 2);
    add_directory(&lab);
    let labels = "--label muster.backup.own.store=nas --label muster.backup.own.schedule=@yearly";
    lab.create(
        "own",
        &format!("--mount source=own,target=/v {labels} IMAGE"),
    );
    lab.create("app", "--mount source=db,target=/v IMAGE");
    lab.shell("app", "head -c 2097152 /dev/urandom >/v/large");
    let tasks = lab.muster("service ps --quiet app own");
    for (host, problems) in [(0, &[][..]), (1, &["backup-announced db"])] {
        lab.cluster[host].stop();
        lab.cluster[host].install(binary().as_ref());
        lab.cluster[host].restart();
        lab.cluster.wait_ready(0);
        until_problems(&lab, problems);
    }
    wait::until("the size", || {
        let said = lab.cluster[0].run(&["status"]);
        said.stdout
            .contains("its data of 2MiB")
            .then_some(())
            .ok_or(said)
    });
    next_steps::problem(&lab.cluster, "backup-announced").follow("volume backup");
    until_problems(&lab, &[]);
    assert_eq!(lab.muster("service ps --quiet app own"), tasks);

    // The settings that version 0.3 has stored follow their labels, and outlive their service.
    lab.muster("service update --label-add muster.backup.own.schedule=@monthly own");
    lab.muster("service rm own");
    let schedule = lab.muster("volume inspect --format {{.Backup.Schedule}} own");
    assert!(schedule.contains("@monthly"), "{schedule}");
}

#[muster_lab::test(full(embedded))]
fn a_volume_right_after_the_first_store_gets_no_notice_of_an_upgrade() {
    require!(busybox::present());
    let lab = BusyboxCluster::make(binary(), 1);
    add_directory(&lab);
    lab.create("app", "--mount source=db,target=/v IMAGE");
    lab.until_shown("volume ls --quiet --filter scope=cluster", "db");
    until_problems(&lab, &[]);
}
