//! The container of a spec.

use std::net::IpAddr;

use muster_types::{
    container::{ContainerSpec, DnsConfig, Ulimit},
    engine_options::EngineOptions,
    file::{FileKind, FileMount},
    health::{HealthCheck, HealthPolicy, HealthTiming, Probe},
    mount::{BindOptions, Mount, MountSource, VolumeOptions, is_tmpfs_option},
    parse,
};
use serde_json::Value;

use super::{
    super::{
        shape,
        shown::{HTTP, TCP},
    },
    field::{Compared, amount, kept_or, malformed, time, unsupported},
};
use crate::error::ApiError;

pub(super) fn container(
    written: &shape::ContainerSpec,
    now: Compared<'_, shape::ContainerSpec, ContainerSpec>,
    warnings: &mut Vec<String>,
) -> Result<ContainerSpec, ApiError> {
    without_effect(written, warnings);
    let some = |text: &String| (!text.is_empty()).then(|| text.clone());
    let mut spec = ContainerSpec::new(written.image.clone());
    spec.labels.clone_from(&written.labels);
    spec.entrypoint.clone_from(&written.command);
    spec.args.clone_from(&written.args);
    spec.env.clone_from(&written.env);
    spec.workdir = some(&written.dir);
    spec.user = some(&written.user);
    spec.hostname = some(&written.hostname);
    spec.mounts = kept_or(
        now.map(|(s, b)| (&s.mounts, &b.mounts)),
        &written.mounts,
        |mounts| mounts.iter().map(|one| mount(one, warnings)).collect(),
    )?;
    spec.read_only = written.read_only;
    spec.init = written.init.unwrap_or_default();
    spec.no_new_privileges =
        no_new_privileges(written, now.and_then(|(_, kept)| kept.no_new_privileges));
    spec.cap_add.clone_from(&written.capability_add);
    spec.cap_drop.clone_from(&written.capability_drop);
    spec.ulimits = written.ulimits.iter().map(ulimit).collect();
    spec.stop_signal = kept_or(
        now.map(|(s, b)| (&s.stop_signal, &b.stop_signal)),
        &written.stop_signal,
        |text| {
            some(text)
                .map(|text| parse::signal(&text).map_err(malformed))
                .transpose()
        },
    )?;
    let period = now.map(|(s, b)| (&s.stop_grace_period, &b.stop_grace_period));
    spec.stop_grace_period = kept_or(period, &written.stop_grace_period, |period| match period {
        Some(period) => time("StopGracePeriod", *period),
        None => Ok(ContainerSpec::STOP_GRACE_PERIOD),
    })?;
    read_surroundings(&mut spec, written, now)?;
    Ok(spec)
}

/// Reads what is around the program: its checks, names, files and the settings of the engine.
fn read_surroundings(
    spec: &mut ContainerSpec,
    written: &shape::ContainerSpec,
    now: Compared<'_, shape::ContainerSpec, ContainerSpec>,
) -> Result<(), ApiError> {
    (spec.health, spec.health_timing) = match now {
        Some((shown, kept)) if shown.healthcheck == written.healthcheck => {
            (kept.health.clone(), kept.health_timing)
        }
        _ => written
            .healthcheck
            .as_ref()
            .map(health)
            .transpose()?
            .unwrap_or_default(),
    };
    spec.hosts = kept_or(
        now.map(|(s, b)| (&s.hosts, &b.hosts)),
        &written.hosts,
        |lines| {
            let entries: Vec<_> = lines
                .iter()
                .map(|line| hosts(line))
                .collect::<Result<_, _>>()?;
            Ok(entries.concat())
        },
    )?;
    spec.dns = kept_or(
        now.map(|(s, b)| (&s.dns_config, &b.dns)),
        &written.dns_config,
        |config| {
            config
                .as_ref()
                .map_or_else(|| Ok(DnsConfig::default()), dns)
        },
    )?;
    spec.files = match now {
        Some((shown, kept))
            if shown.secrets == written.secrets && shown.configs == written.configs =>
        {
            kept.files.clone()
        }
        _ => files(written)?,
    };
    spec.options = EngineOptions {
        sysctls: written.sysctls.clone(),
        tty: written.tty,
        stdin_open: written.open_stdin,
        groups: written.groups.clone(),
        oom_score_adj: written.oom_score_adj,
        ..EngineOptions::default()
    };
    Ok(())
}

