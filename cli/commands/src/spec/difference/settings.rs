//! The settings of a spec, by their keys in a Compose file.
//!
//! Keys below `deploy` lack that prefix, except for `deploy.labels`. An item of a list is named in brackets, as in
//! `volumes[/data]`. Each function names every field of its type, so a new field does not compile until it has a key.

use std::{collections::BTreeMap, fmt::Display};

use muster_types::{
    backup,
    container::{ContainerSpec, DnsConfig},
    endpoint::{EndpointSpec, PortConfig, Protocol, PublishMode},
    engine_options::{EngineOptions, LogDriver},
    file::{FileLayout, FileMount},
    health::{HealthCheck, HealthPolicy, HealthTiming, Probe},
    home::{FIRST_NODE_LABEL, SPREAD_LABEL},
    members::TrafficChecks,
    mount::{BindOptions, Mount, MountSource, VolumeOptions, VolumePart},
    network::{
        EndpointMode, NetworkAttachment,
        labels::{ADDRESS_PREFIX, SHARES_ALIASES_LABEL},
    },
    placement::Placement,
    privileges::{self, Privileges},
    project::{
        EXTERNAL_VOLUMES_LABEL, FILES_LABEL, PROJECT_LABEL, SOURCE_LABEL, VOLUMES_FROM_LABEL,
        created::CREATED_LABEL,
        stopped::{STOP_TIMEOUT_LABEL, STOPPED_LABEL},
    },
    project_containers::{
        CONTAINER_NAME_LABEL, EXPOSE_LABEL, IMAGE_HEALTH_LABEL, IMAGE_PORTS_LABEL,
        SERVICE_KEY_LABEL,
    },
    resources::{Limits, ResourceRequirements, Resources},
    restart::RestartPolicy,
    rollout::UpdateConfig,
    runs::labels::{HOOK, SCHEDULE},
    service::{IMAGE_LABEL, MAY_STOP_LABEL, Mode, STACK_LABEL, ServiceSpec},
    show, standby,
    task::TaskSpec,
    volume::SCOPE_LABEL,
};

/// Key of the counter that a request for new tasks raises. No file has it.
pub(super) const FORCED_RESTARTS_KEY: &str = "forced restarts";

/// Labels of a service that only repeat other settings.
const DERIVED_LABELS: &[&str] = &[
    CREATED_LABEL,
    IMAGE_HEALTH_LABEL,
    EXTERNAL_VOLUMES_LABEL,
    IMAGE_LABEL,
    IMAGE_PORTS_LABEL,
    PROJECT_LABEL,
    SERVICE_KEY_LABEL,
    SHARES_ALIASES_LABEL,
    STACK_LABEL,
    STOP_TIMEOUT_LABEL,
];

/// Labels of a service, each with the key that it stores.
const KEYS_OF_LABELS: &[(&str, &str)] = &[
    (CONTAINER_NAME_LABEL, "container_name"),
    (EXPOSE_LABEL, "expose"),
    (MAY_STOP_LABEL, "x-muster.may_stop"),
    (SPREAD_LABEL, "x-muster.spread"),
    (standby::LABEL, "x-muster.standby"),
    (STOPPED_LABEL, "stop by `muster stop`"),
    (VOLUMES_FROM_LABEL, "volumes_from"),
];

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Setting {
    pub(super) value: String,
    /// The value often holds a password, or means nothing to the user.
    pub(super) is_hidden: bool,
}

/// The settings that are set, by their keys.
#[derive(Debug, Default)]
pub(super) struct Settings(pub(super) BTreeMap<String, Setting>);

impl Settings {
    pub(super) fn of(spec: &ServiceSpec) -> Self {
        let ServiceSpec {
            // An update cannot change the name.
            name: _,
            // `all_labels` has these three.
            labels: _,
            runs: _,
            role: _,
            task,
            mode,
            update,
            rollback,
            endpoint,
            // The spelling of a setting has no effect.
            as_written: _,
            // No client sees them.
            credentials: _,
        } = spec;
        let mut settings = Self::default();
        for (label, value) in spec.all_labels().iter() {
            if let Some(key) = key_of_label(label) {
                settings.hide(key, value);
            }
        }
        settings.add_task(task);
        settings.add_mode(*mode);
        settings.add_rollout("update_config", update);
        settings.add_rollout("rollback_config", rollback);
        settings.add_endpoint(endpoint);
        settings
    }

