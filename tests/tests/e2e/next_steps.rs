//! Brings problems about, follows their next steps as `muster status` prints them, and sees them end.
//!
//! These are the kinds that no test of another subject has. `table` lists the test of each kind.

mod table;

use std::{
    fs,
    time::{Duration, SystemTime},
};

use muster_lab::{hosts, require};
use muster_tests::{
    backup_store::data_of,
    binary,
    busybox::{self, BusyboxCluster},
    daemon::Engine,
    laptop::{Laptop, PYTHON},
    next_steps::{problem, problem_with},
    routes::self_signed,
};

use crate::{backup_faults::with_volume, backup_stores::add_directory, consent::QUICK};

const CREATE: &str =
    "admin service create --update-monitor 1s --rollback-monitor 1s --update-order stop-first";

fn simulated(nodes: usize, managers: usize) -> Laptop {
    Laptop::with_nodes(binary(), &Engine::Sim, nodes, managers)
}

/// Runs a script as a step that the user takes without a printed command.
fn by_hand<'a>(laptop: &'a Laptop, script: &'a str) -> impl FnOnce() + 'a {
    move || drop(laptop.ok(script))
}

#[muster_lab::test(full)]
fn the_steps_end_the_problems_of_tasks() {
    require!(hosts::present());
    let laptop = simulated(1, 1);
    let cluster = &laptop.cluster;
    let check = "--health-cmd true --health-interval 200ms --health-retries 1";
    laptop.ok(&format!(
        "{CREATE} -d --name late {check} --health-start-period 1h -e MUSTER_SIM_HEALTH=fail sim:1
        {CREATE} -d --name sick {check} -e MUSTER_SIM_HEALTH=fail@1000 sim:1
        {CREATE} -d --name busy --ready-cmd true --ready-interval 200ms -e MUSTER_SIM_HEALTH=fail@2000 sim:1
        {CREATE} -d --name db --constraint node.labels.disk==ssd sim:1
        {CREATE} -d --name agent --mode global --constraint node.labels.disk==ssd sim:1
        for name in api slow; do {CREATE} -q --name $name sim:1; done
        admin service update -d --update-failure-action continue --env-add MUSTER_SIM_EXIT=3@100 api
        admin service update -d --env-add MUSTER_SIM_START_MS=30000 slow"
    ));
    problem_with(cluster, "service-offline", "ps slow").follow("service ps");
    problem(cluster, "tasks-unplaced").follow("--constraint-rm");
    problem(cluster, "no-eligible-node").follow("--constraint-rm");
    problem_with(cluster, "crash-loop", "logs api").follow("service rollback");

    let cure =
        |service: &str| format!("admin service update -d --env-rm MUSTER_SIM_HEALTH {service}");
    problem_with(cluster, "tasks-unhealthy", "sick.1")
        .follow_with("service logs", by_hand(&laptop, &cure("sick")));
    problem_with(cluster, "tasks-unready", "busy.1")
        .follow_with("service logs", by_hand(&laptop, &cure("busy")));
    problem_with(cluster, "replicas-missing", "late.1")
        .follow_with("service ps", by_hand(&laptop, &cure("late")));
    laptop.until("admin status");
}