/// Clients in Go write all fields of `Privileges`, including a false that their user has not chosen. It counts
/// only as a change of an earlier choice. Older ones drop the field.
fn no_new_privileges(written: &shape::ContainerSpec, before: Option<bool>) -> Option<bool> {
    let privileges = written.privileges.as_ref()?;
    let has_all_fields = privileges.get("CredentialSpec").is_some();
    match privileges["NoNewPrivileges"].as_bool() {
        Some(false) if has_all_fields => before.and(Some(false)),
        None if has_all_fields => before,
        choice => choice,
    }
}

fn without_effect(written: &shape::ContainerSpec, warnings: &mut Vec<String>) {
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

fn ulimit(limit: &shape::Ulimit) -> Ulimit {
    Ulimit {
        name: limit.name.clone(),
        soft: limit.soft,
        hard: limit.hard,
    }
}

/// Reads a line of a hosts file: an address with one or more names.
fn hosts(line: &str) -> Result<Vec<String>, ApiError> {
    let mut words = line.split_whitespace();
    let address = words.next().unwrap_or_default();
    let entries: Vec<String> = words
        .map(|name| parse::host_entry(&format!("{name}:{address}")).map_err(malformed))
        .collect::<Result<_, _>>()?;
    if entries.is_empty() {
        return Err(ApiError::malformed(format!(
            "invalid host {line:?}; write an address and a name, such as \"10.0.0.5 db\""
        )));
    }
    Ok(entries)
}

fn dns(config: &shape::DnsConfig) -> Result<DnsConfig, ApiError> {
    let servers = config.nameservers.iter().map(|text| {
        let address: Result<IpAddr, _> = text.parse();
        address.map_err(|_| {
            ApiError::malformed(format!("invalid name server {text:?}; write an IP address"))
        })
    });
    Ok(DnsConfig {
        servers: servers.collect::<Result<_, _>>()?,
        search: config.search.clone(),
        options: config.options.clone(),
    })
}

fn files(written: &shape::ContainerSpec) -> Result<Vec<FileMount>, ApiError> {
    let secrets = written
        .secrets
        .iter()
        .map(|one| (FileKind::Secret, &one.name, &one.file));
    if written
        .configs
        .iter()
        .any(|config| config.runtime.is_some())
    {
        return Err(unsupported(
            "configs for the runtime",
            "mount the config as a file, and leave credential specs of Windows out",
        ));
    }
    let configs = written
        .configs
        .iter()
        .map(|one| (FileKind::Config, &one.name, &one.file));
    let mounts = secrets.chain(configs).map(|(kind, name, target)| {
        if name.is_empty() {
            return Err(ApiError::malformed(format!(
                "a {kind} of the service has no name; write its name and its id"
            )));
        }
        let mut mount = FileMount::new(kind, name.clone());
        if let Some(target) = target {
            let number = |name: &str, text: &str| match text {
                "" => Ok(0),
                text => text.parse().map_err(|_| {
                    ApiError::malformed(format!(
                        "invalid {name} {text:?} of {kind} {}; write a number",
                        mount.name
                    ))
                }),
            };
            (mount.uid, mount.gid) = (number("UID", &target.uid)?, number("GID", &target.gid)?);
            if !target.name.is_empty() {
                mount.target.clone_from(&target.name);
            }
            mount.mode = target.mode & FileMount::PERMISSIONS;
        }
        Ok(mount)
    });
    mounts.collect()
}

fn health(check: &shape::Healthcheck) -> Result<(HealthPolicy, HealthTiming), ApiError> {
    let some = |name: &str, nanos: i64| match nanos {
        0 => Ok(None),
        nanos => time(name, nanos).map(Some),
    };
    let timing = HealthTiming {
        interval: some("Healthcheck.Interval", check.interval)?,
        timeout: some("Healthcheck.Timeout", check.timeout)?,
        retries: match check.retries {
            0 => None,
            retries => Some(
                u32::try_from(retries)
                    .map_err(|_| ApiError::malformed("Healthcheck.Retries is out of range"))?,
            ),
        },
        start_period: some("Healthcheck.StartPeriod", check.start_period)?,
    };
    let kind = check.test.first().map(String::as_str).unwrap_or_default();
    let port = || check.test.get(1).and_then(|port| port.parse().ok());
    let probe = match kind {
        "" => return Ok((HealthPolicy::FromImage, timing)),
        "NONE" => return Ok((HealthPolicy::Disabled, HealthTiming::default())),
        HTTP => port()
            .zip(check.test.get(2))
            .map(|(port, path)| Probe::Http {
                port,
                path: path.clone(),
            }),
        TCP => port().map(|port| Probe::Tcp { port }),
        _ => Probe::from_test(&check.test),
    };
    let probe = probe.ok_or_else(|| {
        ApiError::malformed(format!(
            "invalid Healthcheck.Test that begins with {kind:?}; begin with NONE, CMD or CMD-SHELL"
        ))
    })?;
    let mut own = HealthCheck::new(probe);
    timing.apply(&mut own);
    Ok((HealthPolicy::Check(own), HealthTiming::default()))
}

fn mount(written: &shape::Mount, warnings: &mut Vec<String>) -> Result<Mount, ApiError> {
    let source = match written.r#type.as_str() {
        "volume" | "" => volume(written)?,
        "bind" => bind(written, warnings)?,
        "tmpfs" => {
            let options = written.tmpfs_options.clone().unwrap_or_default();
            let others = options.options.iter().map(|option| option.join("="));
            let (others, unknown): (Vec<_>, Vec<_>) =
                others.partition(|option| is_tmpfs_option(option));
            for option in unknown {
                warnings.push(format!(
                    "the option {option:?} of the tmpfs at {} has no effect",
                    written.target
                ));
            }
            MountSource::Tmpfs {
                options: others,
                size_bytes: amount("TmpfsOptions.SizeBytes", options.size_bytes)?,
                mode: (options.mode != 0).then_some(options.mode),
            }
        }
        other => {
            let what = format!("mounts of the type {other:?}");
            return Err(unsupported(&what, "use volume, bind or tmpfs"));
        }
    };
    Ok(Mount {
        source,
        target: written.target.clone(),
        read_only: written.read_only,
    })
}

fn volume(written: &shape::Mount) -> Result<MountSource, ApiError> {
    let options = written.volume_options.clone().unwrap_or_default();
    if !options.subpath.is_empty() {
        return Err(unsupported(
            "mounts of a folder in a volume",
            "mount the whole volume",
        ));
    }
    let driver = options.driver_config.unwrap_or_default();
    Ok(MountSource::Volume {
        name: written.source.clone(),
        options: VolumeOptions {
            driver: driver.name,
            driver_options: driver.options,
            labels: options.labels,
            no_copy: options.no_copy,
        },
    })
}

fn bind(written: &shape::Mount, warnings: &mut Vec<String>) -> Result<MountSource, ApiError> {
    let options = written.bind_options.clone().unwrap_or_default();
    if options.non_recursive || options.read_only_non_recursive {
        warnings.push(format!(
            "NonRecursive and ReadOnlyNonRecursive have no effect on the mount at {}",
            written.target
        ));
    }
    let propagation = match options.propagation.as_str() {
        "" => None,
        text => Some(parse::bind_propagation(text).map_err(malformed)?),
    };
    Ok(MountSource::Bind {
        path: written.source.clone(),
        options: BindOptions {
            propagation,
            create_source: options.create_mountpoint,
        },
    })
}