    fn insert(&mut self, key: String, value: String, is_hidden: bool) {
        self.0.insert(key, Setting { value, is_hidden });
    }

    fn set(&mut self, key: impl Into<String>, value: impl Display) {
        self.insert(key.into(), value.to_string(), false);
    }

    fn hide(&mut self, key: impl Into<String>, value: impl Display) {
        self.insert(key.into(), value.to_string(), true);
    }

    fn set_some(&mut self, key: impl Into<String>, value: Option<impl Display>) {
        if let Some(value) = value {
            self.set(key, value);
        }
    }

    fn set_list(&mut self, key: &str, items: impl IntoIterator<Item = impl Display>) {
        let items: Vec<String> = items.into_iter().map(|item| item.to_string()).collect();
        if !items.is_empty() {
            self.set(key, items.join(", "));
        }
    }

    /// Sets an amount for which zero means that it is not set.
    fn set_amount(&mut self, key: &str, amount: u64, format: fn(u64) -> String) {
        if amount > 0 {
            self.set(key, format(amount));
        }
    }

    fn hide_words(&mut self, key: &str, words: &[String]) {
        if !words.is_empty() {
            self.hide(key, words.join("\0"));
        }
    }

    fn add_mode(&mut self, mode: Mode) {
        let (name, max_concurrent) = match mode {
            Mode::Replicated { replicas: _ } => ("replicated", None),
            Mode::Global => ("global", None),
            Mode::ReplicatedJob {
                completions: _,
                max_concurrent,
            } => ("replicated-job", max_concurrent),
            Mode::GlobalJob => ("global-job", None),
        };
        self.set("mode", name);
        self.set_some("replicas", mode.replicas());
        self.set_some("max_concurrent", max_concurrent);
    }

    fn add_rollout(&mut self, key: &str, config: &UpdateConfig) {
        let UpdateConfig {
            parallelism,
            delay,
            failure_action,
            monitor,
            max_failure_ratio,
            order,
            progress_deadline,
            canary,
            analysis,
            max_unavailable,
        } = config;
        self.set(format!("{key}.parallelism"), parallelism);
        self.set(format!("{key}.delay"), show::duration(*delay));
        self.set(format!("{key}.failure_action"), failure_action);
        self.set(format!("{key}.monitor"), show::duration(*monitor));
        self.set(format!("{key}.max_failure_ratio"), max_failure_ratio);
        self.set(format!("{key}.order"), order);
        let deadline = show::duration(*progress_deadline);
        self.set(format!("{key}.progress_deadline"), deadline);
        // A file has these keys only for updates.
        let own_key = if key == "update_config" {
            "x-muster"
        } else {
            key
        };
        self.set(format!("{own_key}.canary.replicas"), canary);
        self.set_some(format!("{own_key}.canary"), analysis.as_ref());
        self.set_some(format!("{own_key}.max_unavailable"), *max_unavailable);
    }

    fn add_endpoint(&mut self, endpoint: &EndpointSpec) {
        let EndpointSpec {
            ports,
            mode,
            routes,
        } = endpoint;
        // One key for each port keeps a change visible in a long list.
        let mut ports_by_target: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for port in ports {
            let key = match port.protocol {
                Protocol::Tcp => format!("ports[{}]", port.target),
                Protocol::Udp => format!("ports[{}/udp]", port.target),
            };
            ports_by_target
                .entry(key)
                .or_default()
                .push(publication(port));
        }
        for (key, publications) in ports_by_target {
            self.set_list(&key, publications);
        }
        let mode = match mode {
            EndpointMode::VirtualAddress => "vip",
            EndpointMode::RoundRobin => "dnsrr",
        };
        self.set("endpoint_mode", mode);
        for route in routes {
            self.set(format!("x-muster.routes[{}]", route.name()), route);
        }
    }

    fn add_task(&mut self, task: &TaskSpec) {
        let TaskSpec {
            container,
            resources,
            restart,
            placement,
            force_update,
            on_isolation,
            networks,
            has_compose_semantics,
        } = task;
        self.add_container(container);
        self.add_resources(resources);
        self.add_restart_policy(restart);
        self.add_placement(placement);
        self.set(FORCED_RESTARTS_KEY, force_update);
        self.set("on_isolation", on_isolation);
        let names = networks.iter().map(|attachment| &attachment.network);
        self.set_list("networks", names);
        for NetworkAttachment { network, aliases } in networks {
            self.set_list(&format!("networks.{network}.aliases"), aliases);
        }
        let rules = if *has_compose_semantics {
            "muster up"
        } else {
            "muster stack deploy"
        };
        self.set("follows the rules of", rules);
    }

