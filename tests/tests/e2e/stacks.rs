//! Stacks as teams write them for Swarm, with real containers.

use std::fs;

use muster_lab::require;
use muster_tests::{
    binary,
    busybox::{self, BusyboxCluster},
    site::HostCluster,
};

fn deploy(lab: &BusyboxCluster, stack: &str, text: &str) {
    let file = lab.hosts.dir().join("compose.yml");
    fs::write(&file, text.replace("IMAGE", &lab.image)).expect("a file");
    lab.muster(&format!(
        "stack deploy --quiet -c {} {stack}",
        file.display()
    ));
}

#[muster_lab::test(full(embedded), release(docker))]
fn two_stacks_share_a_network_and_each_finds_its_own_services() {
    require!(busybox::present());
    let lab = BusyboxCluster::make(binary(), 1);
    lab.muster("network create proxy");
    let text = r#"
services:
  web: &service
    image: IMAGE
    hostname: "{{.Service.Name}}"
    networks: [proxy]
    healthcheck: {test: [CMD, "true"]}
  client: *service
networks: {proxy: {external: true}}
"#;
    for stack in ["shop", "blog"] {
        deploy(&lab, stack, text);
    }
    for stack in ["shop", "blog"] {
        let served = lab.until_shell(
            &format!("{stack}_client"),
            "for i in 1 2 3 4 5 6; do timeout 3 wget -qO- http://web/ || exit; done",
        );
        assert_eq!(served, [format!("{stack}_web").as_str(); 6].join("\n"));
    }
}

#[muster_lab::test(gate(embedded), release(docker))]
fn a_stack_of_swarm_deploys_keeps_its_scale_and_is_done_when_the_old_tasks_are() {
    require!(busybox::present());
    let lab = BusyboxCluster::make(binary(), 1);
    let text = r#"
services:
  db:
    image: IMAGE
    entrypoint: []
    command: [sh, -c, "trap 'sleep 3; exit' TERM; while :; do sleep 1000 & wait $$!; done"]
    environment: {ROLE: '{{if eq .Task.Slot "1"}}primary{{else}}replica{{end}}', V: one}
    security_opt: ["no-new-privileges:true"]
    configs: [{source: c, target: /etc/c, mode: 644}]
    healthcheck: {test: [CMD, "true"]}
    deploy: {update_config: {monitor: 1s, parallelism: 0}}
configs: {c: {content: text}}
"#;
    deploy(&lab, "shop", text);
    lab.muster("service scale --quiet shop_db=2");
    deploy(&lab, "shop", &text.replace("V: one", "V: two"));
    let states = lab.muster("service ps --format {{.CurrentState}} shop_db");
    assert_eq!(states.matches("Running").count(), 2, "{states}");
    let script = "echo $ROLE $V $(cat /etc/c) $(grep NoNewPrivs /proc/1/status)";
    assert_eq!(
        lab.shell("shop_db.1", script),
        "primary two text NoNewPrivs: 1"
    );
    assert_eq!(
        lab.shell("shop_db.2", script),
        "replica two text NoNewPrivs: 1"
    );
}

#[muster_lab::test(full(docker), release(embedded), failover)]
fn a_cluster_without_faults_logs_no_warning_and_names_its_nodes() {
    require!(busybox::present());
    let site = HostCluster::make(binary(), 3, 3);
    let manager = &site.cluster[0];
    manager.ok(&["network", "create", "app"]);
    site.create(
        "web",
        &[
            "--network",
            "app",
            "--replicas",
            "3",
            "-p",
            "8000:8000",
            "--update-monitor",
            "0s",
            "--health-tcp",
            "8000",
        ],
    );
    manager.ok(&["service", "update", "--quiet", "--force", "web"]);
    manager.ok(&["service", "rm", "web"]);
    manager.ok(&["network", "rm", "app"]);
    for node in site.cluster.nodes() {
        let log = node.log();
        let warnings: Vec<&str> = log
            .lines()
            .filter(|line| line.contains(" WARN ") || line.contains(" ERROR "))
            .collect();
        assert_eq!(warnings, [""; 0]);
    }
    let names = manager.ok(&[
        "events",
        "--since",
        "1h",
        "--until",
        "0s",
        "--filter",
        "type=node",
        "--format",
        "{{.Action}} {{.Name}}",
    ]);
    let hostname = manager.ok(&["info", "--format", "{{.Hostname}}"]);
    assert!(
        names.lines().count() >= 3 && names.lines().all(|line| line.ends_with(&hostname)),
        "{names}"
    );
}
