//! The container of a task.

use std::net::IpAddr;

use muster_types::{
    self as domain,
    engine_options::{EngineOptions, LogDriver},
    parse,
};
use serde_json::{Value, json};

use crate::{
    ObjectIds,
    field::{Compared, SpecError, kept_or, malformed, nanos, time},
    file::{self, ConfigReference, SecretReference},
    health::{self, Healthcheck},
    mount::{self, Mount},
    network::HOST,
    object::{StringMap, objects},
    task::TaskTemplate,
};

objects! {
    ContainerSpec {
        image: String,
        labels: StringMap,
        /// Replaces the image's entrypoint.
        command: Vec<String>,
        args: Vec<String>,
        hostname: String,
        env: Vec<String>,
        dir: String,
        user: String,
        groups: Vec<String>,
        privileges: Option<Value>,
        init: Option<bool>,
        stop_signal: String,
        #[serde(rename = "TTY")]
        tty: bool,
        open_stdin: bool,
        read_only: bool,
        mounts: Vec<Mount>,
        stop_grace_period: Option<i64>,
        healthcheck: Option<Healthcheck>,
        hosts: Vec<String>,
        #[serde(rename = "DNSConfig")]
        dns_config: Option<DnsConfig>,
        secrets: Vec<SecretReference>,
        configs: Vec<ConfigReference>,
        isolation: String,
        sysctls: StringMap,
        capability_add: Vec<String>,
        capability_drop: Vec<String>,
        ulimits: Vec<Ulimit>,
        oom_score_adj: i32,
    }

    DnsConfig {
        nameservers: Vec<String>,
        search: Vec<String>,
        options: Vec<String>,
    }

    Ulimit {} [
        name: String,
        hard: i64,
        soft: i64,
    ]
}

pub(crate) fn write(spec: &domain::container::ContainerSpec, ids: &dyn ObjectIds) -> ContainerSpec {
    let domain::container::ContainerSpec {
        image,
        // Docker's form has no place for it.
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
        // Docker's API has no place for them.
        checks: _,
        hosts,
        dns,
        files,
        options,
        no_new_privileges,
    } = spec;
    let EngineOptions {
        sysctls,
        tty,
        stdin_open,
        groups,
        oom_score_adj,
        // Docker has these two in the template.
        log: _,
        host_network: _,
        // Swarm has no such fields. `keep_own` keeps them.
        no_network: _,
        network_of: _,
        privileges: _,
    } = options;
    ContainerSpec {
        image: image.clone(),
        labels: labels.clone(),
        command: entrypoint.clone(),
        args: args.clone(),
        hostname: hostname.clone().unwrap_or_default(),
        env: env.clone(),
        dir: workdir.clone().unwrap_or_default(),
        user: user.clone().unwrap_or_default(),
        groups: groups.clone(),
        privileges: no_new_privileges.map(|is_on| json!({"NoNewPrivileges": is_on})),
        init: init.then_some(true),
        stop_signal: stop_signal.clone().unwrap_or_default(),
        tty: *tty,
        open_stdin: *stdin_open,
        read_only: *read_only,
        mounts: mounts.iter().map(mount::write).collect(),
        stop_grace_period: Some(nanos(*stop_grace_period)),
        healthcheck: health::write(health, *health_timing),
        hosts: hosts.iter().map(|entry| write_host(entry)).collect(),
        dns_config: Some(write_dns(dns)),
        secrets: file::write_secrets(files, ids),
        configs: file::write_configs(files, ids),
        isolation: String::new(),
        sysctls: sysctls.clone(),
        capability_add: cap_add.clone(),
        capability_drop: cap_drop.clone(),
        ulimits: ulimits.iter().map(write_ulimit).collect(),
        oom_score_adj: *oom_score_adj,
    }
}

fn write_ulimit(limit: &domain::container::Ulimit) -> Ulimit {
    Ulimit {
        name: limit.name.clone(),
        hard: limit.hard,
        soft: limit.soft,
    }
}

/// Turns `name:address` into a line of a hosts file.
fn write_host(entry: &str) -> String {
    match entry.split_once(':') {
        Some((name, address)) => format!("{address} {name}"),
        None => entry.to_owned(),
    }
}