#[muster_lab::test(full)]
fn the_steps_end_the_problems_of_releases() {
    require!(hosts::present());
    let laptop = simulated(1, 1);
    let cluster = &laptop.cluster;
    laptop.ok(&format!("{CREATE} -q --name web --replicas 2 sim:1"));
    let update = |flags: &str| laptop.ok(&format!("admin service update -d {flags} web"));

    update("--env-add MUSTER_SIM_START_ERROR=broken");
    problem(cluster, "rolled-back").follow("--force");
    update("--env-add MUSTER_SIM_START_ERROR=broken --update-failure-action pause");
    problem(cluster, "rollout-failed").follow("service rollback");
    update("--env-add MUSTER_SIM_START_MS=4000");
    laptop.until("admin service pause web");
    problem(cluster, "rollout-paused").follow("service resume");
    update("--env-rm MUSTER_SIM_START_MS --canary 1 --canary-weight 0");
    problem(cluster, "canary-waiting").follow("service promote");

    let deploy = |on_failure: &str, variables: &str| {
        laptop.write(
            "shop.yml",
            &format!(
                "x-muster: {{on_failure: {on_failure}}}
services: {{app: {{image: 'sim:1', environment: [{variables}], deploy: {{{QUICK}}}}}}}"
            ),
        );
        laptop.run("admin stack deploy -q -c shop.yml shop")
    };
    let broken = "MUSTER_SIM_START_ERROR=broken";
    // The first deployment leaves nothing to roll back to.
    deploy("rollback", broken).expect_err("it fails");
    let first = problem(cluster, "deployment-failed");
    assert!(!first.field("NextStep").contains("rollback"), "{first:?}");
    first.follow("stack rm");
    deploy("rollback", "").expect("it works");
    deploy("rollback", broken).expect_err("it fails");
    problem(cluster, "deployment-rolled-back").follow("stack rollback");
    deploy("pause", broken).expect_err("it fails");
    problem(cluster, "deployment-failed").follow("stack rollback");
    laptop.until("admin status");
}

#[muster_lab::test(full, lease = 5)]
fn the_steps_end_the_problems_of_lost_nodes() {
    require!(hosts::present());
    let mut laptop = simulated(5, 3);
    let [third, fourth, fifth] = [2, 3, 4].map(|host| laptop.cluster[host].node_id());
    laptop.ok(&format!(
        "{CREATE} -q --name web --constraint node.id=={fifth} sim:1
        admin node update --availability drain {fifth}"
    ));
    problem(&laptop.cluster, "drain-stuck").follow("--availability active");
    laptop.ok("admin service rm web");

    laptop.cluster[4].kill();
    laptop.until(
        "! admin cluster rotate-keys --yes --timeout 2s; (admin status || true) | grep 'keys is not finished'",
    );
    laptop.cluster[4].restart();
    laptop.cluster.wait_ready(0);
    problem(&laptop.cluster, "key-rotation-unfinished")
        .confirmed()
        .follow("rotate-keys");

    laptop.cluster[4].kill();
    laptop.ok("admin ca rotate --detach");
    problem(&laptop.cluster, "root-rotation-blocked").follow("node rm");
    laptop.until("admin status");

    laptop.cluster[2].kill();
    problem(&laptop.cluster, "quorum-at-risk")
        .fill("WORKER", &fourth)
        .fill("MANAGER", &third)
        .follow("node promote");
    let of_worker = problem(&laptop.cluster, "node-down");
    assert!(
        !of_worker.field("NextStep").contains("--force"),
        "{of_worker:?}"
    );
    of_worker.follow("node rm");

    // This one is a manager by now.
    laptop.cluster[3].kill();
    problem(&laptop.cluster, "node-down").follow("node rm --force");

    laptop.cluster[1].kill();
    let without_leader = problem(&laptop.cluster, "no-leader").begin("start the managers");
    laptop.cluster[1].restart();
    without_leader.wait_ended(&laptop.cluster);
    laptop.until("admin status");
}

#[muster_lab::test(full)]
fn the_steps_end_the_problems_of_tokens_webhooks_and_a_silent_manager() {
    require!(hosts::present());
    let mut laptop = simulated(3, 3);
    // Nothing listens at the webhook's port of the laptop.
    laptop.ok(&format!(
        "admin cluster update --access-port 7443; admin token create ci --role viewer --expires 30m
        echo http://{}:9/ | admin secret create url -; admin notify add ops --url-secret url --delay 1s",
        laptop.hosts.address(3)
    ));
    problem(&laptop.cluster, "webhook-failed").follow("notify rm");
    problem(&laptop.cluster, "token-expires")
        .fill("NAME", "next")
        .fill("ROLE", "viewer")
        .follow("token create");

    // Its lease outlasts the step, so the node is not down yet.
    laptop.cluster[2].kill();
    problem(&laptop.cluster, "manager-unreachable").follow("node demote");
}

