//! The released form of specs, with the unset fields that templates and plans of stacks see.

use std::time::Duration;

use expect_test::expect_file;
use muster_types::{
    container::Ulimit,
    endpoint::{Protocol, PublishMode},
    file::FilePin,
    health::HealthCheck,
    id::FileId,
    mount::{BindOptions, Mount, Propagation, VolumeOptions},
    network::{EndpointMode, NetworkAttachment},
    parse,
    placement::Platform,
    service::Mode,
    version::Revision,
};

use super::*;

fn strings(items: &[&str]) -> Vec<String> {
    items.iter().map(ToString::to_string).collect()
}

fn mounts() -> Vec<Mount> {
    let tmpfs = |size_bytes, mode, options| MountSource::Tmpfs {
        size_bytes,
        mode,
        options,
    };
    let volume = |options| MountSource::Volume {
        name: String::new(),
        options,
    };
    let bind = |propagation, create_source| MountSource::Bind {
        path: "/etc".to_owned(),
        options: BindOptions {
            propagation,
            create_source,
        },
    };
    let sources = [
        MountSource::volume("data"),
        volume(VolumeOptions {
            no_copy: true,
            ..VolumeOptions::default()
        }),
        volume(VolumeOptions {
            driver: "nfs".to_owned(),
            ..VolumeOptions::default()
        }),
        bind(None, false),
        bind(None, true),
        bind(Some(Propagation::Shared), false),
        tmpfs(0, None, Vec::new()),
        tmpfs(0, Some(0), Vec::new()),
        tmpfs(1024, None, strings(&["exec", "uid=1"])),
    ];
    let mounts = sources
        .into_iter()
        .enumerate()
        .map(|(number, source)| Mount {
            source,
            target: format!("/{number}"),
            read_only: number == 0,
        });
    mounts.collect()
}

fn fill_container(container: &mut ContainerSpec) {
    container.pin = Some(ImagePin::Digest("sha256:1".to_owned()));
    // The key is also the name of a field.
    container.labels.insert("Mounts".to_owned(), "1".to_owned());
    container.entrypoint = strings(&["sh", "-c"]);
    container.args = strings(&["true"]);
    container.env = strings(&["A=1"]);
    container.workdir = Some("/srv".to_owned());
    container.user = Some("app".to_owned());
    container.hostname = Some("web".to_owned());
    container.mounts = mounts();
    container.read_only = true;
    container.init = true;
    container.cap_add = strings(&["CAP_NET_ADMIN"]);
    container.cap_drop = strings(&["ALL"]);
    container.ulimits = vec![Ulimit {
        name: "core".to_owned(),
        soft: 0,
        hard: -1,
    }];
    container.stop_signal = Some("SIGINT".to_owned());
    container.stop_grace_period = Duration::ZERO;
    container.hosts = strings(&["db:10.0.0.5"]);
    container.dns.search = strings(&["example.org"]);
    container.files = vec![
        FileMount::new(FileKind::Config, "site".to_owned()),
        FileMount::new(FileKind::Secret, "key".to_owned()),
    ];
    container.files[1].pin = Some(FilePin {
        file_id: FileId::from_bits(1),
        revision: Revision(2),
    });
    container.no_new_privileges = Some(false);
    let options = &mut container.options;
    options.tty = true;
    options.stdin_open = true;
    options.sysctls.insert("net.a".to_owned(), "1".to_owned());
    options.log.name = "local".to_owned();
    options.groups = strings(&["video"]);
    options.oom_score_adj = -5;
}

fn full() -> ServiceSpec {
    let mut full = ServiceSpec::new("full", "app:1");
    let task = &mut full.task;
    fill_container(&mut task.container);
    task.resources.limits.pids = 10;
    task.resources.reservations.memory_bytes = 1 << 20;
    task.restart.delay = Some(Duration::ZERO);
    task.restart.max_attempts = Some(0);
    task.restart.window = Duration::from_secs(1);
    task.placement.constraints = vec![parse::constraint("node.role==worker").expect("valid")];
    task.placement.preferences = vec![parse::preference("spread=node.labels.a").expect("valid")];
    task.placement.max_replicas_per_node = Some(2);
    task.placement.platforms = vec![Platform {
        os: "linux".to_owned(),
        architecture: String::new(),
    }];
    let networks = [("front", strings(&["www"])), ("back", Vec::new())];
    task.networks = networks
        .map(|(name, aliases)| NetworkAttachment {
            network: name.to_owned(),
            aliases,
        })
        .into();
    full.mode = Mode::Replicated { replicas: 0 };
    full.update.canary = 1;
    full.update.monitor = Duration::ZERO;
    full.update.max_failure_ratio = 0.1;
    full.endpoint.mode = EndpointMode::RoundRobin;
    let ports = [(0, None), (8000, "127.0.0.1".parse().ok())];
    let ports = ports.map(|(published, host_ip)| PortConfig {
        protocol: Protocol::Tcp,
        target: 80,
        published,
        mode: PublishMode::Host,
        host_ip,
    });
    full.endpoint.ports = ports.into();
    full
}

#[test]
fn specs_have_the_released_fields_in_the_released_order() {
    let mut job = ServiceSpec::new("job", "app:1");
    job.mode = Mode::ReplicatedJob {
        completions: 3,
        max_concurrent: None,
    };
    job.task.container.pin = Some(ImagePin::LocalId("sha256:2".to_owned()));
    job.task.container.options.host_network = true;
    let specs = [ServiceSpec::new("plain", "app:1"), job, full()];
    let mut lines = specs.each_ref().map(|one| spec(one).to_string()).to_vec();

    let check = |probe| HealthPolicy::Check(HealthCheck::new(probe));
    let no_timing = HealthTiming::default();
    let zero_period = HealthTiming {
        start_period: Some(Duration::ZERO),
        ..no_timing
    };
    for (health, timing) in [
        (HealthPolicy::Disabled, no_timing),
        (HealthPolicy::FromImage, zero_period),
        (
            check(Probe::Command {
                argv: strings(&["true"]),
                shell: true,
            }),
            no_timing,
        ),
        (
            check(Probe::Http {
                port: 80,
                path: "/up".to_owned(),
            }),
            no_timing,
        ),
        (check(Probe::Tcp { port: 80 }), no_timing),
    ] {
        let mut checked = ServiceSpec::new("checked", "app:1");
        checked.task.container.health = health;
        checked.task.container.health_timing = timing;
        lines.push(spec(&checked)["TaskTemplate"]["ContainerSpec"]["Healthcheck"].to_string());
    }
    expect_file!["released.txt"].assert_eq(&(lines.join("\n") + "\n"));
}