fn write_dns(dns: &domain::container::DnsConfig) -> DnsConfig {
    DnsConfig {
        nameservers: dns.servers.iter().map(ToString::to_string).collect(),
        search: dns.search.clone(),
        options: dns.options.clone(),
    }
}

/// Reads the container of a template, which also has its log driver and its network.
pub(crate) fn read(
    template: &TaskTemplate,
    now: Compared<'_, ContainerSpec, domain::container::ContainerSpec>,
    warnings: &mut Vec<String>,
) -> Result<domain::container::ContainerSpec, SpecError> {
    let written = &template.container_spec;
    if now.is_none_or(|(shown, _)| shown.privileges != written.privileges) {
        check_restrictions(written)?;
    }
    without_effect(written, warnings);
    let some = |text: &String| (!text.is_empty()).then(|| text.clone());
    let mounts = now.map(|(s, b)| (&s.mounts, &b.mounts));
    let mounts = kept_or(mounts, &written.mounts, |mounts| {
        mounts
            .iter()
            .map(|one| mount::read(one, warnings))
            .collect()
    })?;
    let signal = now.map(|(s, b)| (&s.stop_signal, &b.stop_signal));
    let stop_signal = kept_or(signal, &written.stop_signal, |text| {
        let signal = some(text).map(|text| parse::signal(&text));
        signal.transpose().map_err(malformed)
    })?;
    let period = now.map(|(s, b)| (&s.stop_grace_period, &b.stop_grace_period));
    let stop_grace_period = kept_or(period, &written.stop_grace_period, |period| match period {
        Some(period) => time("StopGracePeriod", *period),
        None => Ok(domain::container::ContainerSpec::STOP_GRACE_PERIOD),
    })?;
    let (health, health_timing) = match now {
        Some((shown, kept)) if shown.healthcheck == written.healthcheck => {
            (kept.health.clone(), kept.health_timing)
        }
        _ => {
            let check = written.healthcheck.as_ref().map(health::read);
            check.transpose()?.unwrap_or_default()
        }
    };
    let hosts = now.map(|(s, b)| (&s.hosts, &b.hosts));
    let hosts = kept_or(hosts, &written.hosts, |lines| {
        let entries = lines.iter().map(|line| read_hosts(line));
        Ok(entries.collect::<Result<Vec<_>, _>>()?.concat())
    })?;
    let dns = now.map(|(s, b)| (&s.dns_config, &b.dns));
    let dns = kept_or(dns, &written.dns_config, |config| {
        let config = config.as_ref().map(read_dns);
        config.transpose().map(Option::unwrap_or_default)
    })?;
    let files = match now {
        Some((shown, kept))
            if shown.secrets == written.secrets && shown.configs == written.configs =>
        {
            kept.files.clone()
        }
        _ => file::read(written)?,
    };
    let before = now.and_then(|(_, kept)| kept.no_new_privileges);
    Ok(domain::container::ContainerSpec {
        image: written.image.clone(),
        pin: None,
        labels: written.labels.clone(),
        entrypoint: written.command.clone(),
        args: written.args.clone(),
        env: written.env.clone(),
        workdir: some(&written.dir),
        user: some(&written.user),
        hostname: some(&written.hostname),
        mounts,
        read_only: written.read_only,
        init: written.init.unwrap_or_default(),
        cap_add: written.capability_add.clone(),
        cap_drop: written.capability_drop.clone(),
        ulimits: written.ulimits.iter().map(read_ulimit).collect(),
        stop_signal,
        stop_grace_period,
        health,
        health_timing,
        checks: Default::default(),
        hosts,
        dns,
        files,
        options: read_options(template),
        no_new_privileges: no_new_privileges(written, before),
    })
}

fn read_options(template: &TaskTemplate) -> EngineOptions {
    let written = &template.container_spec;
    let driver = template.log_driver.clone().unwrap_or_default();
    EngineOptions {
        sysctls: written.sysctls.clone(),
        log: LogDriver {
            name: driver.name,
            options: driver.options,
        },
        tty: written.tty,
        stdin_open: written.open_stdin,
        groups: written.groups.clone(),
        oom_score_adj: written.oom_score_adj,
        host_network: template.networks.iter().any(|one| one.target == HOST),
        no_network: false,
        network_of: None,
        privileges: Default::default(),
    }
}

