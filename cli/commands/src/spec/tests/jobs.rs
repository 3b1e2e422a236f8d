//! Flags of jobs.

use expect_test::expect;

use super::{check_create, difference};
use crate::testing::objects::{create, update};

#[test]
fn jobs_run_until_they_succeed() {
    check_create(
        "--name web --mode replicated-job app:1",
        expect![[r#"
        - "Condition": "any"
        - "Replicated": {
        - "Replicas": 1
        - "FailureAction": "pause"
        + "Condition": "on-failure"
        + "ReplicatedJob": {
        + "MaxConcurrent": 1
        + "TotalCompletions": 1
    "#]],
    );
    check_create(
        "--name web --mode replicated-job --replicas 10 --max-concurrent 3 --restart-max-attempts 2 app:1",
        expect![[r#"
            - "Condition": "any"
            - "Replicated": {
            - "Replicas": 1
            - "FailureAction": "pause"
            + "Condition": "on-failure"
            + "MaxAttempts": 2
            + "ReplicatedJob": {
            + "MaxConcurrent": 3
            + "TotalCompletions": 10
        "#]],
    );
    check_create(
        "--name web --mode global-job app:1",
        expect![[r#"
        - "Condition": "any"
        - "Replicated": {
        - "Replicas": 1
        - "FailureAction": "pause"
        + "Condition": "on-failure"
        + "GlobalJob": {}
    "#]],
    );
}

#[test]
fn flags_without_a_meaning_for_jobs_are_rejected() {
    let mut rejected = String::new();
    for flags in [
        "--mode global-job --replicas 2",
        "--mode global-job --max-concurrent 2",
        "--max-concurrent 2",
        "--mode replicated-job --restart-condition any",
        "--mode replicated-job --update-parallelism 1",
        "--mode replicated-job --rollback-order stop-first",
        "--mode replicated-job --canary 1",
        "--mode job",
    ] {
        let error = create(&format!("--name web {flags} app:1")).expect_err(flags);
        rejected += &format!("{error}\n");
    }
    expect![[r#"
        --replicas has no meaning with one task on each node; leave out --replicas or --mode
        --max-concurrent is only for replicated jobs, and web is none; leave it out, or create a job with `muster service create --mode replicated-job IMAGE`
        --max-concurrent is only for replicated jobs, and web is none; leave it out, or create a job with `muster service create --mode replicated-job IMAGE`
        a job cannot have the restart condition any, because its tasks run to completion; use on-failure or none
        web is a job, which has no rollouts: a change runs all its tasks again; leave out --update-…
        web is a job, which has no rollouts: a change runs all its tasks again; leave out --rollback-…
        web is a job, which has no rollouts: a change runs all its tasks again; leave out --canary
        error: invalid value 'job' for '--mode <MODE>'
    "#]].assert_eq(&rejected);
}

#[test]
fn a_job_is_changed_like_a_service() {
    let (job, _) = create("--name web --mode replicated-job --replicas 4 --max-concurrent 2 app:1")
        .expect("a job");
    let changed = |line| difference(&job, update(job.clone(), line));
    expect![[r#"
        - "TotalCompletions": 4
        + "TotalCompletions": 5
    "#]]
    .assert_eq(&changed("--replicas 5"));
    expect![[r#"
        - "ForceUpdate": 0
        - "MaxConcurrent": 2
        + "ForceUpdate": 1
        + "MaxConcurrent": 4
    "#]]
    .assert_eq(&changed("--max-concurrent 0 --force"));
    expect![[r#"
        exit code 2: web is a job, which has no rollouts: a change runs all its tasks again; leave out --update-…
    "#]].assert_eq(&changed("--update-delay 1s"));
    let (global, _) = create("--name web --mode global-job app:1").expect("a job");
    expect![[r#"
        exit code 2: service web is global: it has one task on each node, so its number of replicas cannot be set; leave that out
    "#]].assert_eq(&difference(&global, update(global.clone(), "--replicas 5")));
}
