//! Mistakes in the keys of services, and keys without an effect.

use expect_test::expect;

use super::FakeInputs;

#[test]
fn keys_without_an_effect_are_named() {
    let text = "
version: '3.8'
services:
  web:
    image: nginx:1.29
    container_name: web
    privileged: true
    tty: false
    sysctls: [net.core.somaxconn=1024]
    logging: {driver: json-file}
    cpu_shares: 512
    expose: [80]
    ports: ['127.0.0.1:8080:80']
    volumes: ['/data', '/srv:/srv:z']
    deploy: {mode: replicated-job}
  old:
    image: nginx:1.29
    build: .
    links: [web:www]
    restart: unless-stopped
    healthcheck: {start_interval: 2s}
";
    expect![[r#"
        compose.yml:6:5: warning: services.web.container_name: this has no effect: tasks have names of their own; other services reach this one by the name of the service
        compose.yml:11:5: warning: services.web.cpu_shares: this has no effect: set deploy.resources.limits.cpus
        compose.yml:14:24: warning: services.web.volumes.bind.selinux: this has no effect: the labels of the files stay as they are; change them on the node
        compose.yml:21:19: warning: services.old.healthcheck.start_interval: this has no effect: a new task is checked at least every 0.5 s until it passes"#]].assert_eq(&FakeInputs::of(text).says());
}

#[test]
fn mistakes_are_listed_all_at_once() {
    let text = "
services:
  web:
    image: nginx:1.29
    enviroment: {A: 1}
    ports: ['80:x', '8080:80']
    networks: [fornt]
    volumes: [dta:/data, type: bind]
    secrets: [passwd]
    depends_on: {bd: {condition: service_healthy}, db: {condition: ready}}
    healthcheck: {test: [wget], interval: 10}
    deploy:
      replicas: three
      resources: {limits: {memory: 1x}}
      restart_policy: {condition: sometimes}
  db:
    command: run
    ports: ['8080:80']
  api: nginx
  a..b: {image: nginx:1}
  gpu: {image: app:1, gpus: all}
networks: {front: {driver: macvlan}}
volumes: {data: {driver_opts: {type: nfs}}}
secrets: {password: {}}
";
    expect![[r#"
        compose.yml:5:5: error: services.web.enviroment: there is no such key; did you mean environment?
        compose.yml:6:13: error: services.web.ports: the port "80:x" cannot be read: a port is a number up to 65535; write it like 8080:80, 80 or 8000-8002:80-82/udp
        compose.yml:7:16: error: services.web.networks: there is no network fornt; did you mean front?
        compose.yml:8:15: error: services.web.volumes: there is no volume dta; did you mean data?
        compose.yml:8:26: error: services.web.volumes: target is missing; name the path in the container
        compose.yml:9:15: error: services.web.secrets: there is no secret passwd; did you mean password?
        compose.yml:10:18: error: services.web.depends_on: there is no service bd; did you mean db?
        compose.yml:10:56: error: services.web.depends_on: there is no condition "ready"; write service_started, service_healthy or service_completed_successfully
        compose.yml:11:25: error: services.web.healthcheck.test: the list begins with CMD or CMD-SHELL, and a command follows; write it like ["CMD", "/app", "check"]
        compose.yml:11:43: error: services.web.healthcheck.interval: invalid duration "10": it has no unit; write it like 10s, 1m30s or 500ms
        compose.yml:13:17: error: services.web.deploy.replicas: invalid number of replicas "three": it is not a whole number; write a whole number from 0 to 10000
        compose.yml:14:36: error: services.web.deploy.resources.limits.memory: invalid amount of memory "1x": its unit is not one of b, k, m, g and t; write it in bytes or like 512m, 1.5g or 64MiB
        compose.yml:15:35: error: services.web.deploy.restart_policy.condition: invalid restart condition "sometimes": there is no such restart condition; write one of none, on-failure and any
        compose.yml:17:5: error: services.db: the service has no image; name one, like image: nginx:1.29
        compose.yml:19:8: error: services.api: it is a single value, but has to be a mapping; write key: value below it
        compose.yml:20:3: error: services: a service cannot be called "a..b"; use letters, digits, -, _ and dots
        compose.yml:20:9: error: services.a..b: "a..b" cannot be the alias of a service; use letters, digits, -, _ and dots
        compose.yml:22:28: error: networks.front.driver: there is no driver macvlan for networks of a cluster; write overlay, or leave it out
        compose.yml:24:11: error: secrets.password: the secret has no content; give it with file: or environment:, or write external: true"#]].assert_eq(&FakeInputs::of(text).says());
}

#[test]
fn lists_of_names_have_no_settings() {
    let text = "
services:
  web:
    image: app:1
    depends_on: [{db: {condition: service_healthy}}]
    networks:
      - backend: {aliases: [api]}
      -
  db: {image: 'db:1'}
networks: {backend: }
";
    expect![[r#"
        compose.yml:5:18: error: services.web.depends_on: an entry is a mapping, but a list has only names; remove the dashes to give an entry settings
        compose.yml:7:9: error: services.web.networks: an entry is a mapping, but a list has only names; remove the dashes to give an entry settings
        compose.yml:8:8: error: services.web.networks: an entry is empty, but a list has only names; remove the dashes to give an entry settings"#]].assert_eq(&FakeInputs::of(text).says());
}

#[test]
fn services_contradict_each_other() {
    let text = "
services:
  a: {image: 'app:1', ports: ['80:80', '53:53/udp'], healthcheck: {disable: true}}
  b: {image: 'app:1', ports: ['80:8080', '53:53'], depends_on: {a: {condition: service_healthy}}}
  c: {image: 'app:1', networks: [other], links: ['a:db']}
  d: {image: 'app:1', links: ['a:db'], scale: 2, deploy: {replicas: 3}}
networks: {other: }
";
    let fake = FakeInputs::of(text);
    expect![[r#"
        compose.yml:4:3: error: services.b.depends_on: a has no health check, so it never becomes healthy; turn the check on, or use service_started
        compose.yml:4:3: error: services.b.ports: port 80/tcp is published by a, too; choose another port for one of them
        compose.yml:5:50: error: services.c.links: a is in none of the networks of c; put both in one network
        compose.yml:6:6: error: services.d.scale: scale is 2, but deploy.replicas is 3; remove one of them"#]].assert_eq(&fake.says());
    let (stack, _) = fake.stack();
    assert_eq!(
        stack.services["a"].spec.task.networks[0].aliases,
        ["a", "db"]
    );
}