/// Writes a certificate that is in the last days of its life, with its key. Returns the path of the file.
fn expiring_certificate(laptop: &Laptop, host: &str) -> String {
    let mut params = rcgen::CertificateParams::new([host.to_owned()]).expect("a name");
    params.not_before = (SystemTime::now() - Duration::from_hours(60 * 24)).into();
    params.not_after = (SystemTime::now() + Duration::from_hours(2 * 24)).into();
    let key = rcgen::KeyPair::generate().expect("a key");
    let certificate = params.self_signed(&key).expect("a certificate");
    laptop.write("expiring.pem", &(certificate.pem() + &key.serialize_pem()));
    laptop.home().join("expiring.pem").display().to_string()
}

#[muster_lab::test(full)]
fn the_steps_end_the_problems_of_ports_and_routes() {
    require!(hosts::present().and_then(|()| require::command(&[PYTHON, "-V"])));
    let laptop = simulated(2, 1);
    let cluster = &laptop.cluster;
    // The leader would reject a port that is in use on its own host.
    let [_web_server, _other_server, last_server] = [80, 8080, 8081].map(|port| {
        laptop.spawn(
            1,
            &format!("exec {PYTHON} -m http.server {port} &>/dev/null"),
        )
    });
    laptop.until("for port in 80 8080 8081; do curl -fs $HOST1:$port; done");

    laptop.ok(&format!(
        "{CREATE} -d --name one -p 8080:80 sim:1; {CREATE} -d --name two -p 8081:80 sim:1"
    ));
    problem_with(cluster, "port-closed", "port 8080")
        .fill("TARGET", "80")
        .fill("PORT:TARGET", "8082:80")
        .follow("--publish-add");
    problem_with(cluster, "port-closed", "port 8081")
        .follow_with("free the port", || drop(last_server));

    laptop.ok(&format!(
        "{CREATE} -d --name web --route '*.example.com:80' --route a.test:80,forward-auth=one:80 sim:1"
    ));
    problem(cluster, "route-port-closed")
        .fill("HTTP_PORT", "8000")
        .fill("HTTPS_PORT", "8443")
        .follow("--http-port");

    laptop.ok("admin service rm one");
    let creation = format!("{CREATE} -d --name one sim:1");
    problem(cluster, "route-closed").follow_with("fix the cause", by_hand(&laptop, &creation));

    let expiring = expiring_certificate(&laptop, "*.example.com");
    let [certificate, key] = self_signed(laptop.home(), "wide", "DNS:*.example.com");
    problem(cluster, "wildcard-not-certified")
        .fill("CERTIFICATE", &certificate)
        .fill("KEY", &key)
        .follow("cert add");
    laptop.ok(&format!("admin cert add --force {expiring}"));
    problem(cluster, "own-certificate-expires")
        .fill("CERTIFICATE", &certificate)
        .fill("KEY", &key)
        .follow("cert add");
}