    fn add_resources(&mut self, resources: &ResourceRequirements) {
        let ResourceRequirements {
            limits,
            reservations,
        } = resources;
        let Limits {
            nano_cpus,
            memory_bytes,
            pids,
        } = limits;
        self.set_amount("resources.limits.cpus", *nano_cpus, show::cpus);
        self.set_amount("resources.limits.memory", *memory_bytes, show::bytes);
        self.set_amount("resources.limits.pids", *pids, |pids| pids.to_string());
        let Resources {
            nano_cpus,
            memory_bytes,
        } = reservations;
        self.set_amount("resources.reservations.cpus", *nano_cpus, show::cpus);
        self.set_amount("resources.reservations.memory", *memory_bytes, show::bytes);
    }

    fn add_restart_policy(&mut self, policy: &RestartPolicy) {
        let RestartPolicy {
            condition,
            delay,
            max_attempts,
            window,
        } = policy;
        self.set("restart_policy.condition", condition);
        self.set_some("restart_policy.delay", delay.map(show::duration));
        self.set_some("restart_policy.max_attempts", *max_attempts);
        self.set("restart_policy.window", show::duration(*window));
    }

    fn add_placement(&mut self, placement: &Placement) {
        let Placement {
            constraints,
            preferences,
            max_replicas_per_node,
            // The managers take them from the image.
            platforms: _,
        } = placement;
        self.set_list("placement.constraints", constraints);
        self.set_list("placement.preferences", preferences);
        self.set_some("placement.max_replicas_per_node", *max_replicas_per_node);
    }

    fn add_container(&mut self, container: &ContainerSpec) {
        let ContainerSpec {
            image,
            // It is a difference only between equal names, which the caller knows.
            pin: _,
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
            health,
            health_timing,
            checks,
            hosts,
            dns,
            files,
            options,
            no_new_privileges,
        } = container;
        self.set("image", image);
        for (label, value) in labels {
            if label != STACK_LABEL {
                self.hide(format!("labels.{label}"), value);
            }
        }
        self.hide_words("entrypoint", entrypoint);
        self.hide_words("command", args);
        for entry in env {
            let name = entry.split('=').next().unwrap_or_default();
            self.hide(format!("environment.{name}"), entry);
        }
        self.set_some("working_dir", workdir.as_ref());
        self.set_some("user", user.as_ref());
        self.set_some("hostname", hostname.as_ref());
        for mount in mounts {
            self.add_mount(mount);
        }
        self.set("read_only", read_only);
        self.set("init", init);
        self.set_list("cap_add", cap_add);
        self.set_list("cap_drop", cap_drop);
        for ulimit in ulimits {
            let limits = format!("{}:{}", ulimit.soft, ulimit.hard);
            self.set(format!("ulimits.{}", ulimit.name), limits);
        }
        self.set_some("stop_signal", stop_signal.as_ref());
        self.set("stop_grace_period", show::duration(*stop_grace_period));
        self.add_health(health, *health_timing, checks);
        self.set_list("extra_hosts", hosts);
        let DnsConfig {
            servers,
            search,
            options: dns_options,
        } = dns;
        self.set_list("dns", servers);
        self.set_list("dns_search", search);
        self.set_list("dns_opt", dns_options);
        for file in files {
            self.add_file(file);
        }
        self.add_engine_options(options);
        self.set_some("security_opt[no-new-privileges]", *no_new_privileges);
    }

    fn add_health(&mut self, policy: &HealthPolicy, timing: HealthTiming, checks: &TrafficChecks) {
        match policy {
            HealthPolicy::FromImage => self.add_timing("healthcheck", timing),
            HealthPolicy::Disabled => self.set("healthcheck.disable", true),
            HealthPolicy::Check(check) => self.add_check("healthcheck", "test", check),
        }
        let TrafficChecks { ready, primary } = checks;
        if let Some(check) = ready {
            self.add_check("x-muster.ready", "cmd", check);
        }
        if let Some(check) = primary {
            self.add_check("x-muster.primary", "cmd", check);
        }
    }

