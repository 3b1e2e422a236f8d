//! Points of production practice.

use expect_test::expect;

use super::{FakeInputs, shown};
use crate::advice;

#[test]
fn production_practice() {
    let text = "
services:
  web:
    image: nginx
    user: root
    environment: {DB_PASSWORD: geheim, TOKEN_FILE: /run/secrets/t, DB: \
                'postgres://me:geheim@db/x', USE_SECRET: 'true'}
  good:
    image: app:1.2.3
    healthcheck: {test: check}
    user: app
    deploy: {resources: {limits: {memory: 64m}}}
  unchecked:
    image: app:1.2.3
    healthcheck: {disable: true}
    mem_limit: 64m
";
    let (stack, mut findings) = FakeInputs::of(text).stack();
    advice::add(&stack, &mut findings);
    expect![[r#"
        compose.yml:3:3: advice: services.web.image: nginx has no version tag, so deployments may get different images; add a version tag
        compose.yml:3:3: advice: services.web: there is no health check, so connections go to a task as soon as it runs; add healthcheck, unless the image has one
        compose.yml:3:3: advice: services.web: there is no memory limit, so a task is killed at 1GiB, unless the cluster has another default; set deploy.resources.limits.memory
        compose.yml:3:3: advice: services.web.user: the process runs as root; choose another user, like user: "1000:1000"
        compose.yml:3:3: advice: services.web.environment: everyone who can inspect the service can read DB, DB_PASSWORD; put the values into secrets, and let the application read their files"#]].assert_eq(&shown(&findings));
}

#[test]
fn differences_from_swarm_are_findings() {
    let text = "
services:
  web:
    image: app:1
    logging: {driver: gelf}
    volumes: ['data:/data', '/mnt:/mnt:rshared']
volumes: {data: {driver: rexray}}
";
    let (stack, mut findings) = FakeInputs::of(text).stack();
    advice::add(&stack, &mut findings);
    let shown = shown(&findings);
    for part in [
        "log driver gelf",
        "volume driver rexray",
        "shared propagation",
    ] {
        assert!(shown.contains(part), "{part}: {shown}");
    }
}

#[test]
fn traefik_is_advised_to_mount_the_read_only_socket() {
    let text = "
x-good: &good {healthcheck: {test: check}, mem_limit: 64m}
services:
  proxy: {<<: *good, image: 'traefik:v3.7', volumes: ['/var/run/docker.sock:/var/run/docker.sock:ro']}
  careful: {<<: *good, image: 'traefik:v3.7', volumes: ['/run/muster/read-only/docker.sock:/var/run/docker.sock']}
  portainer: {<<: *good, image: 'portainer/agent:2', volumes: ['/var/run/docker.sock:/var/run/docker.sock']}
";
    let (stack, mut findings) = FakeInputs::of(text).stack();
    advice::add(&stack, &mut findings);
    expect![
        "compose.yml:4:3: advice: services.proxy.volumes: Traefik only reads, but Docker's socket \
         lets it change the whole cluster, even with :ro; mount \
         /run/muster/read-only/docker.sock:/var/run/docker.sock instead"
    ]
    .assert_eq(&shown(&findings));
}