#[muster_lab::test(full(embedded))]
fn the_steps_run_again_what_has_failed_for_a_reason_outside() {
    require!(busybox::present());
    let lab = BusyboxCluster::make(binary(), 1);
    let cluster = &lab.cluster;
    lab.muster("cluster update --backups optional");
    let switches = lab.hosts.dir().join("switches");
    fs::create_dir(&switches).expect("a directory");
    let switch = switches.join("on");

    let file = lab.hosts.dir().join("shop.yml");
    let deploy = |release: u32| {
        let text = format!(
            "services:
  app:
    image: '{}'
    init: true
    command: [sh, -c, 'test -e /s/on && exec sleep 9999']
    environment: [RELEASE={release}]
    volumes: ['{}:/s:ro']
    deploy:
      update_config: {{order: stop-first, monitor: 2s}}
      rollback_config: {{order: stop-first, monitor: 2s}}",
            lab.image,
            switches.display()
        );
        fs::write(&file, text).expect("a file");
        cluster[0].run(&[
            "stack",
            "deploy",
            "-q",
            "-c",
            &file.to_string_lossy(),
            "shop",
        ])
    };
    fs::write(&switch, "").expect("a file");
    let deployed = deploy(1);
    assert!(deployed.status.success(), "{deployed:?}");
    fs::remove_file(&switch).expect("a file");
    assert!(!deploy(2).status.success());

    let mount = format!(
        "--mount type=bind,source={},target=/s,readonly",
        switches.display()
    );
    let once = format!("--detach --init --restart-condition none {mount}");
    lab.create_with(
        "server",
        &format!("{once} IMAGE sh -c"),
        &["test -e /s/on && exec sleep 9999"],
    );
    lab.create(
        "job",
        &format!("{once} --mode replicated-job IMAGE test -e /s/on"),
    );
    lab.muster(&format!(
        "service create --name report --schedule @yearly {mount} {} test -e /s/on",
        lab.image
    ));
    cluster[0].rejected(&["job", "start", "report"]);

    let failures = [
        (problem(cluster, "rollback-failed"), "stack rollback"),
        (
            problem_with(cluster, "tasks-given-up", "server.1"),
            "--force",
        ),
        (
            problem_with(cluster, "job-failed", "--force job"),
            "--force",
        ),
        (problem(cluster, "run-failed"), "job start"),
    ];
    fs::write(&switch, "").expect("a file");
    for (failure, words) in failures {
        failure.follow(words);
    }
    lab.until_shown("status", "all is well");
}

#[muster_lab::test(full(embedded))]
fn the_steps_give_a_volume_a_store_and_bring_its_removed_data_back() {
    require!(busybox::present());
    let lab = with_volume(1, 0);
    let store = lab.hosts.dir().join("store");
    fs::create_dir(&store).expect("a directory");
    problem(&lab.cluster, "backup-missing")
        .fill("NAME", "nas")
        .fill("URL", &store.to_string_lossy())
        .follow("backup-store add");
    lab.muster("volume backup db");

    let data = data_of(&lab.cluster[0], "db");
    lab.muster("service scale app=0");
    fs::remove_dir_all(data.parent().expect("the volume")).expect("it is removed");
    lab.muster("service scale --detach app=1");
    problem(&lab.cluster, "volume-missing").follow("volume restore");
    assert_eq!(lab.until_shell("app", "cat /v/rows"), "first");
}

#[muster_lab::test(full(embedded), lease = 10)]
fn the_steps_after_the_loss_of_a_host_with_data_work_in_their_order() {
    require!(busybox::present());
    let mut lab = with_volume(2, 1);
    add_directory(&lab);
    lab.muster(&format!(
        "volume create --node {} uploads",
        lab.cluster[1].node_id()
    ));
    lab.create(
        "files",
        "--mount source=uploads,target=/v --stop-grace-period 1s IMAGE",
    );
    lab.shell("files", "echo photo >/v/rows");
    let dump = ["--backup-store", "nas", "--backup-command", "cat /v/rows"];
    lab.cluster[0].ok(&[&["volume", "update", "db"][..], &dump[..]].concat());
    lab.muster("volume backup db");
    lab.muster("volume backup uploads");

    lab.power_off(1);
    problem_with(&lab.cluster, "volume-node-down", "volume restore db")
        .fill("COMMAND", "cat >/v/rows")
        .follow("load its dump");
    assert_eq!(lab.until_shell("app", "cat /v/rows"), "first");

    // The node still has the only data of the other volume.
    problem(&lab.cluster, "node-down").follow("node rm");
    problem(&lab.cluster, "volume-node-removed").follow("volume restore");
    assert_eq!(lab.until_shell("files", "cat /v/rows"), "photo");
    lab.until_shown("status", "all is well");
}
