//! The life of a service through the command line, with the simulated engine: messages and actual
//! state.

use std::fs;

use muster_lab::wait;
use muster_tests::{
    binary,
    daemon::{Daemon, Engine},
};

#[muster_lab::test(gate)]
fn a_service_from_create_to_rm() {
    let daemon = Daemon::cluster(binary(), Engine::Sim);
    let id = daemon.ok(&[
        "service",
        "create",
        "--name",
        "web",
        "--replicas",
        "3",
        "sim:1",
    ]);
    assert_eq!(id.len(), 25, "{id}");
    assert_eq!(daemon.states("web"), ["Running"; 3]);
    assert_eq!(
        daemon.ok(&[
            "service",
            "ls",
            "--format",
            "{{.Name}} {{.Mode}} {{.Replicas}} {{.Image}}"
        ]),
        "web replicated 3/3 sim:1"
    );

    daemon.ok(&["service", "scale", "web=5"]);
    assert_eq!(daemon.states("web").len(), 5);
    daemon.ok(&["service", "scale", "web=1"]);
    daemon.wait_running("web", 1);

    daemon.ok(&[
        "service",
        "update",
        "--env-add",
        "COLOUR=blue",
        "--update-monitor",
        "50ms",
        "web",
    ]);
    assert_eq!(
        daemon.ok(&[
            "service",
            "inspect",
            "--format",
            "{{.UpdateStatus.State}}",
            "web"
        ]),
        "completed"
    );
    let env = daemon.ok(&[
        "service",
        "inspect",
        "--format",
        "{{json .Spec.TaskTemplate.ContainerSpec.Env}}",
        "web",
    ]);
    assert_eq!(env, r#"["COLOUR=blue"]"#);

    daemon.ok(&["service", "rollback", "web"]);
    let env = daemon.ok(&[
        "service",
        "inspect",
        "--format",
        "{{json .Spec.TaskTemplate.ContainerSpec.Env}}",
        "web",
    ]);
    assert!(!env.contains("COLOUR"), "{env}");

    assert_eq!(daemon.ok(&["service", "rm", "web"]), "web");
    assert_eq!(daemon.ok(&["service", "ls", "-q"]), "");
}

#[muster_lab::test(gate)]
fn a_global_service_runs_once_on_the_node() {
    let daemon = Daemon::cluster(binary(), Engine::Sim);
    daemon.ok(&[
        "service", "create", "--mode", "global", "--name", "watch", "sim:1",
    ]);
    assert_eq!(daemon.states("watch"), ["Running"]);
    assert_eq!(
        daemon.ok(&["service", "ls", "--format", "{{.Mode}} {{.Replicas}}"]),
        "global 1/1"
    );
}

#[muster_lab::test(gate)]
fn a_crash_loop_backs_off_and_stays_manageable() {
    let daemon = Daemon::cluster(binary(), Engine::Sim);
    daemon.ok(&[
        "service",
        "create",
        "--detach",
        "--name",
        "crash",
        "--env",
        "MUSTER_SIM_EXIT=3@10",
        "sim:1",
    ]);
    wait::until("three failed attempts", || {
        let shown = daemon.ok(&["service", "ps", "crash"]);
        if shown.matches("Failed").count() >= 3 {
            Ok(())
        } else {
            Err(shown)
        }
    });
    let shown = daemon.ok(&["service", "ps", "--no-trunc", "crash"]);
    assert!(shown.contains("exit code 3"), "{shown}");
    daemon.ok(&[
        "service",
        "update",
        "--env-rm",
        "MUSTER_SIM_EXIT",
        "--update-monitor",
        "50ms",
        "crash",
    ]);
    assert_eq!(daemon.states("crash"), ["Running"]);
}

#[muster_lab::test(gate)]
fn a_task_that_cannot_be_placed_says_why() {
    let daemon = Daemon::cluster(binary(), Engine::Sim);
    daemon.ok(&[
        "service",
        "create",
        "--detach",
        "--name",
        "far",
        "--constraint",
        "node.labels.zone==moon",
        "sim:1",
    ]);
    wait::until("service ps to show why the task waits", || {
        let shown = daemon.ok(&["service", "ps", "--no-trunc", "far"]);
        if shown.contains("fails the constraint node.labels.zone==moon") {
            Ok(())
        } else {
            Err(shown)
        }
    });
    daemon.ok(&[
        "service",
        "update",
        "--constraint-rm",
        "node.labels.zone==moon",
        "--update-monitor",
        "50ms",
        "far",
    ]);
    assert_eq!(daemon.states("far"), ["Running"]);
}

#[muster_lab::test(gate)]
fn leaving_dissolves_the_cluster_and_init_creates_another() {
    let mut daemon = Daemon::cluster(binary(), Engine::Sim);
    daemon.ok(&["service", "create", "--quiet", "--name", "web", "sim:1"]);
    let said = daemon.rejected(&["leave"]);
    assert!(
        said.contains("only manager") && said.contains("--force"),
        "{said}"
    );
    assert_eq!(daemon.states("web"), ["Running"]);

    let first = daemon.cluster_id();
    daemon.ok(&["leave", "--force"]);
    let said = daemon.rejected(&["service", "ls"]);
    assert!(said.contains("muster init"), "{said}");
    daemon.init();
    assert_ne!(daemon.cluster_id(), first);
    assert_eq!(daemon.ok(&["service", "ls", "-q"]), "");
}

#[muster_lab::test(gate)]
fn a_scale_is_done_while_an_update_is_held() {
    let daemon = Daemon::cluster(binary(), Engine::Sim);
    let create = [
        "service",
        "create",
        "--quiet",
        "--name",
        "web",
        "--replicas",
        "2",
        "--canary",
        "1",
    ];
    daemon.ok(&[&create[..], &["--update-monitor", "100ms", "sim:1"]].concat());
    daemon.ok(&["service", "update", "--quiet", "--image", "sim:2", "web"]);
    let scaled = |replicas: &str, running: &str, goes_on: &str| {
        let printed = daemon.run(&["service", "scale", &format!("web={replicas}")]);
        assert_eq!(printed.status.code(), Some(0), "{printed:#?}");
        assert!(printed.stderr.contains(running), "{printed:#?}");
        assert!(
            printed.stderr.contains("is still held") && printed.stderr.contains(goes_on),
            "{printed:#?}"
        );
        daemon.wait_running("web", replicas.parse().unwrap());
    };
    scaled("4", "4 tasks running", "muster service promote web");
    let rejected = daemon.rejected(&["service", "pause", "web"]);
    assert!(
        rejected.contains("muster service promote web"),
        "{rejected}"
    );
    daemon.ok(&["service", "promote", "--quiet", "web"]);

    let begin = [
        "service",
        "update",
        "--detach",
        "--canary",
        "2",
        "--update-delay",
        "1h",
        "--image",
        "sim:3",
        "web",
    ];
    daemon.ok(&begin);
    daemon.ok(&["service", "pause", "web"]);
    scaled("5", "5 tasks running", "muster service resume web");
    let rejected = daemon.rejected(&["service", "promote", "web"]);
    assert!(rejected.contains("muster service resume web"), "{rejected}");
}

#[muster_lab::test(gate)]
fn a_cluster_rejects_services_that_break_its_practices() {
    let daemon = Daemon::cluster(binary(), Engine::Sim);
    let create = |name: &str, more: &[&str]| {
        let create = ["service", "create", "--quiet", "--name", name];
        [&create[..], more, &["app"]]
            .concat()
            .into_iter()
            .map(str::to_owned)
            .collect::<Vec<_>>()
    };
    fn as_strs(words: &[String]) -> Vec<&str> {
        words.iter().map(String::as_str).collect()
    }
    daemon.ok(&as_strs(&create("old", &[])));
    daemon.ok(&[
        "cluster",
        "update",
        "--require",
        "memory-limits,pinned-images",
    ]);
    let settings = daemon.ok(&["cluster", "inspect", "--pretty"]);
    assert!(
        settings.contains("pinned-images, memory-limits"),
        "{settings}"
    );
    let said = daemon.rejected(&as_strs(&create("new", &[])));
    assert!(
        said.contains("service new breaks pinned-images") && said.contains("--limit-memory"),
        "{said}"
    );
    daemon.ok(&["service", "scale", "old=2"]);
    let said = daemon.rejected(&["service", "update", "--env-add", "A=1", "old"]);
    assert!(said.contains("service old breaks memory-limits"), "{said}");
    daemon.ok(&["cluster", "update", "--require", "none"]);
    daemon.ok(&as_strs(&create("new", &[])));
}

#[muster_lab::test(gate)]
fn a_stack_runs_its_jobs_once() {
    let daemon = Daemon::cluster(binary(), Engine::Sim);
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("compose.yml");
    let text = "
services:
  web: {image: 'sim:1', depends_on: {job: {condition: service_completed_successfully}}}
  job: {image: 'sim:1', environment: {MUSTER_SIM_EXIT: 0@10}, deploy: {mode: replicated-job, replicas: 2}}
";
    fs::write(&path, text).expect("a file");
    let path = path.display().to_string();
    let deploy = || daemon.ok(&["stack", "deploy", "--quiet", "-c", &path, "shop"]);
    let ids = || {
        daemon.ok(&[
            "service",
            "ps",
            "--no-trunc",
            "--format",
            "{{.ID}}",
            "shop_job",
        ])
    };
    deploy();
    let progress = daemon.ok(&[
        "service",
        "ls",
        "--format",
        "{{.Name}} {{.Mode}} {{.Replicas}}",
    ]);
    assert_eq!(
        progress,
        "shop_job replicated job 0/2 (2/2 completed)\nshop_web replicated 1/1"
    );
    let first = ids();
    deploy();
    assert_eq!(ids(), first);
    daemon.ok(&["service", "update", "--quiet", "--force", "shop_job"]);
    assert_ne!(ids(), first);
}
