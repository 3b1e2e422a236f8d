//! Keys of services, and the specs that they become.

use expect_test::expect;
use muster_types::mount::{BindOptions, MountSource, Propagation, VolumeOptions};

use super::{FakeInputs, shown};

#[test]
fn a_small_service_has_defaults() {
    let (stack, findings) = FakeInputs::of("services:\n  web:\n    image: nginx:1.29\n").stack();
    assert!(findings.list().is_empty(), "{:?}", findings.list());
    expect![[r#"
        Stack {
            name: "shop",
            dialect: Swarm,
            services: {
                "web": StackService {
                    at: Location {
                        file: 0,
                        line: 2,
                        column: 3,
                    },
                    spec: ServiceSpec {
                        name: "shop_web",
                        labels: {
                            "com.docker.stack.image": "nginx:1.29",
                            "com.docker.stack.namespace": "shop",
                        },
                        runs: RunSettings {
                            schedule: None,
                            before_update: None,
                            origin: None,
                            written: {},
                        },
                        role: Ordinary,
                        task: TaskSpec {
                            container: ContainerSpec {
                                image: "nginx:1.29",
                                pin: None,
                                labels: {
                                    "com.docker.stack.namespace": "shop",
                                },
                                entrypoint: [],
                                args: [],
                                env: [],
                                workdir: None,
                                user: None,
                                hostname: None,
                                mounts: [],
                                read_only: false,
                                init: false,
                                cap_add: [],
                                cap_drop: [],
                                ulimits: [],
                                stop_signal: None,
                                stop_grace_period: 10s,
                                health: FromImage,
                                health_timing: HealthTiming {
                                    interval: None,
                                    timeout: None,
                                    retries: None,
                                    start_period: None,
                                },
                                checks: TrafficChecks {
                                    ready: None,
                                    primary: None,
                                },
                                hosts: [],
                                dns: DnsConfig {
                                    servers: [],
                                    search: [],
                                    options: [],
                                },
                                files: [],
                                options: EngineOptions {
                                    sysctls: {},
                                    log: LogDriver {
                                        name: "",
                                        options: {},
                                    },
                                    tty: false,
                                    stdin_open: false,
                                    groups: [],
                                    oom_score_adj: 0,
                                    host_network: false,
                                    no_network: false,
                                    network_of: None,
                                    privileges: Privileges {
                                        devices: [],
                                        resources: {},
                                        is_privileged: false,
                                        security_options: {},
                                        host_pid: false,
                                        host_ipc: false,
                                    },
                                },
                                no_new_privileges: None,
                            },
                            resources: ResourceRequirements {
                                limits: Limits {
                                    nano_cpus: 0,
                                    memory_bytes: 0,
                                    pids: 0,
                                },
                                reservations: Resources {
                                    nano_cpus: 0,
                                    memory_bytes: 0,
                                },
                            },
                            restart: RestartPolicy {
                                condition: Any,
                                delay: None,
                                max_attempts: None,
                                window: 0ns,
                            },
                            placement: Placement {
                                constraints: [],
                                preferences: [],
                                max_replicas_per_node: None,
                                platforms: [],
                            },
                            force_update: 0,
                            on_isolation: Keep,
                            networks: [
                                NetworkAttachment {
                                    network: "shop_default",
                                    aliases: [
                                        "web",
                                    ],
                                },
                            ],
                            has_compose_semantics: false,
                        },
                        mode: Replicated {
                            replicas: 1,
                        },
                        update: UpdateConfig {
                            parallelism: 1,
                            delay: 0ns,
                            failure_action: Rollback,
                            monitor: 5s,
                            max_failure_ratio: 0.0,
                            order: Auto,
                            progress_deadline: 600s,
                            canary: 0,
                            analysis: None,
                            max_unavailable: None,
                        },
                        rollback: UpdateConfig {
                            parallelism: 1,
                            delay: 0ns,
                            failure_action: Pause,
                            monitor: 5s,
                            max_failure_ratio: 0.0,
                            order: Auto,
                            progress_deadline: 600s,
                            canary: 0,
                            analysis: None,
                            max_unavailable: None,
                        },
                        endpoint: EndpointSpec {
                            ports: [],
                            mode: VirtualAddress,
                            routes: [],
                        },
                        as_written: AsWritten(
                            "",
                        ),
                        credentials: None,
                    },
                    depends_on: [],
                    has_replicas: false,
                    unset: UnsetRolloutKeys {
                        failure_action: true,
                        order: true,
                        rollback_order: true,
                    },
                    build: None,
                    never_pulls: false,
                },
            },
            networks: {
                "default": Own(
                    NetworkSpec {
                        name: "shop_default",
                        labels: {
                            "com.docker.stack.namespace": "shop",
                        },
                        subnet: None,
                        gateway: None,
                        ip_range: None,
                        internal: false,
                        attachable: false,
                        encrypted: true,
                        mtu: None,
                        as_written: AsWritten(
                            "",
                        ),
                    },
                ),
            },
            volumes: {},
            files: [],
            pauses_on_failure: false,
            context: None,
            build_secrets: {},
            project_mounts: [],
            always_pulled: {},
            unselected: {},
        }
    "#]]
    .assert_debug_eq(&stack);
}

pub(super) const FULL: &str = r#"
services:
  web:
    image: myapp:1.0
    command: serve --port 8000 'a b'
    entrypoint: ["/entry", "-v"]
    environment:
      - A=1
      - NODE={{.Node.Hostname}}
    labels: {team: shop}
    ports:
      - "8000:8000"
      - target: 9000
        published: 9001
        mode: host
        host_ip: 10.0.0.1
        protocol: udp
    volumes:
      - data:/data:ro
      - ./conf:/conf
      - type: tmpfs
        target: /cache
        tmpfs: {size: 64m, mode: 0700}
    tmpfs: /run:size=1m,mode=755
    shm_size: 128m
    networks:
      front: {aliases: [www]}
      back:
    extra_hosts: {db: 10.0.0.5}
    dns: 10.0.0.2
    hostname: "web-{{.Task.Slot}}"
    healthcheck:
      test: wget -q localhost
      interval: 10s
      retries: 5
    init: yes
    read_only: true
    user: "1000"
    working_dir: /srv
    stop_grace_period: 1m30s
    stop_signal: SIGINT
    cap_drop: [all]
    ulimits: {nproc: 512, nofile: {soft: 1024, hard: 2048}}
    group_add: [video]
    sysctls: [net.core.somaxconn=1024]
    logging: {driver: local, options: {max-size: 10m}}
    tty: true
    stdin_open: true
    oom_score_adj: -5
    platform: linux/amd64
    restart: always
    deploy:
      replicas: 3
      endpoint_mode: dnsrr
      labels: [tier=front]
      placement:
        constraints: [node.labels.zone == a]
        preferences: [{spread: node.labels.rack}]
        max_replicas_per_node: 2
      resources:
        limits: {cpus: 0.5, memory: 512M, pids: 100}
        reservations: {cpus: '0.25', memory: 128M}
      restart_policy: {condition: on-failure, delay: 5s, max_attempts: 3, window: 120s}
      update_config: {parallelism: 2, delay: 10s, failure_action: pause, monitor: 30s, max_failure_ratio: 0.2, order: start-first}
      rollback_config: {parallelism: 0, order: stop-first}
networks:
  front:
  back: {internal: true, name: backend, ipam: {config: [{subnet: 10.9.0.0/24}]}}
volumes:
  data:
"#;

#[test]
fn every_key_reaches_the_spec() {
    let (stack, findings) = FakeInputs::of(FULL).stack();
    assert!(findings.list().is_empty(), "{:?}", findings.list());
    expect![[r#"
        Stack {
            name: "shop",
            dialect: Swarm,
            services: {
                "web": StackService {
                    at: Location {
                        file: 0,
                        line: 3,
                        column: 3,
                    },
                    spec: ServiceSpec {
                        name: "shop_web",
                        labels: {
                            "com.docker.stack.image": "myapp:1.0",
                            "com.docker.stack.namespace": "shop",
                            "tier": "front",
                        },
                        runs: RunSettings {
                            schedule: None,
                            before_update: None,
                            origin: None,
                            written: {},
                        },
                        role: Ordinary,
                        task: TaskSpec {
                            container: ContainerSpec {
                                image: "myapp:1.0",
                                pin: None,
                                labels: {
                                    "com.docker.stack.namespace": "shop",
                                    "team": "shop",
                                },
                                entrypoint: [
                                    "/entry",
                                    "-v",
                                ],
                                args: [
                                    "serve",
                                    "--port",
                                    "8000",
                                    "a b",
                                ],
                                env: [
                                    "A=1",
                                    "NODE={{.Node.Hostname}}",
                                ],
                                workdir: Some(
                                    "/srv",
                                ),
                                user: Some(
                                    "1000",
                                ),
                                hostname: Some(
                                    "web-{{.Task.Slot}}",
                                ),
                                mounts: [
                                    Mount {
                                        source: Volume {
                                            name: "shop_data",
                                            options: VolumeOptions {
                                                driver: "",
                                                driver_options: {},
                                                labels: {},
                                                no_copy: false,
                                                part: None,
                                            },
                                        },
                                        target: "/data",
                                        read_only: true,
                                    },
                                    Mount {
                                        source: Bind {
                                            path: "/home/me/shop/conf",
                                            options: BindOptions {
                                                propagation: None,
                                                create_source: false,
                                            },
                                        },
                                        target: "/conf",
                                        read_only: false,
                                    },
                                    Mount {
                                        source: Tmpfs {
                                            size_bytes: 67108864,
                                            mode: Some(
                                                448,
                                            ),
                                            options: [],
                                        },
                                        target: "/cache",
                                        read_only: false,
                                    },
                                    Mount {
                                        source: Tmpfs {
                                            size_bytes: 1048576,
                                            mode: Some(
                                                493,
                                            ),
                                            options: [],
                                        },
                                        target: "/run",
                                        read_only: false,
                                    },
                                    Mount {
                                        source: Tmpfs {
                                            size_bytes: 134217728,
                                            mode: Some(
                                                1023,
                                            ),
                                            options: [],
                                        },
                                        target: "/dev/shm",
                                        read_only: false,
                                    },
                                ],
                                read_only: true,
                                init: true,
                                cap_add: [],
                                cap_drop: [
                                    "ALL",
                                ],
                                ulimits: [
                                    Ulimit {
                                        name: "nofile",
                                        soft: 1024,
                                        hard: 2048,
                                    },
                                    Ulimit {
                                        name: "nproc",
                                        soft: 512,
                                        hard: 512,
                                    },
                                ],
                                stop_signal: Some(
                                    "SIGINT",
                                ),
                                stop_grace_period: 90s,
                                health: Check(
                                    HealthCheck {
                                        probe: Command {
                                            argv: [
                                                "wget -q localhost",
                                            ],
                                            shell: true,
                                        },
                                        interval: 10s,
                                        timeout: 5s,
                                        retries: 5,
                                        start_period: 0ns,
                                    },
                                ),
                                health_timing: HealthTiming {
                                    interval: None,
                                    timeout: None,
                                    retries: None,
                                    start_period: None,
                                },
                                checks: TrafficChecks {
                                    ready: None,
                                    primary: None,
                                },
                                hosts: [
                                    "db:10.0.0.5",
                                ],
                                dns: DnsConfig {
                                    servers: [
                                        10.0.0.2,
                                    ],
                                    search: [],
                                    options: [],
                                },
                                files: [],
                                options: EngineOptions {
                                    sysctls: {
                                        "net.core.somaxconn": "1024",
                                    },
                                    log: LogDriver {
                                        name: "local",
                                        options: {
                                            "max-size": "10m",
                                        },
                                    },
                                    tty: true,
                                    stdin_open: true,
                                    groups: [
                                        "video",
                                    ],
                                    oom_score_adj: -5,
                                    host_network: false,
                                    no_network: false,
                                    network_of: None,
                                    privileges: Privileges {
                                        devices: [],
                                        resources: {},
                                        is_privileged: false,
                                        security_options: {},
                                        host_pid: false,
                                        host_ipc: false,
                                    },
                                },
                                no_new_privileges: None,
                            },
                            resources: ResourceRequirements {
                                limits: Limits {
                                    nano_cpus: 500000000,
                                    memory_bytes: 536870912,
                                    pids: 100,
                                },
                                reservations: Resources {
                                    nano_cpus: 250000000,
                                    memory_bytes: 134217728,
                                },
                            },
                            restart: RestartPolicy {
                                condition: OnFailure,
                                delay: Some(
                                    5s,
                                ),
                                max_attempts: Some(
                                    3,
                                ),
                                window: 120s,
                            },
                            placement: Placement {
                                constraints: [
                                    Constraint {
                                        field: Label(
                                            "zone",
                                        ),
                                        comparison: Equal,
                                        value: "a",
                                    },
                                    Constraint {
                                        field: PlatformOs,
                                        comparison: Equal,
                                        value: "linux",
                                    },
                                    Constraint {
                                        field: PlatformArch,
                                        comparison: Equal,
                                        value: "amd64",
                                    },
                                ],
                                preferences: [
                                    SpreadOver(
                                        Label(
                                            "rack",
                                        ),
                                    ),
                                ],
                                max_replicas_per_node: Some(
                                    2,
                                ),
                                platforms: [],
                            },
                            force_update: 0,
                            on_isolation: Keep,
                            networks: [
                                NetworkAttachment {
                                    network: "backend",
                                    aliases: [
                                        "web",
                                    ],
                                },
                                NetworkAttachment {
                                    network: "shop_front",
                                    aliases: [
                                        "web",
                                        "www",
                                    ],
                                },
                            ],
                            has_compose_semantics: false,
                        },
                        mode: Replicated {
                            replicas: 3,
                        },
                        update: UpdateConfig {
                            parallelism: 2,
                            delay: 10s,
                            failure_action: Pause,
                            monitor: 30s,
                            max_failure_ratio: 0.2,
                            order: StartFirst,
                            progress_deadline: 600s,
                            canary: 0,
                            analysis: None,
                            max_unavailable: None,
                        },
                        rollback: UpdateConfig {
                            parallelism: 0,
                            delay: 0ns,
                            failure_action: Pause,
                            monitor: 5s,
                            max_failure_ratio: 0.0,
                            order: StopFirst,
                            progress_deadline: 600s,
                            canary: 0,
                            analysis: None,
                            max_unavailable: None,
                        },
                        endpoint: EndpointSpec {
                            ports: [
                                PortConfig {
                                    protocol: Tcp,
                                    target: 8000,
                                    published: 8000,
                                    mode: Ingress,
                                    host_ip: None,
                                },
                                PortConfig {
                                    protocol: Udp,
                                    target: 9000,
                                    published: 9001,
                                    mode: Host,
                                    host_ip: Some(
                                        10.0.0.1,
                                    ),
                                },
                            ],
                            mode: RoundRobin,
                            routes: [],
                        },
                        as_written: AsWritten(
                            "",
                        ),
                        credentials: None,
                    },
                    depends_on: [],
                    has_replicas: true,
                    unset: UnsetRolloutKeys {
                        failure_action: false,
                        order: false,
                        rollback_order: false,
                    },
                    build: None,
                    never_pulls: false,
                },
            },
            networks: {
                "back": Own(
                    NetworkSpec {
                        name: "backend",
                        labels: {
                            "com.docker.stack.namespace": "shop",
                        },
                        subnet: Some(
                            Subnet {
                                first: 168361984,
                                prefix: 24,
                            },
                        ),
                        gateway: None,
                        ip_range: None,
                        internal: true,
                        attachable: false,
                        encrypted: true,
                        mtu: None,
                        as_written: AsWritten(
                            "",
                        ),
                    },
                ),
                "front": Own(
                    NetworkSpec {
                        name: "shop_front",
                        labels: {
                            "com.docker.stack.namespace": "shop",
                        },
                        subnet: None,
                        gateway: None,
                        ip_range: None,
                        internal: false,
                        attachable: false,
                        encrypted: true,
                        mtu: None,
                        as_written: AsWritten(
                            "",
                        ),
                    },
                ),
            },
            volumes: {
                "data": StackVolume {
                    name: "shop_data",
                    is_external: false,
                },
            },
            files: [],
            pauses_on_failure: false,
            context: None,
            build_secrets: {},
            project_mounts: [],
            always_pulled: {},
            unselected: {},
        }
    "#]]
    .assert_debug_eq(&stack);
}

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
";
    expect![[r#"
        compose.yml:6:5: warning: services.web.container_name: this has no effect: tasks have names of their own; other services reach this one by the name of the service
        compose.yml:11:5: warning: services.web.cpu_shares: this has no effect: set deploy.resources.limits.cpus
        compose.yml:14:24: warning: services.web.volumes.bind.selinux: this has no effect: the labels of the files stay as they are; change them on the node"#]].assert_eq(&FakeInputs::of(text).says());
}

#[test]
fn networks_of_the_engine_need_none_of_the_cluster() {
    let text = "
services:
  exporter: {image: 'app:1', networks: [outside]}
  dns: {image: 'app:1', network_mode: host}
  plain: {image: 'app:1', networks: [engine]}
  web: {image: 'app:1'}
networks:
  outside: {external: true, name: host}
  engine: {external: true, name: bridge}
";
    let (stack, findings) = FakeInputs::of(text).stack();
    assert_eq!(shown(&findings), "");
    assert_eq!(stack.networks.keys().collect::<Vec<_>>(), ["default"]);
    for (key, is_on_host, networks) in [
        ("exporter", true, 0),
        ("dns", true, 0),
        ("plain", false, 0),
        ("web", false, 1),
    ] {
        let spec = &stack.services[key].spec;
        let found = (
            spec.task.container.options.host_network,
            spec.task.networks.len(),
        );
        assert_eq!(found, (is_on_host, networks), "{key}");
    }
    let said =
        FakeInputs::of("services: {dns: {image: 'app:1', network_mode: host, ports: ['53:53']}}")
            .says();
    assert!(
        said.contains("warning: services.dns.ports: this has no effect"),
        "{said}"
    );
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
fn volumes_without_a_name_are_new_for_each_container() {
    let text = "
services:
  web: {image: 'app:1', read_only: true, volumes: ['./:/app', /app/node_modules]}
";
    let (stack, findings) = FakeInputs::of(text).stack();
    assert_eq!(shown(&findings), "");
    let mounts = &stack.services["web"].spec.task.container.mounts;
    assert_eq!(mounts[1].source, MountSource::volume(""));
    assert_eq!(mounts[1].target, "/app/node_modules");
}

#[test]
fn volumes_have_the_options_of_the_top_level() {
    let text = "
services:
  web:
    image: app:1
    volumes:
      - {type: volume, source: data, target: /data, volume: {nocopy: true, labels: [tier=db]}}
      - code:/code
      - ./conf:/conf:rslave,ro
volumes:
  data: {driver: rexray, driver_opts: {size: 50}, labels: {team: shop}}
  code: {driver_opts: {type: none, o: bind, device: ./src}}
";
    let (stack, findings) = FakeInputs::of(text).stack();
    assert_eq!(shown(&findings), "");
    let pairs = |list: &[(&str, &str)]| {
        let list = list.iter();
        list.map(|(key, value)| ((*key).to_owned(), (*value).to_owned()))
            .collect()
    };
    let data = VolumeOptions {
        part: None,
        driver: "rexray".to_owned(),
        driver_options: pairs(&[("size", "50")]),
        labels: pairs(&[("team", "shop"), ("tier", "db")]),
        no_copy: true,
    };
    let code = VolumeOptions {
        driver_options: pairs(&[
            ("type", "none"),
            ("o", "bind"),
            ("device", "/home/me/shop/src"),
        ]),
        ..VolumeOptions::default()
    };
    let volume = |name: &str, options| MountSource::Volume {
        name: name.to_owned(),
        options,
    };
    let conf = MountSource::Bind {
        path: "/home/me/shop/conf".to_owned(),
        options: BindOptions {
            propagation: Some(Propagation::RecursiveSlave),
            create_source: false,
        },
    };
    let mounts = stack.services["web"].spec.task.container.mounts.iter();
    let sources: Vec<_> = mounts.map(|mount| mount.source.clone()).collect();
    assert_eq!(
        sources,
        [volume("shop_data", data), volume("shop_code", code), conf]
    );
}

#[test]
fn empty_command_keeps_the_image_command() {
    let text = "
services:
  a: {image: 'app:1', entrypoint: [], command: ''}
  b: {image: 'app:1', entrypoint: , command: run}
";
    expect![""].assert_eq(&FakeInputs::of(text).says());
}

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
    .assert_eq(&super::shown(&findings));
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
    let shown = stack.services.iter().map(|(name, service)| {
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
    .assert_eq(&shown.collect::<String>());
    expect![
        "compose.yml:6:38: warning: services.migrate.deploy.update_config: this has no effect, \
         because migrate runs as a job"
    ]
    .assert_eq(&super::shown(&findings));
    let text = "
services:
  import: {image: 'app:1', deploy: {mode: replicated-job, update_config: {parallelism: 2}}}
  setup: {image: 'app:1', deploy: {mode: global-job, replicas: 2}}
";
    expect![[r#"
        compose.yml:3:59: error: services.import.deploy.update_config: a job has no rollouts, because a change runs all its tasks again; remove this
        compose.yml:4:54: error: services.setup.deploy.replicas: a global service has one task on each node; remove the number of replicas"#]].assert_eq(&FakeInputs::of(text).says());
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

#[test]
fn fuzz_compose_files() {
    muster_fuzz::bytes(&[FULL], |input| {
        let (stack, _) = FakeInputs::default().bytes("compose.yml", input).stack();
        !stack.services.is_empty()
    });
}
