//! Keys of services, and the specs that they become.

use expect_test::expect;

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
fn empty_command_keeps_the_image_command() {
    let text = "
services:
  a: {image: 'app:1', entrypoint: [], command: ''}
  b: {image: 'app:1', entrypoint: , command: run}
";
    expect![""].assert_eq(&FakeInputs::of(text).says());
}

#[test]
fn fuzz_compose_files() {
    muster_fuzz::bytes(&[FULL], |input| {
        let (stack, _) = FakeInputs::default().bytes("compose.yml", input).stack();
        !stack.services.is_empty()
    });
}