    fn add_check(&mut self, key: &str, command_key: &str, check: &HealthCheck) {
        let HealthCheck {
            probe,
            interval,
            timeout,
            retries,
            start_period,
        } = check;
        match probe {
            Probe::Command { argv, shell } => {
                let command = format!("{shell}\0{}", argv.join("\0"));
                self.hide(format!("{key}.{command_key}"), command);
            }
            Probe::Http { port, path } => self.hide(format!("{key}.http"), format!("{port}{path}")),
            Probe::Tcp { port } => self.hide(format!("{key}.tcp"), port),
        }
        let timing = HealthTiming {
            interval: Some(*interval),
            timeout: Some(*timeout),
            retries: Some(*retries),
            start_period: Some(*start_period).filter(|period| !period.is_zero()),
        };
        self.add_timing(key, timing);
    }

    fn add_timing(&mut self, key: &str, timing: HealthTiming) {
        let HealthTiming {
            interval,
            timeout,
            retries,
            start_period,
        } = timing;
        self.set_some(format!("{key}.interval"), interval.map(show::duration));
        self.set_some(format!("{key}.timeout"), timeout.map(show::duration));
        self.set_some(format!("{key}.retries"), retries);
        let start_period = start_period.map(show::duration);
        self.set_some(format!("{key}.start_period"), start_period);
    }

    fn add_mount(&mut self, mount: &Mount) {
        let Mount {
            source,
            target,
            read_only,
        } = mount;
        let key = format!("volumes[{target}]");
        let mut parts = Vec::new();
        match source {
            MountSource::Volume { name, options } => {
                parts.push(format!("volume {name}").trim_end().to_owned());
                self.add_volume_options(&key, options);
            }
            MountSource::Bind { path, options } => {
                let BindOptions {
                    propagation,
                    create_source,
                } = options;
                parts.push(format!("bind {path}"));
                parts.extend(propagation.map(|propagation| format!("propagation {propagation}")));
                if *create_source {
                    parts.push("create_host_path".to_owned());
                }
            }
            MountSource::Tmpfs {
                size_bytes,
                mode,
                options,
            } => {
                parts.push("tmpfs".to_owned());
                if *size_bytes > 0 {
                    parts.push(format!("size {}", show::bytes(*size_bytes)));
                }
                parts.extend(mode.map(|mode| format!("mode {mode:o}")));
                parts.extend(options.iter().cloned());
            }
        }
        if *read_only {
            parts.push("read_only".to_owned());
        }
        self.set_list(&key, parts);
    }

    fn add_volume_options(&mut self, key: &str, options: &VolumeOptions) {
        let VolumeOptions {
            driver,
            driver_options,
            labels,
            no_copy,
            part,
        } = options;
        if !driver.is_empty() {
            self.hide(format!("{key}.driver"), driver);
        }
        for (option, value) in driver_options {
            self.hide(format!("{key}.driver_opts.{option}"), value);
        }
        for (label, value) in labels {
            match label.as_str() {
                // These follow from the name of the volume.
                STACK_LABEL | SOURCE_LABEL | FILES_LABEL => {}
                SCOPE_LABEL => self.hide(format!("{key}.x-muster.scope"), value),
                _ => self.hide(format!("{key}.labels.{label}"), value),
            }
        }
        if *no_copy {
            self.set(format!("{key}.nocopy"), true);
        }
        match part {
            Some(VolumePart::Below(path)) => self.hide(format!("{key}.subpath"), path),
            // The name of the volume says that it has one file.
            Some(VolumePart::File) | None => {}
        }
    }

    fn add_file(&mut self, file: &FileMount) {
        let FileMount {
            kind,
            name,
            pin,
            target,
            uid,
            gid,
            mode,
            // The template driver of a secret or config cannot change.
            has_placeholders: _,
            layout,
        } = file;
        let content = match pin {
            Some(pin) => format!("{name}, revision {}", pin.revision.0),
            None => name.clone(),
        };
        match layout {
            FileLayout::File => {
                let key = format!("{kind}s[{target}]");
                if (*uid, *gid, *mode) != (0, 0, 0o444) {
                    self.set(format!("{key}.uid"), uid);
                    self.set(format!("{key}.gid"), gid);
                    self.set(format!("{key}.mode"), format!("{mode:o}"));
                }
                self.set(key, content);
            }
            // Secrets carry the files of a project. A large archive has several, with the same target.
            FileLayout::Tree | FileLayout::Seed => {
                let key = format!("volumes[{target}] files");
                let earlier_parts = self.0.remove(&key).map(|setting| setting.value);
                self.hide(key, earlier_parts.unwrap_or_default() + &content);
            }
        }
    }

