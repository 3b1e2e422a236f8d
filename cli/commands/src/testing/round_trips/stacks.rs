//! Stacks from Compose files.

use expect_test::{Expect, expect};
use muster_proto::v1;

use super::{
    super::{
        FakeEnvironment,
        fake::{CommandResult, DaemonState, run_within},
        objects::{id, service},
    },
    shown, world,
};

const FILE: &str = "
services:
  web:
    image: myapp:$TAG
    ports: ['80:8000']
    environment: {PASSWORD: geheim}
    depends_on: [db]
    privileged: true
  db:
    image: postgres:17
    healthcheck: {test: pg_isready}
    volumes: ['data:/data']
    deploy: {resources: {limits: {memory: 1g}}}
volumes: {data: }
";

fn environment() -> FakeEnvironment {
    FakeEnvironment::default()
        .file("/home/me/shop/compose.yml", FILE)
        .file(
            "/home/me/shop/prod.yml",
            "services: {web: {privileged: !reset null, deploy: {replicas: 2}}}\n",
        )
        .file("/home/me/shop/.env", "TAG=1.0\n")
        .file(
            "/home/me/shop/other.yml",
            "services: {new: {image: 'new:1'}}\n",
        )
        .file("/home/me/shop/broken.yml", "services: {web: {imag: x}}\n")
}

fn run(world: DaemonState, line: &str) -> CommandResult {
    run_within(&environment(), world, line)
}

fn check(line: &str, expected: Expect) {
    expected.assert_eq(&shown(&run(world(), line)));
}

#[test]
fn the_merged_files_are_printed() {
    check(
        "stack config -c compose.yml -c prod.yml",
        expect![[r#"
        services:
          db:
            deploy:
              resources:
                limits:
                  memory: 1g
            healthcheck:
              test:
                - CMD-SHELL
                - pg_isready
            image: postgres:17
            volumes:
              - source: data
                target: /data
                type: volume
          web:
            depends_on:
              db:
                condition: service_started
            deploy:
              replicas: 2
            environment:
              PASSWORD: geheim
            image: myapp:1.0
            ports:
              - mode: ingress
                protocol: tcp
                published: 80
                target: 8000
        volumes:
          data:
        exit code 0
    "#]],
    );
    check(
        "stack config -c prod.yml --format json",
        expect![[r#"
            {
              "services": {
                "web": {
                  "deploy": {
                    "replicas": 2
                  }
                }
              }
            }
            exit code 0
        "#]],
    );
}

#[test]
fn files_are_checked_without_a_cluster() {
    check(
        "stack check -c compose.yml",
        expect![[r#"
            compose.yml:3:3: advice: services.web: there is no health check, so connections go to a task as soon as it runs; add healthcheck, unless the image has one
            compose.yml:3:3: advice: services.web: there is no memory limit, so a task is killed at 1GiB, unless the cluster has another default; set deploy.resources.limits.memory
            compose.yml:3:3: advice: services.web.environment: everyone who can inspect the service can read PASSWORD; put the values into secrets, and let the application read their files
            stderr: volume data is pinned to the node of its first task
            stderr: 3 pieces of advice
            exit code 0
        "#]],
    );
    check(
        "stack check -c broken.yml --format json",
        expect![[r#"
        [
          {
            "Level": "error",
            "Practice": null,
            "File": "broken.yml",
            "Line": 1,
            "Column": 17,
            "Key": "services.web",
            "Text": "the service has no image; name one, like image: nginx:1.29"
          },
          {
            "Level": "error",
            "Practice": null,
            "File": "broken.yml",
            "Line": 1,
            "Column": 18,
            "Key": "services.web.imag",
            "Text": "there is no such key; did you mean image?"
          }
        ]
        stderr: muster: 2 errors; fix the errors and try again
        exit code 1
    "#]],
    );
    check(
        "stack check",
        expect![[r#"
        stderr: error: the following required arguments were not provided:
        stderr:   --compose-file <PATH>
        stderr: 
        stderr: Usage: muster stack check --compose-file <PATH>
        stderr: 
        stderr: For more information, try '--help'.
        exit code 2
    "#]],
    );
}

/// The stack has services and no revisions, as after a deployment by another client.
#[test]
fn stacks_without_revisions_are_listed_and_removed() {
    let mut world = world();
    for name in ["shop_db", "shop_web"] {
        let flags = format!("--label com.docker.stack.namespace=shop --name {name} app:1");
        world.services.push(v1::Service {
            id: id(&format!("s{name}")),
            ..service(&flags)
        });
    }
    let mut listed = String::new();
    for line in [
        "stack ls",
        "stack services shop",
        "stack history shop",
        "stack deploy -c broken.yml shop",
        "stack deploy -c other.yml my.shop",
        "stack rollback shop 0",
        "stack rm shop",
        "stack rm shap",
        "stack history shap",
    ] {
        listed.push_str(&format!("$ {line}\n{}", shown(&run(world.clone(), line))));
    }
    expect![[r#"
        $ stack ls
        NAME      SERVICES   REVISION   HEALTH    HOME
        shop      2                     healthy
        exit code 0
        $ stack services shop
        ID             NAME       MODE         REPLICAS   IMAGE     PORTS
        sshop_db0000   shop_db    replicated   2/3        app:1
        sshop_web000   shop_web   replicated   2/3        app:1
        exit code 0
        $ stack history shop
        REVISION   CREATED   CAUSE     STATUS    CHANGED   AUTHOR    DIGESTS   ERROR
        stderr: stack shop has no revisions yet, because another client or an earlier version deployed it; the next `muster stack deploy` takes it over
        exit code 0
        $ stack deploy -c broken.yml shop
        stderr: broken.yml:1:17: error: services.web: the service has no image; name one, like image: nginx:1.29
        stderr: broken.yml:1:18: error: services.web.imag: there is no such key; did you mean image?
        stderr: muster: 2 errors; fix the errors and try again
        exit code 1
        $ stack deploy -c other.yml my.shop
        stderr: muster: a stack cannot be called "my.shop"; use letters, digits, - and _, with a letter or digit at the start
        exit code 2
        $ stack rollback shop 0
        stderr: error: invalid value '0' for '[REVISION]': it is no revision; choose a number from `muster stack history STACK`
        stderr: 
        stderr: For more information, try '--help'.
        exit code 2
        $ stack rm shop
        shop_db
        shop_web
        exit code 0
        $ stack rm shap
        stderr: muster: there is no stack shap; `muster stack ls` lists them
        exit code 1
        $ stack history shap
        stderr: muster: there is no stack shap; `muster stack ls` lists them
        exit code 1
    "#]].assert_eq(&listed);
}
