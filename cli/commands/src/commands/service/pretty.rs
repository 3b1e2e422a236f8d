//! Formats a service for people, for `service inspect --pretty`.

mod engine_options;

use std::{collections::BTreeMap, time::Duration};

use muster_proto::v1;
use muster_types::{
    container::ContainerSpec,
    file::{FileKind, FileMount},
    health::{HealthCheck, HealthPolicy, HealthTiming, Probe},
    mount::{Mount, MountSource},
    network::{Network, NetworkAttachment},
    resources::{Limits, ResourceRequirements},
    restart::RestartPolicy,
    rollout::UpdateConfig,
    service::{Mode, ServiceSpec},
    show,
    task::TaskSpec,
    time::Timestamp,
};

use super::ls;
use crate::{
    format::{
        evidence::{self, UnnamedCode},
        lines::Lines,
        text::{self, ago},
    },
    spec::words,
    view::{ServiceView, closed_ports, service::RolloutView},
};

#[must_use]
pub fn text(service: &ServiceView, networks: &[Network], now: Timestamp) -> String {
    let mut lines = Lines::new();
    let spec = &service.spec;
    let ServiceSpec {
        name,
        // `all_labels` has these.
        labels: _,
        runs: _,
        role: _,
        task,
        mode,
        // `rollouts` and `endpoint` show these.
        update: _,
        rollback: _,
        endpoint: _,
        // These are not settings of the user.
        as_written: _,
        credentials: _,
    } = spec;
    let TaskSpec {
        container,
        resources,
        restart,
        placement,
        on_isolation,
        // `endpoint` shows them.
        networks: _,
        // It only counts forced updates.
        force_update: _,
        has_compose_semantics,
    } = task;
    lines
        .top("ID", &service.id)
        .top("Name", name)
        .top("Labels", text::labels(&spec.all_labels()));
    lines.top("Service Mode", ls::mode(*mode));
    show_mode(&mut lines, *mode);
    lines
        .top("Created", ago(service.created_at, now))
        .top("Updated", ago(service.updated_at, now));
    if let Some(rollout) = &service.rollout {
        update_status(&mut lines, name, rollout, now);
    }
    if let Some(run) = &service.run {
        job_status(&mut lines, run, now);
    }
    lines.heading("Placement");
    lines
        .under("Constraints", joined(&placement.constraints))
        .under("Preferences", joined(&placement.preferences));
    lines.under(
        "Max per node",
        placement
            .max_replicas_per_node
            .map_or_else(String::new, |max| max.to_string()),
    );
    lines.under("On isolation", on_isolation);
    rollouts(&mut lines, spec);
    lines.heading("Container");
    show_container(&mut lines, container);
    lines.heading("Resources");
    show_resources(&mut lines, resources, service.limits.as_ref());
    lines.heading("Restart");
    if *has_compose_semantics {
        lines.under("Unhealthy", "replaced, whatever the condition");
    }
    show_restart(&mut lines, restart);
    endpoint(&mut lines, service, networks);
    lines.text()
}

fn show_resources(lines: &mut Lines, resources: &ResourceRequirements, in_force: Option<&Limits>) {
    let amount = |amount: u64, shown: fn(u64) -> String| {
        if amount == 0 {
            String::new()
        } else {
            shown(amount)
        }
    };
    // Only the response about a single service has the limits in force.
    let limits = in_force.unwrap_or(&resources.limits);
    let limit =
        |requested: u64, in_force: u64, shown: fn(u64) -> String| match amount(in_force, shown) {
            limit if requested == in_force || limit.is_empty() => limit,
            limit => format!("{limit} (the cluster's default)"),
        };
    lines.under("Limit cpu", amount(resources.limits.nano_cpus, show::cpus));
    lines.under(
        "Limit memory",
        limit(
            resources.limits.memory_bytes,
            limits.memory_bytes,
            show::bytes,
        ),
    );
    lines.under(
        "Limit pids",
        limit(resources.limits.pids, limits.pids, |pids| pids.to_string()),
    );
    lines.under(
        "Reserved cpu",
        amount(resources.reservations.nano_cpus, show::cpus),
    );
    lines.under(
        "Reserved memory",
        amount(resources.reservations.memory_bytes, show::bytes),
    );
}

fn show_mode(lines: &mut Lines, mode: Mode) {
    match mode {
        Mode::Replicated { replicas } => _ = lines.under("Replicas", replicas),
        Mode::Global | Mode::GlobalJob => {}
        Mode::ReplicatedJob {
            completions,
            max_concurrent,
        } => {
            lines
                .under("Max concurrent", max_concurrent.unwrap_or(completions))
                .under("Total completions", completions);
        }
    }
}

fn job_status(lines: &mut Lines, run: &v1::JobRun, now: Timestamp) {
    lines
        .heading("Job status")
        .under("Started", ago(Timestamp::from_millis(run.started_at), now))
        .under("Tasks completed", run.completed);
    if run.failed > 0 {
        lines.under("Tasks failed", format!("{} (not tried again)", run.failed));
    }
}