    fn add_engine_options(&mut self, options: &EngineOptions) {
        let EngineOptions {
            sysctls,
            log,
            tty,
            stdin_open,
            groups,
            oom_score_adj,
            host_network,
            no_network,
            network_of,
            privileges,
        } = options;
        for (name, value) in sysctls {
            self.set(format!("sysctls.{name}"), value);
        }
        let LogDriver {
            name: driver,
            options: log_options,
        } = log;
        if !driver.is_empty() {
            self.set("logging.driver", driver);
        }
        for (name, value) in log_options {
            self.hide(format!("logging.options.{name}"), value);
        }
        self.set("tty", tty);
        self.set("stdin_open", stdin_open);
        self.set_list("group_add", groups);
        self.set("oom_score_adj", oom_score_adj);
        if *host_network {
            self.set("network_mode", "host");
        } else if *no_network {
            self.set("network_mode", "none");
        } else if let Some(owner) = network_of {
            self.set("network_mode", format!("service:{owner}"));
        }
        self.add_privileges(privileges);
    }

    fn add_privileges(&mut self, granted: &Privileges) {
        let Privileges {
            devices,
            resources,
            is_privileged,
            security_options,
            host_pid,
            host_ipc,
        } = granted;
        self.set_list("devices", devices);
        for (class, count) in resources {
            let key = format!("resources.reservations.devices[{class}]");
            if *count == privileges::ALL {
                self.set(key, "all");
            } else {
                self.set(key, count);
            }
        }
        self.set("privileged", is_privileged);
        self.set_list("security_opt", security_options);
        self.set_some("pid", host_pid.then_some("host"));
        self.set_some("ipc", host_ipc.then_some("host"));
    }
}

/// Returns the key that has led to a label of a service, or `None` if the label only repeats another setting.
fn key_of_label(label: &str) -> Option<String> {
    if DERIVED_LABELS.contains(&label)
        || label.starts_with(FIRST_NODE_LABEL)
        || label.starts_with(&format!("{SOURCE_LABEL}."))
    {
        return None;
    }
    if let Some((_, key)) = KEYS_OF_LABELS.iter().find(|(known, _)| *known == label) {
        return Some((*key).to_owned());
    }
    if let Some(network) = label.strip_prefix(ADDRESS_PREFIX) {
        return Some(format!("networks.{network}.ipv4_address"));
    }
    if let Some(key) = label.strip_prefix(SCHEDULE) {
        return Some(format!("x-muster.schedule.{key}"));
    }
    if let Some(key) = label.strip_prefix(HOOK) {
        return Some(format!("x-muster.before_update.{key}"));
    }
    if let Some(path) = label.strip_prefix(&format!("{SCOPE_LABEL}.")) {
        return Some(format!("x-muster.scope of {path}"));
    }
    if let Some(key) = label.strip_prefix(&standby::label("")) {
        return Some(match key.strip_prefix(standby::VOLUME_KEY_PREFIX) {
            Some(volume) => format!("x-muster.standby of {volume}"),
            None => format!("x-muster.standby.{key}"),
        });
    }
    if let Some(volume_and_key) = label.strip_prefix(backup::LABEL_PREFIX) {
        for key in backup::LABEL_KEYS {
            if let Some(volume) = volume_and_key.strip_suffix(&format!(".{key}")) {
                return Some(format!("x-muster.backup.{key} of {volume}"));
            }
        }
    }
    Some(format!("deploy.labels.{label}"))
}

/// Formats a port as the short syntax of a file does, such as `127.0.0.1:8080:80`.
fn publication(port: &PortConfig) -> String {
    let PortConfig {
        // The key has it.
        protocol: _,
        target,
        published,
        mode,
        host_ip,
    } = port;
    let address = match host_ip {
        Some(ip) if ip.is_ipv6() => format!("[{ip}]:"),
        Some(ip) => format!("{ip}:"),
        None => String::new(),
    };
    let numbers = match published {
        0 => target.to_string(),
        _ => format!("{published}:{target}"),
    };
    match mode {
        PublishMode::Ingress => format!("{address}{numbers}"),
        PublishMode::Host => format!("{address}{numbers} with mode host"),
    }
}
