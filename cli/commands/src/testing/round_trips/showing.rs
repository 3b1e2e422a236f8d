//! Commands that only show something.

use expect_test::expect;
use muster_proto::v1;

use super::{
    super::{
        fake::{DaemonState, run},
        objects::{id, rollout, service, task, waiting},
    },
    check, shown, world,
};

#[test]
fn lists_of_services() {
    check(
        "service ls",
        expect![[r#"
        ID             NAME      MODE         REPLICAS   IMAGE         PORTS
        sagent000000   agent     global       2/3        agent:2
        sweb00000000   web       replicated   2/3        myapp:1.0.0   *:8000->8000/tcp
        exit code 0
    "#]],
    );
    check(
        "service ls --filter mode=global --quiet",
        expect![[r#"
        sagent000000
        exit code 0
    "#]],
    );
    check(
        "service ls --filter label=team --no-trunc",
        expect![[r#"
        ID                          NAME      MODE         REPLICAS   IMAGE         PORTS
        sweb000000000000000000000   web       replicated   2/3        myapp:1.0.0   *:8000->8000/tcp
        exit code 0
    "#]],
    );
    check(
        r"service ls --format 'table {{.Name}}\t{{.Replicas}}'",
        expect![[r#"
        NAME      REPLICAS
        agent     2/3
        web       2/3
        exit code 0
    "#]],
    );
    check(
        "service ls --filter name=web --format json",
        expect![[r#"
            {"ID":"sweb00000000","Name":"web","Mode":"replicated","Replicas":"2/3","Image":"myapp:1.0.0","Ports":"*:8000->8000/tcp","Labels":"team=shop","UpdateStatus":"","ClosedPorts":"","Note":"","ReplicasRunningNumber":2,"ReplicasDesiredNumber":3,"ReplicasCompletedNumber":null}
            exit code 0
        "#]],
    );
    check(
        "service ls --format '{{.Size}}'",
        expect![[r#"
            stderr: muster: --format: there is no field .Size; the fields are ID, Name, Mode, Replicas, Image, Ports, Labels, UpdateStatus, ClosedPorts, Note, ReplicasRunningNumber, ReplicasDesiredNumber, ReplicasCompletedNumber
            exit code 2
        "#]],
    );
    check(
        "service ls --filter size=1",
        expect![[r#"
        stderr: muster: there is no filter 'size'; this command has name, id, label, mode
        exit code 2
    "#]],
    );
}

#[test]
fn tasks_of_nodes_that_are_gone() {
    let mut known = world();
    let lost = v1::Task {
        node_down: true,
        ..known.tasks[1].clone()
    };
    let left = v1::Task {
        id: id("t4"),
        created_at: lost.created_at - 1,
        desired: v1::DesiredState::Shutdown.into(),
        node_id: Some(id("d9")),
        node_hostname: Some("host9".to_owned()),
        status: Some(v1::TaskStatus {
            state: v1::TaskState::Shutdown.into(),
            ..lost.status.clone().unwrap()
        }),
        ..lost.clone()
    };
    known.tasks = vec![
        lost,
        v1::Task {
            node_down: false,
            ..left
        },
    ];
    expect![[r#"
        web.1 host1 Running 5 seconds ago: "its node is down, so it is not known whether it still runs"
         \_ web.1 host9 Shutdown 5 seconds ago: 
        exit code 0
    "#]]
    .assert_eq(&shown(&run(
        known,
        "service ps --format '{{.Name}} {{.Node}} {{.CurrentState}}: {{.Error}}' web",
    )));
}

#[test]
fn tasks() {
    check(
        "service ps web",
        expect![[r#"
            ID             NAME        IMAGE         NODE      DESIRED STATE   CURRENT STATE              ERROR                              PORTS
            t10000000000   web.1       myapp:1.0.0   host1     Running         Running 5 seconds ago
            t20000000000   web.2       myapp:1.0.0   host1     Running         Starting 5 seconds ago
            t2old0000000    \_ web.2   myapp:1.0.0   host1     Shutdown        Failed about an hour ago   "exit code 3"
            t30000000000   web.3       myapp:1.0.0             Running         Pending 2 minutes ago      "no node fits: the only one ha…"

            web.3 (task t30000000000, 2 minutes ago): no node fits: the only one has too little cpu (4 requested, 2 free)

            web.2 (task t2old0000000, about an hour ago): exit code 3
              last output:
                | no database
            exit code 0
        "#]],
    );
    check(
        "service ps --filter desired-state=shutdown --format '{{.Name}} {{.Error}}' web",
        expect![[r#"
        web.2 "exit code 3"
        exit code 0
    "#]],
    );
    check(
        "service ps --filter desired-state=gone web",
        expect![[r#"
        stderr: muster: there is no desired-state 'gone'; it is one of ready, running, shutdown, remove
        exit code 2
    "#]],
    );
    check(
        "service ps nothing web --quiet",
        expect![[r#"
        t10000000000
        t20000000000
        t2old0000000
        t30000000000
        stderr: muster: no service nothing; `muster service ls` lists them
        exit code 1
    "#]],
    );
    for line in [
        "service ps nothing",
        "node ps nothing",
        "service inspect --pretty nothing",
    ] {
        let ran = run(world(), line);
        assert!(
            ran.code == 1 && ran.stdout.is_empty() && ran.stderr.contains("nothing"),
            "{line}: {}",
            shown(&ran)
        );
    }
    check(
        "node ps --filter name=web.1",
        expect![[r#"
            ID             NAME      IMAGE         NODE      DESIRED STATE   CURRENT STATE           ERROR     PORTS
            t10000000000   web.1     myapp:1.0.0   host1     Running         Running 5 seconds ago
            exit code 0
        "#]],
    );
}

#[test]
fn nodes() {
    check(
        "node ls",
        expect![[r#"
            ID               HOSTNAME   STATUS    AVAILABILITY   MANAGER STATUS   ADDRESS         VERSION
            d10000000000 *   host1      Ready     Active         Leader           10.0.0.1:7377   0.1.0
            exit code 0
        "#]],
    );
    check(
        "node ls --format '{{.Hostname}} {{.Self}} {{.Address}}'",
        expect![[r#"
        host1 true 10.0.0.1:7377
        exit code 0
    "#]],
    );
    check(
        "node ls --filter role=worker --quiet",
        expect![[r#"
        exit code 0
    "#]],
    );
    let mut world = world();
    let description = world.nodes[0].description.as_mut().unwrap();
    description.engine_labels = [("disk".to_owned(), "ssd".to_owned())].into();
    for (filter, nodes) in [
        ("label=zone=a", 1),
        ("label=disk=ssd", 1),
        ("label=disk=hdd", 0),
        ("node.label=zone=a", 1),
        ("node.label=disk", 0),
    ] {
        let ran = run(world.clone(), &format!("node ls --quiet --filter {filter}"));
        assert_eq!(
            (ran.code, ran.stdout.lines().count()),
            (0, nodes),
            "{filter}: {}",
            shown(&ran)
        );
    }
    check(
        "node inspect --pretty",
        expect![[r#"
            ID:                 d100000000000000000000000
            Hostname:           host1
            Labels:             zone=a
            Joined:             24 hours ago
            Role:               manager
            Address:            10.0.0.1:7377
            Status:
             State:             Ready
             Availability:      Active
            Manager:
             Status:            Leader
            Platform:
             OS:                linux
             Architecture:      x86_64
            Resources:
             CPUs:              4
             Memory:            8GiB
            Engine:
             Name:              docker
             Version:           20.10.24
            Muster Version:     0.1.0
            exit code 0
        "#]],
    );
    check(
        "node inspect --format '{{.Status.State}} {{.Description.Resources.NanoCPUs}}' self",
        expect![[r#"
        ready 4000000000
        exit code 0
    "#]],
    );
}

#[test]
fn services_in_full() {
    check(
        "service inspect web",
        expect![[r#"
            [
              {
                "ID": "sweb000000000000000000000",
                "Version": {
                  "Index": 10
                },
                "CreatedAt": "2026-11-21T23:00:00.000Z",
                "UpdatedAt": "2026-11-21T23:00:00.000Z",
                "Spec": {
                  "Name": "web",
                  "Labels": {
                    "team": "shop"
                  },
                  "TaskTemplate": {
                    "ContainerSpec": {
                      "Image": "myapp:1.0.0",
                      "Labels": {},
                      "StopGracePeriod": 10000000000
                    },
                    "Resources": {
                      "Limits": {},
                      "Reservations": {}
                    },
                    "RestartPolicy": {
                      "Condition": "any"
                    },
                    "Placement": {},
                    "ForceUpdate": 0,
                    "OnIsolation": "keep"
                  },
                  "Mode": {
                    "Replicated": {
                      "Replicas": 3
                    }
                  },
                  "UpdateConfig": {
                    "Parallelism": 1,
                    "Delay": 0,
                    "FailureAction": "rollback",
                    "Monitor": 5000000000,
                    "MaxFailureRatio": 0.0,
                    "Order": "auto",
                    "ProgressDeadline": 600000000000
                  },
                  "RollbackConfig": {
                    "Parallelism": 1,
                    "Delay": 0,
                    "FailureAction": "pause",
                    "Monitor": 5000000000,
                    "MaxFailureRatio": 0.0,
                    "Order": "auto",
                    "ProgressDeadline": 600000000000
                  },
                  "EndpointSpec": {
                    "Mode": "vip",
                    "Ports": [
                      {
                        "Protocol": "tcp",
                        "TargetPort": 8000,
                        "PublishedPort": 8000,
                        "PublishMode": "ingress"
                      }
                    ]
                  }
                },
                "Endpoint": {
                  "Spec": {
                    "Mode": "vip",
                    "Ports": [
                      {
                        "Protocol": "tcp",
                        "TargetPort": 8000,
                        "PublishedPort": 8000,
                        "PublishMode": "ingress"
                      }
                    ]
                  },
                  "Ports": [
                    {
                      "Protocol": "tcp",
                      "TargetPort": 8000,
                      "PublishedPort": 8000,
                      "PublishMode": "ingress"
                    }
                  ]
                }
              }
            ]
            exit code 0
        "#]],
    );
    check(
        "service inspect --pretty agent",
        expect![[r#"
            ID:                 sagent0000000000000000000
            Name:               agent
            Service Mode:       global
            Created:            about an hour ago
            Updated:            about an hour ago
            Placement:
             On isolation:      keep
            Update:
             Parallelism:       1
             Delay:             0s
             On failure:        rollback
             Monitor:           5s
             Max failure ratio: 0
             Order:             auto
             Progress deadline: 10m
            Rollback:
             Parallelism:       1
             Delay:             0s
             On failure:        pause
             Monitor:           5s
             Max failure ratio: 0
             Order:             auto
             Progress deadline: 10m
            Container:
             Image:             agent:2
             Stop grace:        10s
             Health check:      the image's own
            Resources:
             Limit memory:      64MiB
            Restart:
             Condition:         any
             Delay:             auto
            exit code 0
        "#]],
    );
    check(
        "service inspect --format '{{.Spec.Name}} {{json .Spec.Mode}}' web agent",
        expect![[r#"
        web {"Replicated":{"Replicas":3}}
        agent {"Global":{}}
        exit code 0
    "#]],
    );
    check(
        "service inspect --format '{{.Spec.Nme}}' web",
        expect![[r#"
        stderr: muster: --format: there is no field .Nme in .Spec; the fields are Name, Labels, TaskTemplate, Mode, UpdateConfig, RollbackConfig, EndpointSpec
        exit code 2
    "#]],
    );
    check(
        "service inspect nothing",
        expect![[r#"
        []
        stderr: muster: no service nothing; `muster service ls` lists them
        exit code 1
    "#]],
    );
}

#[test]
fn output_of_containers() {
    let line = |text: &str, stderr: bool| v1::LogLine {
        task_id: id("t1"),
        task_name: "web.1".to_owned(),
        node_id: id("d1"),
        stderr,
        text: text.as_bytes().to_vec(),
        timestamp: String::new(),
        notice: false,
    };
    let world = DaemonState {
        logs: vec![line("hello\n", false), line("no end", true)],
        ..world()
    };
    let ran = run(world.clone(), "service logs --tail 5 --since 10s web");
    expect![[r#"
        web.1.t10000000000@host1    | hello
        stderr: web.1.t10000000000@host1    | no end
        exit code 0
    "#]]
    .assert_eq(&shown(&ran));
    let request = ran.world.logs_request.unwrap();
    assert_eq!((request.service_id, request.tail), (id("sweb"), Some(5)));
    assert_eq!(request.since, Some(crate::testing::NOW.millis() - 10_000));

    let ran = run(world.clone(), "service logs --raw web.2");
    expect![[r#"
        hello
        stderr: no end
        exit code 0
    "#]]
    .assert_eq(&shown(&ran));
    assert_eq!(ran.world.logs_request.unwrap().task_id, id("t2"));

    let ran = run(world.clone(), "service logs --no-task-ids t1");
    expect![[r#"
        web.1@host1    | hello
        stderr: web.1@host1    | no end
        exit code 0
    "#]]
    .assert_eq(&shown(&ran));
    expect![[r#"
        stderr: muster: no service web.9; `muster service ls` lists them
        exit code 1
    "#]]
    .assert_eq(&shown(&run(world, "service logs web.9")));
}

#[test]
fn notices_about_a_log_name_their_task() {
    let of_service = v1::LogLine {
        text: b"no task has started yet\n".to_vec(),
        notice: true,
        ..v1::LogLine::default()
    };
    let of_task = v1::LogLine {
        task_id: id("t1"),
        task_name: "web.1".to_owned(),
        node_id: id("d1"),
        text: b"web.1: the log cannot be read: \x1b[2J\0 gone\n".to_vec(),
        ..of_service.clone()
    };
    let world = DaemonState {
        logs: vec![of_service, of_task],
        ..world()
    };
    expect![[r#"
        stderr: no task has started yet
        stderr: web.1.t10000000000@host1    | web.1: the log cannot be read:  [2J  gone
        exit code 0
    "#]]
    .assert_eq(&shown(&run(world, "service logs web")));
}

#[test]
fn logs_that_are_followed_outlive_a_leader() {
    let line = |text: &str, nanos: u32| v1::LogLine {
        task_id: id("t1"),
        task_name: "web.1".to_owned(),
        node_id: id("d1"),
        text: format!("{text}\n").into_bytes(),
        timestamp: format!("2026-11-22T00:00:00.{nanos:09}Z"),
        ..v1::LogLine::default()
    };
    let logs = vec![
        line("one", 1),
        line("two", 2_000_000),
        line("three", 2_000_000),
    ];
    let world = DaemonState {
        logs,
        breaks_left: 1,
        ..world()
    };
    let ran = run(world.clone(), "service logs --follow --raw --tail 9 web");
    expect![[r#"
        one
        two
        three
        stderr: lost the connection to the daemon or the leader; trying again
        exit code 0
    "#]]
    .assert_eq(&shown(&ran));
    let request = ran.world.logs_request.unwrap();
    assert_eq!(
        (request.since, request.tail),
        (Some(crate::testing::NOW.millis()), None)
    );
    let ran = run(world, "service logs --raw web");
    assert!(
        ran.code == 1 && ran.stderr.contains("no leader"),
        "{}",
        ran.stderr
    );
}

#[test]
fn a_service_named_twice_has_its_tasks_once() {
    let ran = run(world(), "service ps --quiet web sweb000000000000000000000");
    assert_eq!(ran.stdout.lines().count(), 4, "{}", ran.stdout);
}

#[test]
fn paused_rollouts_and_closed_ports_are_noted() {
    let mut world = world();
    let with = |name: &str, rollout: v1::Rollout| {
        let line = format!("--name {name} --replicas 7 myapp:2");
        v1::Service {
            rollout: Some(rollout),
            ..service(&line)
        }
    };
    let canary = v1::Rollout {
        hold: Some("canary".to_owned()),
        ..rollout("paused", 10)
    };
    let updates = [
        with("a", canary),
        with("b", rollout("paused", 10)),
        with("c", rollout("rollback_paused", 10)),
        with("d", rollout("completed", 10)),
    ];
    world.services = updates.to_vec();
    expect![[r#"
        ID             NAME      MODE         REPLICAS   IMAGE     PORTS     NOTE
        sa0000000000   a         replicated   2/3        myapp:2             update waits for promotion
        sb0000000000   b         replicated   2/3        myapp:2             update paused
        sc0000000000   c         replicated   2/3        myapp:2             rollback paused
        sd0000000000   d         replicated   2/3        myapp:2
        exit code 0
    "#]]
    .assert_eq(&shown(&run(world.clone(), "service ls")));
    world.services.truncate(1);
    world.closed_ports = vec![v1::ClosedPortOnNode {
        port: Some(v1::ClosedPort {
            protocol: v1::Protocol::Tcp.into(),
            port: 8123,
            error: None,
        }),
        node_id: id("d5"),
        node_name: "host5".to_owned(),
    }];
    expect![[r#"
        {"ID":"sa0000000000","Name":"a","Mode":"replicated","Replicas":"2/3","Image":"myapp:2","Ports":"","Labels":"","UpdateStatus":"paused","ClosedPorts":"host5:8123/tcp","Note":"update waits for promotion; port 8123 closed on host5","ReplicasRunningNumber":2,"ReplicasDesiredNumber":3,"ReplicasCompletedNumber":null}
        exit code 0
    "#]]
    .assert_eq(&shown(&run(world.clone(), "service ls --format json")));
    let ran = run(
        world,
        "service inspect --format '{{json .Endpoint.ClosedPorts}}' a",
    );
    expect![[r#"
        [{"Protocol":"tcp","PublishedPort":8123,"NodeID":"d500000000000000000000000","NodeName":"host5","Err":null}]
        exit code 0
    "#]]
    .assert_eq(&shown(&ran));
}

#[test]
fn the_limits_in_force_are_shown_beside_the_spec() {
    let limits = v1::Limits {
        nano_cpus: 0,
        memory_bytes: 1 << 30,
        pids: 4_096,
    };
    let world = DaemonState {
        limits: Some(limits),
        ..world()
    };
    let ran = run(world.clone(), "service inspect --pretty web");
    let printed: Vec<&str> = ran
        .stdout
        .lines()
        .skip_while(|line| *line != "Resources:")
        .take(3)
        .collect();
    expect![[r#"
        Resources:
         Limit memory:      1GiB (the cluster's default)
         Limit pids:        4096 (the cluster's default)"#]]
    .assert_eq(&printed.join("\n"));
    let format = "{{json .Spec.TaskTemplate.Resources.Limits}} {{json .EffectiveLimits}}";
    expect![[r#"
        {"NanoCPUs":null,"MemoryBytes":null,"Pids":null} {"NanoCPUs":null,"MemoryBytes":1073741824,"Pids":4096}
        exit code 0
    "#]]
    .assert_eq(&shown(&run(world, &format!("service inspect --format '{format}' web"))));
}

/// The whole reason appears below the table, once for all tasks that have it.
#[test]
fn long_errors_are_cut_in_the_table_alone() {
    let mut world = world();
    let web = world.services[0].clone();
    let why = "no node fits: all 5 have too little memory (64GiB requested, 23.5GiB free at most)";
    let blocked = |slot| {
        waiting(
            task(&web, slot, &format!("t{slot}"), v1::TaskState::Pending),
            why,
        )
    };
    let mut later = task(&web, 4, "t4", v1::TaskState::Ready);
    later.waiting = Some("restart delayed until 2026-11-22T00:00:02.000Z".to_owned());
    later.set_waiting_reason(v1::WaitingReason::RestartDelay);
    later.waiting_until = Some(crate::testing::NOW.millis() + 2_000);
    world.tasks = vec![blocked(1), blocked(2), blocked(3), later];
    expect![[r#"
        ID             NAME      IMAGE         NODE      DESIRED STATE   CURRENT STATE           ERROR                             PORTS
        t10000000000   web.1     myapp:1.0.0             Running         Pending 5 seconds ago   "no node fits: all 5 have too…"
        t20000000000   web.2     myapp:1.0.0             Running         Pending 5 seconds ago   "no node fits: all 5 have too…"
        t30000000000   web.3     myapp:1.0.0             Running         Pending 5 seconds ago   "no node fits: all 5 have too…"
        t40000000000   web.4     myapp:1.0.0   host1     Running         Ready 5 seconds ago     "restarts in 2s"

        web.1 (task t10000000000, 5 seconds ago), likewise web.2 and web.3: no node fits: all 5 have too little memory (64GiB requested, 23.5GiB free at most)
        exit code 0
    "#]]
    .assert_eq(&shown(&run(world.clone(), "service ps web")));
    expect![[r#"
        ID                          NAME      IMAGE         NODE      DESIRED STATE   CURRENT STATE           ERROR                                                                                  PORTS
        t100000000000000000000000   web.1     myapp:1.0.0             Running         Pending 5 seconds ago   "no node fits: all 5 have too little memory (64GiB requested, 23.5GiB free at most)"
        t200000000000000000000000   web.2     myapp:1.0.0             Running         Pending 5 seconds ago   "no node fits: all 5 have too little memory (64GiB requested, 23.5GiB free at most)"
        t300000000000000000000000   web.3     myapp:1.0.0             Running         Pending 5 seconds ago   "no node fits: all 5 have too little memory (64GiB requested, 23.5GiB free at most)"
        t400000000000000000000000   web.4     myapp:1.0.0   host1     Running         Ready 5 seconds ago     "restarts in 2s"
        exit code 0
    "#]]
    .assert_eq(&shown(&run(world.clone(), "service ps --no-trunc web")));
    expect![[r#"
        web.1 "no node fits: all 5 have too little memory (64GiB requested, 23.5GiB free at most)"
        web.2 "no node fits: all 5 have too little memory (64GiB requested, 23.5GiB free at most)"
        web.3 "no node fits: all 5 have too little memory (64GiB requested, 23.5GiB free at most)"
        web.4 "restart delayed until 2026-11-22T00:00:02.000Z"
        exit code 0
    "#]]
    .assert_eq(&shown(&run(
        world,
        "service ps --format '{{.Name}} {{.Error}}' web",
    )));
}