/// Jobs have no rollouts.
fn rollouts(lines: &mut Lines, spec: &ServiceSpec) {
    if !spec.mode.is_job() {
        lines.heading("Update");
        rollout_config(lines, &spec.update);
        lines.heading("Rollback");
        rollout_config(lines, &spec.rollback);
    }
}

fn endpoint(lines: &mut Lines, service: &ServiceView, networks: &[Network]) {
    let attachments = &service.spec.task.networks;
    lines.heading("Networks");
    if service.spec.task.container.options.host_network {
        lines.under("host", "the network of each node");
    }
    if service.spec.task.container.options.no_network {
        lines.under("none", "only the loopback");
    }
    if let Some(owner) = &service.spec.task.container.options.network_of {
        lines.under(&format!("service:{owner}"), "the network of its first task");
    }
    for NetworkAttachment { network, aliases } in attachments {
        let id = networks
            .iter()
            .find(|known| known.spec.name == *network)
            .map(|known| known.id);
        let address = service
            .virtual_addresses
            .iter()
            .find(|address| Some(address.network_id) == id)
            .map(|address| format!("virtual address {}", address.address));
        let aliases = (!aliases.is_empty()).then(|| format!("also called {}", aliases.join(", ")));
        let parts: Vec<String> = address.into_iter().chain(aliases).collect();
        let shown = match parts.as_slice() {
            [] => "joined".to_owned(),
            parts => parts.join("; "),
        };
        lines.under(network, shown);
    }
    if !attachments.is_empty() {
        lines.top(
            "Endpoint Mode",
            muster_docker::service::endpoint_mode(service.spec.endpoint.mode),
        );
    }
    lines.top("Ports", show::ports(&service.ports));
    for route in &service.spec.endpoint.routes {
        lines.top("Route", route);
    }
    for warning in closed_ports::warnings(&service.closed_ports) {
        lines.top("Problem", warning);
    }
}

fn joined<T: ToString>(items: &[T]) -> String {
    items
        .iter()
        .map(ToString::to_string)
        .collect::<Vec<_>>()
        .join(", ")
}

fn update_status(lines: &mut Lines, service: &str, rollout: &RolloutView, now: Timestamp) {
    lines
        .heading("Update status")
        .under("State", rollout.state.as_str());
    lines.under("Started", ago(rollout.started_at, now));
    lines.under(
        "Completed",
        rollout
            .completed_at
            .map_or_else(String::new, |at| ago(at, now)),
    );
    lines.under("Message", rollout.reason(service));
    for failure in &rollout.failures {
        let task_evidence = failure.evidence.as_deref();
        let code = UnnamedCode::of_error(&failure.error, failure.exit_code, task_evidence);
        let error = evidence::error(&failure.error, code);
        lines.under("Failed", format!("slot {}: {error}", failure.slot));
        for line in task_evidence.into_iter().flat_map(evidence::left) {
            lines.more(format_args!("  {line}"));
        }
    }
}

fn rollout_config(lines: &mut Lines, config: &UpdateConfig) {
    let deadline = match config.progress_deadline {
        Duration::ZERO => "none".to_owned(),
        deadline => show::duration(deadline),
    };
    lines
        .under("Parallelism", config.parallelism)
        .under("Delay", show::duration(config.delay));
    lines
        .under("On failure", config.failure_action)
        .under("Monitor", show::duration(config.monitor));
    lines
        .under("Max failure ratio", config.max_failure_ratio)
        .under("Order", config.order);
    lines.under("Progress deadline", deadline);
    lines.under(
        "Canaries",
        if config.canary == 0 {
            String::new()
        } else {
            config.canary.to_string()
        },
    );
    if let Some(max) = config.max_unavailable {
        lines.under("Max unavailable", max);
    }
    if let Some(analysis) = config.analysis {
        lines.under("Canaries get", analysis);
    }
}

