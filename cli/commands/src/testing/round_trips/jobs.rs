//! Jobs, as the commands show them.

use expect_test::expect;
use muster_proto::v1::{self, TaskState};

use super::{
    super::{
        fake::{DaemonState, run},
        objects::{service, task},
    },
    shown, world,
};

fn job() -> v1::Service {
    service("--name job --mode replicated-job --replicas 3 --max-concurrent 2 app:1.0")
}

fn create(snapshots: Vec<Vec<v1::Task>>) -> String {
    let watched = snapshots.into_iter().map(|tasks| v1::WatchServiceResponse {
        service: Some(job()),
        tasks,
        ..v1::WatchServiceResponse::default()
    });
    let world = DaemonState {
        watched: watched.collect(),
        ..world()
    };
    let line =
        "service create --name job --mode replicated-job --replicas 3 --max-concurrent 2 app:1.0";
    shown(&run(world, line))
}

#[test]
fn create_waits_until_the_job_is_complete() {
    let finished = |slot| task(&job(), slot, &format!("t{slot}"), TaskState::Complete);
    let runs = |slot| task(&job(), slot, &format!("t{slot}"), TaskState::Running);
    expect![[r#"
        sjob000000000000000000000
        stderr: warning: the image has no tag
        stderr: job: 0 of 3 complete, 3 waiting
        stderr: job: 0 of 3 complete, 2 running, 1 waiting
        stderr: job: 1 of 3 complete, 2 running
        stderr: job: 3 of 3 complete
        stderr: job job is complete: 3 tasks succeeded
        exit code 0
    "#]]
    .assert_eq(&create(vec![
        vec![],
        vec![runs(1), runs(2)],
        vec![finished(1), runs(2), runs(3)],
        vec![finished(1), finished(2), finished(3)],
    ]));
}

#[test]
fn the_progress_of_jobs_is_listed() {
    let mut job = job();
    if let Some(run) = job.run.as_mut() {
        run.completed = 1;
        run.failed = 1;
    }
    let mut global = service("--name setup --mode global-job app:1.0");
    if let Some(run) = global.run.as_mut() {
        run.completed = 4;
    }
    let world = DaemonState {
        services: vec![job, global],
        ..world()
    };
    let shown = |line| shown(&run(world.clone(), line));
    expect![[r#"
        ID             NAME      MODE             REPLICAS              IMAGE     PORTS     NOTE
        sjob00000000   job       replicated job   2/3 (1/3 completed)   app:1.0             1 failed and not tried again
        ssetup000000   setup     global job       2/3 (4/7 completed)   app:1.0
        exit code 0
    "#]].assert_eq(&shown("service ls"));
    expect![[r#"
        ssetup000000
        exit code 0
    "#]]
    .assert_eq(&shown("service ls --filter mode=global-job -q"));
    expect![[r#"
        ID:                 sjob000000000000000000000
        Name:               job
        Service Mode:       replicated job
         Max concurrent:    2
         Total completions: 3
        Created:            about an hour ago
        Updated:            about an hour ago
        Job status:
         Started:           about an hour ago
         Tasks completed:   1
         Tasks failed:      1 (not tried again)
        Placement:
         On isolation:      keep
        Container:
         Image:             app:1.0
         Stop grace:        10s
         Health check:      the image's own
        Restart:
         Condition:         on-failure
         Delay:             auto
        exit code 0
    "#]]
    .assert_eq(&shown("service inspect --pretty job"));
    expect![[r#"
        {"ReplicatedJob":{"MaxConcurrent":2,"TotalCompletions":3}} {"JobIteration":{"Index":10},"LastExecution":"2026-11-21T23:00:00.000Z","Completed":1,"Failed":1}
        exit code 0
    "#]].assert_eq(&shown(
        "service inspect --format '{{json .Spec.Mode}} {{json .JobStatus}}' job",
    ));
}