/// Clients in Go write all fields of `Privileges`, including a false that their user has not chosen. It counts
/// only as a change of an earlier choice. Older ones drop the field.
fn no_new_privileges(written: &ContainerSpec, before: Option<bool>) -> Option<bool> {
    let privileges = written.privileges.as_ref()?;
    let has_all_fields = privileges.get("CredentialSpec").is_some();
    match privileges["NoNewPrivileges"].as_bool() {
        Some(false) if has_all_fields => before.and(Some(false)),
        None if has_all_fields => before,
        choice => choice,
    }
}

/// Rejects the privileges that would restrict a container, because they have no effect.
fn check_restrictions(written: &ContainerSpec) -> Result<(), SpecError> {
    let Some(privileges) = &written.privileges else {
        return Ok(());
    };
    let label = &privileges["SELinuxContext"];
    let name = if says_something(label) && label["Disable"] != true {
        "SELinuxContext"
    } else if privileges["Seccomp"]["Mode"] == "custom" {
        "Seccomp"
    } else {
        return Ok(());
    };
    Err(SpecError::Unsupported(format!(
        "Privileges.{name} would have no effect, so the container would be less restricted than it says; remove it \
         to run with the engine's default profiles"
    )))
}

fn without_effect(written: &ContainerSpec, warnings: &mut Vec<String>) {
    let privileges = written
        .privileges
        .iter()
        .filter_map(Value::as_object)
        .flatten();
    for (name, _) in
        privileges.filter(|(name, value)| *name != "NoNewPrivileges" && says_something(value))
    {
        warnings.push(format!(
            "Privileges.{name} has no effect; containers have the engine's default profiles"
        ));
    }
    if !matches!(written.isolation.as_str(), "" | "default") {
        warnings.push("Isolation has no effect on Linux".to_owned());
    }
    let check = written.healthcheck.as_ref();
    if check.is_some_and(|check| check.start_interval != 0) {
        warnings.push(
            "Healthcheck.StartInterval has no effect; a new task is checked at least every 0.5 s until it passes"
                .to_owned(),
        );
    }
}

/// Returns whether any field has a value other than null, false, zero and the empty text.
fn says_something(value: &Value) -> bool {
    match value {
        Value::Null => false,
        Value::Bool(value) => *value,
        Value::Number(number) => number.as_f64() != Some(0.0),
        Value::String(text) => !text.is_empty(),
        Value::Array(values) => values.iter().any(says_something),
        Value::Object(fields) => fields.values().any(says_something),
    }
}

fn read_ulimit(limit: &Ulimit) -> domain::container::Ulimit {
    domain::container::Ulimit {
        name: limit.name.clone(),
        soft: limit.soft,
        hard: limit.hard,
    }
}

/// Reads a line of a hosts file: an address with one or more names.
fn read_hosts(line: &str) -> Result<Vec<String>, SpecError> {
    let mut words = line.split_whitespace();
    let address = words.next().unwrap_or_default();
    let entries: Vec<String> = words
        .map(|name| parse::host_entry(&format!("{name}:{address}")).map_err(malformed))
        .collect::<Result<_, _>>()?;
    if entries.is_empty() {
        return Err(malformed(format!(
            "invalid host {line:?}; write an address and a name, such as \"10.0.0.5 db\""
        )));
    }
    Ok(entries)
}

fn read_dns(config: &DnsConfig) -> Result<domain::container::DnsConfig, SpecError> {
    let servers = config.nameservers.iter().map(|text| {
        let address: Result<IpAddr, _> = text.parse();
        address.map_err(|_| malformed(format!("invalid DNS server {text:?}; write an IP address")))
    });
    Ok(domain::container::DnsConfig {
        servers: servers.collect::<Result<_, _>>()?,
        search: config.search.clone(),
        options: config.options.clone(),
    })
}