fn show_container(lines: &mut Lines, container: &ContainerSpec) {
    let ContainerSpec {
        image,
        pin,
        labels,
        entrypoint,
        args,
        env,
        workdir,
        user,
        hostname,
        mounts,
        read_only,
        init,
        cap_add,
        cap_drop,
        ulimits,
        stop_signal,
        stop_grace_period,
        hosts,
        dns,
        files,
        options,
        no_new_privileges,
        // `health` shows these.
        health: _,
        health_timing: _,
        checks,
    } = container;
    let text = |text: &Option<String>| text.clone().unwrap_or_default();
    lines.under("Image", image);
    lines.under(
        "Pinned to",
        pin.as_ref().map_or_else(String::new, ToString::to_string),
    );
    lines
        .under("Entrypoint", words::join(entrypoint))
        .under("Args", words::join(args));
    lines
        .under("Env", env.join(" "))
        .under("Labels", text::labels(labels));
    lines.under("Dir", text(workdir)).under("User", text(user));
    lines.under("Hostname", text(hostname));
    lines
        .under("Hosts", hosts.join(", "))
        .under("DNS servers", joined(&dns.servers))
        .under("DNS search", dns.search.join(", "))
        .under("DNS options", dns.options.join(", "));
    lines.under(
        "Mounts",
        joined(&mounts.iter().map(mount).collect::<Vec<_>>()),
    );
    for (kind, name) in [(FileKind::Secret, "Secrets"), (FileKind::Config, "Configs")] {
        let files = files.iter().filter(|file| file.kind == kind);
        lines.under(name, joined(&files.map(file).collect::<Vec<_>>()));
    }
    lines.under("Read-only", if *read_only { "true" } else { "" });
    lines.under(
        "No new privileges",
        no_new_privileges
            .map(|is_on| is_on.to_string())
            .unwrap_or_default(),
    );
    lines.under("Init", if *init { "true" } else { "" });
    lines.under("Caps added", cap_add.join(", "));
    lines.under("Caps dropped", cap_drop.join(", "));
    let ulimits = ulimits
        .iter()
        .map(|ulimit| format!("{}={}:{}", ulimit.name, ulimit.soft, ulimit.hard));
    lines.under("Ulimits", ulimits.collect::<Vec<_>>().join(", "));
    engine_options::show(lines, options);
    lines.under("Stop signal", text(stop_signal));
    lines.under("Stop grace", show::duration(*stop_grace_period));
    lines.under("Health check", health(container));
    for (name, check) in [
        ("Readiness check", &checks.ready),
        ("Primary check", &checks.primary),
    ] {
        lines.under(name, check.as_deref().map(own_check).unwrap_or_default());
    }
}

fn pairs(pairs: &BTreeMap<String, String>) -> impl Iterator<Item = String> {
    pairs.iter().map(|(key, value)| format!("{key}={value}"))
}

fn file(file: &FileMount) -> String {
    let revision = file.pin.map(|pin| format!(" (revision {})", pin.revision));
    let name = &file.name;
    let path = file.path();
    format!("{name} at {path}{}", revision.unwrap_or_default())
}

fn mount(mount: &Mount) -> String {
    let mut notes = Vec::new();
    let source = match &mount.source {
        MountSource::Volume { name, options } => {
            if !options.driver.is_empty() {
                notes.push(format!("driver {}", options.driver));
            }
            // Like variables, the options can contain passwords, and are shown in full.
            let options = options.driver_options.iter();
            notes.extend(options.map(|(key, value)| format!("{key}={value}")));
            match name.as_str() {
                "" => "a new volume".to_owned(),
                name => format!("volume {name}"),
            }
        }
        MountSource::Bind { path, options } => {
            notes.extend(options.propagation.map(|it| it.to_string()));
            format!("bind {path}")
        }
        MountSource::Tmpfs { options, .. } => {
            notes.extend(options.iter().cloned());
            "tmpfs".to_owned()
        }
    };
    notes.extend(mount.read_only.then(|| "read-only".to_owned()));
    let notes = match notes.as_slice() {
        [] => String::new(),
        notes => format!(" ({})", notes.join(", ")),
    };
    format!("{source} at {}{notes}", mount.target)
}

fn health(container: &ContainerSpec) -> String {
    match &container.health {
        HealthPolicy::FromImage if container.health_timing.is_empty() => {
            "the image's own".to_owned()
        }
        HealthPolicy::FromImage => format!("the image's own ({})", timing(container.health_timing)),
        HealthPolicy::Disabled => "none".to_owned(),
        HealthPolicy::Check(check) => own_check(check),
    }
}

fn own_check(check: &HealthCheck) -> String {
    let probe = match &check.probe {
        Probe::Command { argv, shell: true } => argv.join(" "),
        Probe::Command { argv, shell: false } => words::join(argv),
        Probe::Http { port, path } => format!("http {port}{path}"),
        Probe::Tcp { port } => format!("tcp {port}"),
    };
    let each = show::duration(check.interval);
    format!(
        "{probe} (every {each}, timeout {}, retries {})",
        show::duration(check.timeout),
        check.retries
    )
}

fn timing(timing: HealthTiming) -> String {
    let HealthTiming {
        interval,
        timeout,
        retries,
        start_period,
    } = timing;
    let parts = [
        interval.map(|each| format!("every {}", show::duration(each))),
        timeout.map(|timeout| format!("timeout {}", show::duration(timeout))),
        retries.map(|retries| format!("retries {retries}")),
        start_period.map(|period| format!("start period {}", show::duration(period))),
    ];
    parts.into_iter().flatten().collect::<Vec<_>>().join(", ")
}

fn show_restart(lines: &mut Lines, restart: &RestartPolicy) {
    lines.under("Condition", restart.condition);
    lines.under(
        "Delay",
        restart
            .delay
            .map_or_else(|| "auto".to_owned(), show::duration),
    );
    lines.under(
        "Max attempts",
        restart
            .max_attempts
            .map_or_else(String::new, |max| max.to_string()),
    );
    lines.under(
        "Window",
        if restart.window.is_zero() {
            String::new()
        } else {
            show::duration(restart.window)
        },
    );
}
