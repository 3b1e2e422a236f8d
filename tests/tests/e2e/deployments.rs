//! Deployments that the managers carry out, with simulated containers.

use std::{
    fs,
    process::{Child, Command},
};

use expect_test::expect;
use muster_lab::{require, wait};
use muster_tests::{
    binary,
    cluster::Cluster,
    daemon::{Daemon, Engine},
    released::{self, ReleasedBinary},
};
use tempfile::TempDir;

/// `web` fails at its start if `WEB` says so.
const SHOP: &str = r#"
x-service: &service
  image: "app:${V}"
  healthcheck: {test: [CMD, "true"]}
  environment: {MUSTER_SIM_START_MS: 300}
  deploy: {update_config: {monitor: 100ms}, rollback_config: {monitor: 100ms}}
services:
  db: {<<: *service, secrets: [key]}
  migrate:
    image: "app:${V}"
    environment: {MUSTER_SIM_EXIT: 0@300}
    restart: "no"
    depends_on: [db]
  api:
    <<: *service
    configs: [site]
    depends_on: {migrate: {condition: service_completed_successfully}}
  web:
    <<: *service
    environment: ["${WEB:-MUSTER_SIM_START_MS=300}"]
    depends_on: [api]
secrets: {key: {environment: V}}
configs: {site: {content: "site ${V}"}}
"#;

const SERVICES: [&str; 4] = ["shop_db", "shop_migrate", "shop_api", "shop_web"];

struct ComposeFile(TempDir);

impl ComposeFile {
    fn new(text: &str) -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        fs::write(dir.path().join("compose.yml"), text).expect("a file");
        Self(dir)
    }

    /// Versions from 100 on have a broken `web`.
    fn command(&self, daemon: &Daemon, version: u32, flags: &[&str]) -> Command {
        let mut command =
            daemon.muster(&[&["stack", "deploy", "-c", "compose.yml", "shop"], flags].concat());
        command
            .current_dir(self.0.path())
            .env("V", version.to_string());
        if version >= 100 {
            command.env("WEB", "MUSTER_SIM_START_ERROR=no such table");
        }
        command
    }

    fn spawn(&self, daemon: &Daemon, version: u32) -> Child {
        let mut command = self.command(daemon, version, &[]);
        command.spawn().expect("muster runs")
    }

    /// Returns whether the command succeeded, and its output.
    fn deploy(&self, daemon: &Daemon, version: u32, flags: &[&str]) -> (bool, String) {
        let output = self
            .command(daemon, version, flags)
            .output()
            .expect("muster runs");
        let printed = [output.stdout, output.stderr].concat();
        (
            output.status.success(),
            String::from_utf8_lossy(&printed).into_owned(),
        )
    }

    fn deployed(&self, daemon: &Daemon, version: u32, flags: &[&str]) -> String {
        let (succeeded, printed) = self.deploy(daemon, version, flags);
        assert!(succeeded, "{printed}");
        printed
    }
}

/// Returns three managers and a worker that runs all tasks. Simulated containers do not outlive their daemon.
fn with_worker(binary: &str) -> Cluster {
    let cluster = Cluster::local(binary, &Engine::Sim, 3, 1);
    cluster.wait_ready(0);
    for manager in &cluster.nodes()[..3] {
        cluster[0].ok(&[
            "node",
            "update",
            "--availability",
            "pause",
            &manager.node_id(),
        ]);
    }
    cluster
}

fn history(daemon: &Daemon) -> String {
    let format = "{{.Revision}} {{.Cause}}: {{.Status}}";
    daemon
        .run(&["stack", "history", "--format", format, "shop"])
        .stdout
        .trim()
        .to_owned()
}

fn until_latest(daemon: &Daemon, ending: &str) {
    wait::until(ending, || {
        let history = history(daemon);
        if history.ends_with(ending) {
            Ok(())
        } else {
            Err(history)
        }
    });
}

fn image(daemon: &Daemon, service: &str) -> String {
    let format = "{{.Spec.TaskTemplate.ContainerSpec.Image}}";
    let shown = daemon
        .run(&["service", "inspect", "--format", format, service])
        .stdout;
    shown
        .trim()
        .split('@')
        .next()
        .unwrap_or_default()
        .to_owned()
}

/// Checks the specs, the running tasks and the config.
fn check_version(daemon: &Daemon, version: u32) {
    let expected = format!("app:{version}");
    assert_eq!(
        SERVICES.map(|service| image(daemon, service)),
        [expected.as_str(); 4]
    );
    let tasks = daemon.ok(&[
        "stack",
        "ps",
        "--format",
        "{{.Image}} {{.CurrentState}}",
        "shop",
    ]);
    let running: Vec<&str> = tasks
        .lines()
        .filter(|line| line.contains(" Running"))
        .collect();
    assert!(
        running.len() == 3
            && running
                .iter()
                .all(|line| line.starts_with(&format!("{expected} "))),
        "{tasks}"
    );
    let config = daemon.ok(&["config", "inspect", "--pretty", "shop_site"]);
    assert!(config.ends_with(&format!("site {version}")), "{config}");
}

