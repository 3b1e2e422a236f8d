//! The order that `depends_on` gives, and the jobs that services wait for.

use expect_test::expect;

use super::{FakeInputs, shown};

#[test]
fn a_service_without_replicas_never_completes() {
    let text = "
services:
  web: {image: 'app:1', depends_on: {migrate: {condition: service_completed_successfully}}}
  migrate: {image: 'app:1', restart: on-failure, deploy: {replicas: 0}}
";
    expect![
        "compose.yml:3:3: error: services.web.depends_on: migrate has no replicas, so it never \
         completes; give it one, or use service_started"
    ]
    .assert_eq(&FakeInputs::of(text).says());
}

#[test]
fn dependencies_give_the_order() {
    let text = "
services:
  web: {image: 'app:1', depends_on: {migrate: {condition: service_completed_successfully}, cache: \
                {condition: service_started}}}
  migrate: {image: 'app:1', depends_on: {db: {condition: service_healthy}}}
  db: {image: 'postgres:17'}
  cache: {image: 'redis:8'}
  debug: {image: 'app:1', profiles: [debug]}
";
    let (stack, findings) = FakeInputs::of(text).stack();
    assert_eq!(
        stack.waves(),
        [vec!["cache", "db"], vec!["migrate"], vec!["web"]]
    );
    expect![
        "compose.yml:3:38: warning: services.migrate.restart: a service waits until migrate has \
         completed, so it runs as a job; write deploy.mode: replicated-job there to say so"
    ]
    .assert_eq(&shown(&findings));
    let text = "
services:
  a: {image: 'app:1', depends_on: [b]}
  b: {image: 'app:1', depends_on: [c]}
  c: {image: 'app:1', depends_on: [b, debug, optional]}
  d: {image: 'app:1', depends_on: [d]}
  debug: {image: 'app:1', profiles: [debug]}
";
    expect![[r#"
        compose.yml:4:3: error: services.b.depends_on: the services wait for each other: b -> c -> b; remove one of the steps
        compose.yml:5:39: error: services.c.depends_on: debug belongs to a profile that is not active; choose it with --profile, or add required: false
        compose.yml:5:46: error: services.c.depends_on: there is no service optional; add it, or remove the dependency"#]].assert_eq(&FakeInputs::of(text).says());
}

#[test]
fn jobs_run_until_they_succeed() {
    let text = "
services:
  import: {image: 'app:1', deploy: {mode: replicated-job, replicas: 3, restart_policy: {condition: any}}}
  setup: {image: 'app:1', restart: 'no', deploy: {mode: global-job}}
  migrate: {image: 'app:1', restart: on-failure, deploy: {update_config: {parallelism: 2}}}
  web: {image: 'app:1', depends_on: {migrate: {condition: service_completed_successfully}}}
";
    let (stack, findings) = FakeInputs::of(text).stack();
    let modes = stack.services.iter().map(|(name, service)| {
        let spec = &service.spec;
        format!(
            "{name}: {:?}, restart {}\n",
            spec.mode, spec.task.restart.condition
        )
    });
    expect![[r#"
        import: ReplicatedJob { completions: 3, max_concurrent: None }, restart on-failure
        migrate: ReplicatedJob { completions: 1, max_concurrent: None }, restart on-failure
        setup: GlobalJob, restart none
        web: Replicated { replicas: 1 }, restart any
    "#]]
    .assert_eq(&modes.collect::<String>());
    expect![
        "compose.yml:6:38: warning: services.migrate.deploy.update_config: this has no effect, \
         because migrate runs as a job"
    ]
    .assert_eq(&shown(&findings));
    let text = "
services:
  import: {image: 'app:1', deploy: {mode: replicated-job, update_config: {parallelism: 2}}}
  setup: {image: 'app:1', deploy: {mode: global-job, replicas: 2}}
";
    expect![[r#"
        compose.yml:3:59: error: services.import.deploy.update_config: a job has no rollouts, because a change runs all its tasks again; remove this
        compose.yml:4:54: error: services.setup.deploy.replicas: a global service has one task on each node; remove the number of replicas"#]].assert_eq(&FakeInputs::of(text).says());
}