#[muster_lab::test(gate)]
fn a_release_is_planned_deployed_and_rolled_back_as_a_whole() {
    let daemon = Daemon::cluster(binary(), Engine::Sim);
    let file = ComposeFile::new(SHOP);
    file.deployed(&daemon, 1, &[]);
    let plan = file.deployed(&daemon, 2, &["--dry-run"]);
    expect![[r#"
        change secret shop_key, whose content differs
        change config shop_site, whose content differs
        change service shop_db and replace its tasks
                 image: app:1 -> app:2
                 secrets[key]: shop_key, revision 1 -> shop_key, revision 2
                 replace shop_db.1
                 clients: no interruption; new tasks start first
        change service shop_migrate and run it
                 image: app:1 -> app:2
                 start shop_migrate.1
        change service shop_api and replace its tasks
                 configs[site]: shop_site, revision 1 -> shop_site, revision 2
                 image: app:1 -> app:2
                 replace shop_api.1
                 clients: no interruption; new tasks start first
        change service shop_web and replace its tasks
                 image: app:1 -> app:2
                 replace shop_web.1
                 clients: no interruption; new tasks start first
    "#]]
    .assert_eq(&plan);
    check_version(&daemon, 1);
    let printed = file.deployed(&daemon, 2, &[]);
    assert!(printed.starts_with(&plan), "{printed}");
    assert!(
        file.deployed(&daemon, 2, &[])
            .ends_with("revision 2 is unchanged\nstack shop is deployed\n")
    );

    let (succeeded, printed) = file.deploy(&daemon, 100, &["--quiet"]);
    assert!(!succeeded, "{printed}");
    for part in [
        "the update of service shop_web failed",
        "no such table",
        "job shop_migrate has completed before",
        "revision 3 is rolled back",
    ] {
        assert!(printed.contains(part), "{printed}");
    }
    check_version(&daemon, 2);

    let jobs = || daemon.ok(&["service", "ps", "--quiet", "shop_migrate"]);
    let before = jobs();
    let printed = daemon.run(&["stack", "rollback", "shop", "1"]);
    assert!(
        printed.status.success()
            && printed
                .stderr
                .contains("job shop_migrate has completed before"),
        "{printed:#?}"
    );
    check_version(&daemon, 1);
    assert!(jobs().lines().all(|task| before.contains(task)));
    assert_eq!(
        history(&daemon),
        "1 deploy: deployed\n2 deploy: deployed\n3 deploy: rolled back\n4 rollback to 1: deployed"
    );
    assert!(
        daemon
            .ok(&["stack", "history", "shop"])
            .starts_with("REVISION ")
    );
    for (revision, reason) in [
        ("3", "never deployed completely"),
        ("9", "has no revision 9"),
    ] {
        let printed = daemon.rejected(&["stack", "rollback", "shop", revision]);
        assert!(printed.contains(reason), "{printed}");
    }
    daemon.ok(&["stack", "rm", "shop"]);
    assert!(
        daemon
            .rejected(&["stack", "history", "shop"])
            .contains("there is no stack shop")
    );
}

/// The monitor window of `api` outlasts the test.
const OVERLAPPING: &str = r#"
services:
  api:
    image: "app:${V}"
    healthcheck: {test: [CMD, "true"]}
    deploy: {update_config: {monitor: 4m}, rollback_config: {monitor: 100ms}}
  web:
    image: "app:${V}"
    healthcheck: {test: [CMD, "true"]}
    depends_on: [api]
    deploy: {update_config: {monitor: 100ms}, rollback_config: {monitor: 100ms}}
"#;

#[muster_lab::test(gate)]
fn a_dependant_is_updated_during_the_monitor_window_of_its_dependency() {
    let daemon = Daemon::cluster(binary(), Engine::Sim);
    let file = ComposeFile::new(OVERLAPPING);
    file.deployed(&daemon, 1, &[]);
    file.deployed(&daemon, 2, &["--detach"]);
    wait::until("the new task of web", || {
        let format = "{{.Image}} {{.CurrentState}}";
        let tasks = daemon.ok(&["service", "ps", "--format", format, "shop_web"]);
        if tasks.contains("app:2 Running") {
            Ok(())
        } else {
            Err(tasks)
        }
    });
    assert_eq!(history(&daemon), "1 deploy: deployed\n2 deploy: deploying");
    let printed = daemon.run(&["stack", "rollback", "shop"]);
    assert!(printed.status.success(), "{printed:#?}");
    for service in ["shop_api", "shop_web"] {
        assert_eq!(image(&daemon, service), "app:1");
    }
}

#[muster_lab::test(full)]
fn a_deployment_survives_its_client_and_its_leader_at_each_step() {
    let mut cluster = with_worker(binary());
    let file = ComposeFile::new(SHOP);
    file.deployed(&cluster[0], 1, &[]);
    let releases = (2..).zip(SERVICES).chain([(100, "shop_web")]);
    for (revision, (version, service)) in (2..).zip(releases) {
        let leader = cluster.leader();
        let via = (leader + 1) % 3;
        let mut client = file.spawn(&cluster[via], version);
        wait::until("the step to begin", || {
            let image = image(&cluster[via], service);
            let history = history(&cluster[via]);
            let has_begun = image == format!("app:{version}") || history.contains("roll");
            if has_begun { Ok(()) } else { Err(image) }
        });
        client.kill().expect("the client is killed");
        client.wait().expect("the client exits");
        cluster[leader].kill();
        cluster[leader].restart();
        let outcome = if version < 100 {
            "deployed"
        } else {
            "rolled back"
        };
        until_latest(&cluster[via], &format!("{revision} deploy: {outcome}"));
        cluster.wait_ready(via);
        cluster.wait_managers(via, 3);
        assert_eq!(
            SERVICES.map(|service| image(&cluster[via], service)),
            [(); 4].map(|()| format!("app:{}", version.min(5)))
        );
    }
}

#[muster_lab::test(gate)]
fn two_deployments_of_one_stack_run_one_after_the_other() {
    let daemon = Daemon::cluster(binary(), Engine::Sim);
    let file = ComposeFile::new(SHOP);
    let clients = [1, 2].map(|version| file.spawn(&daemon, version));
    for mut client in clients {
        assert!(client.wait().expect("the client exits").success());
    }
    assert_eq!(history(&daemon), "1 deploy: deployed\n2 deploy: deployed");
    check_version(
        &daemon,
        if image(&daemon, "shop_db") == "app:1" {
            1
        } else {
            2
        },
    );
}

#[muster_lab::test(gate)]
fn a_stack_larger_than_a_log_entry_is_deployed() {
    let mut text =
        "services:\n  web: {image: 'app:1', configs: [c0, c1, c2, c3, c4]}\nconfigs:\n".to_owned();
    text.extend((0..5).map(|number| format!("  c{number}: {{file: large}}\n")));
    let daemon = Daemon::cluster(binary(), Engine::Sim);
    let file = ComposeFile::new(&text);
    fs::write(file.0.path().join("large"), "x".repeat(1000 << 10)).expect("a file");
    file.deployed(&daemon, 1, &[]);
    assert_eq!(daemon.ok(&["config", "ls", "--quiet"]).lines().count(), 5);
}

#[muster_lab::test(gate)]
fn nothing_is_changed_if_something_is_wrong() {
    let daemon = Daemon::cluster(binary(), Engine::Sim);
    daemon.ok(&[
        "service", "create", "--detach", "--name", "shop_db", "app:1",
    ]);
    daemon.ok(&["cluster", "update", "--require", "memory-limits"]);
    let text = "
services:
  db: {image: 'app:1', mem_limit: 1g, networks: [proxy]}
  web: {image: 'app:1', secrets: [key]}
secrets: {key: {external: true}}
networks: {proxy: {external: true}}
";
    let (succeeded, printed) = ComposeFile::new(text).deploy(&daemon, 1, &[]);
    assert!(!succeeded);
    expect![[r#"
        muster: nothing was changed:
          the external secret key does not exist; create it with `muster secret create key FILE`
          the external network proxy does not exist; create it with `muster network create proxy`
          service shop_db exists already and was created without a stack; remove it, or choose another name for the stack
          service shop_web breaks memory-limits, which this cluster requires: there is no memory limit in its settings; add --limit-memory, or deploy.resources.limits.memory to the Compose file
    "#]].assert_eq(&printed);
    assert_eq!(daemon.ok(&["network", "ls", "--quiet"]), "");
    assert_eq!(daemon.ok(&["stack", "ls", "--format", "{{.Name}}"]), "");
}

#[muster_lab::test(full)]
fn a_stack_of_version_0_1_is_taken_over() {
    let release = require!(ReleasedBinary::of(released::BEFORE_SECURITY_OPTIONS));
    let mut cluster = with_worker(release.path().to_str().expect("UTF-8"));
    let file = ComposeFile::new(SHOP);
    file.deployed(&cluster[0], 1, &[]);
    // The worker's simulated containers do not outlive its daemon.
    cluster.upgrade_at_once(binary().as_ref());
    cluster.wait_managers(0, 3);
    for service in ["shop_db", "shop_api", "shop_web"] {
        cluster[0].wait_running(service, 1);
    }
    let listed = cluster[0].ok(&["stack", "ls", "--format", "{{.Name}} {{.Services}}"]);
    assert_eq!(listed, "shop 4");
    let plan = file.deployed(&cluster[0], 1, &["--dry-run"]);
    assert!(plan.lines().all(|line| line.starts_with("keep ")), "{plan}");
    file.deployed(&cluster[0], 2, &[]);
    assert_eq!(
        history(&cluster[0]),
        "1 takeover: deployed\n2 deploy: deployed"
    );
    cluster[0].ok(&["stack", "rollback", "shop"]);
    check_version(&cluster[0], 1);
}
