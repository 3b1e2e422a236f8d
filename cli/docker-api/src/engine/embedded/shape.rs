//! Containers in Docker's form.

use std::time::Duration;

use muster_proto::v1;
use muster_types::{container::api_container_id, health::HealthCheck, time::Timestamp};
use serde_json::{Map, Value, json};

use crate::{cluster::NO_TIME, value};

fn time(at: Option<u64>) -> String {
    at.map_or_else(
        || NO_TIME.to_owned(),
        |at| value::time(Timestamp::from_millis(at)),
    )
}

pub(super) fn state(container: &v1::HostContainer) -> &'static str {
    match (&container.process, &container.exit) {
        (Some(_), _) => "running",
        (None, Some(_)) => "exited",
        (None, None) => "created",
    }
}

/// Returns the form in lists.
pub(super) fn listed(container: &v1::HostContainer) -> Value {
    let ports = container.ports.iter().map(|port| {
        let mut shown = json!({
            "PrivatePort": port.target,
            "PublicPort": port.published,
            "Type": port.protocol,
        });
        if !port.host_ip.is_empty() {
            shown["IP"] = port.host_ip.clone().into();
        }
        shown
    });
    let mut shown = json!({
        "Id": api_container_id(&container.id),
        "Names": [format!("/{}", container.name)],
        "Image": container.image,
        "ImageID": container.image_id,
        "Command": container.args.join(" "),
        "Created": container.created_at / 1000,
        "Ports": ports.collect::<Vec<_>>(),
        "Labels": container.labels,
        "State": state(container),
        "Status": status(container, now()),
        "HostConfig": {"NetworkMode": network_mode(container)},
        "NetworkSettings": {"Networks": networks(container)},
        "Mounts": mounts(container),
    });
    if let Some(health) = &container.health {
        shown["Health"] = json!({"Status": health.status, "FailingStreak": health.failures});
    }
    with_size(shown, container)
}

pub(super) fn with_size(mut shown: Value, container: &v1::HostContainer) -> Value {
    if let Some(bytes) = container.size_bytes {
        shown["SizeRw"] = bytes.into();
    }
    shown
}

/// Returns the form of a single container.
pub(super) fn inspected(container: &v1::HostContainer) -> Value {
    let exit = container.exit.clone().unwrap_or_default();
    let (path, args) = container
        .args
        .split_first()
        .map_or(("", &[][..]), |(path, args)| (path, args));
    let first = container.interfaces.first().cloned().unwrap_or_default();
    let mut ports = Map::new();
    for port in &container.ports {
        let bound = json!({"HostIp": port.host_ip, "HostPort": port.published.to_string()});
        let bindings = ports.entry(format!("{}/{}", port.target, port.protocol));
        if let Value::Array(bindings) = bindings.or_insert_with(|| json!([])) {
            bindings.push(bound);
        }
    }
    let mut shown = json!({
        "Id": api_container_id(&container.id),
        "Created": time(Some(container.created_at)),
        "Path": path,
        "Args": args,
        "State": {
            "Status": state(container),
            "Running": container.process.is_some(),
            "Paused": false,
            "Restarting": false,
            "OOMKilled": exit.oom_killed,
            "Dead": false,
            "Pid": container.process.unwrap_or_default(),
            "ExitCode": exit.code,
            "Error": exit.error,
            "StartedAt": time(container.started_at),
            "FinishedAt": time(container.ended_at),
        },
        "Image": container.image_id,
        "Name": format!("/{}", container.name),
        "RestartCount": 0,
        "Driver": "overlay2",
        "Platform": "linux",
        "HostConfig": {
            "NetworkMode": network_mode(container),
            "RestartPolicy": {"Name": "no", "MaximumRetryCount": 0},
            "Memory": container.memory_bytes,
            "NanoCpus": container.nano_cpus,
            "LogConfig": {"Type": "json-file", "Config": {}},
            "PortBindings": ports,
        },
        "Mounts": mounts(container),
        "Config": {
            "Hostname": container.hostname,
            "User": container.user,
            "Tty": container.terminal,
            "OpenStdin": container.input,
            "StdinOnce": false,
            "Env": container.env,
            "Cmd": args,
            "Entrypoint": [path],
            "Image": container.image,
            "WorkingDir": container.workdir,
            "Labels": container.labels,
        },
        "NetworkSettings": {
            "Ports": ports,
            "IPAddress": first.address,
            "IPPrefixLen": first.prefix,
            "Gateway": first.gateway,
            "MacAddress": first.ethernet,
            "Networks": networks(container),
        },
    });
    if let Some(health) = &container.health {
        shown["State"]["Health"] = health_state(health);
        let check = health
            .check
            .clone()
            .and_then(|check| HealthCheck::try_from(check).ok());
        shown["Config"]["Healthcheck"] =
            json!(check.as_ref().map(muster_docker::health::write_check));
    }
    shown
}

/// The log has only the last probe.
fn health_state(health: &v1::HostHealth) -> Value {
    let has_passed = health.status == "healthy" && health.failures == 0;
    let log = health.probed_at.iter().map(|at| {
        let at = time(Some(*at));
        json!({"Start": at, "End": at, "ExitCode": i32::from(!has_passed), "Output": health.output})
    });
    json!({"Status": health.status, "FailingStreak": health.failures, "Log": log.collect::<Vec<_>>()})
}

fn network_mode(container: &v1::HostContainer) -> &str {
    match container.interfaces.first() {
        Some(interface) => &interface.network,
        None => "host",
    }
}

fn networks(container: &v1::HostContainer) -> Map<String, Value> {
    let networks = container.interfaces.iter().map(|interface| {
        let shown = json!({
            "NetworkID": interface.network_id,
            "EndpointID": "",
            "IPAddress": interface.address,
            "IPPrefixLen": interface.prefix,
            "Gateway": interface.gateway,
            "MacAddress": interface.ethernet,
            "Aliases": [],
        });
        (interface.network.clone(), shown)
    });
    networks.collect()
}

fn mounts(container: &v1::HostContainer) -> Vec<Value> {
    let mounts = container.mounts.iter().map(|mount| {
        let mut shown = json!({
            "Type": mount.kind,
            "Source": mount.source,
            "Destination": mount.target,
            "Mode": "",
            "RW": !mount.read_only,
            "Propagation": "",
        });
        if mount.kind == "volume" {
            shown["Name"] = mount.name.clone().into();
            shown["Driver"] = "local".into();
        }
        shown
    });
    mounts.collect()
}

fn now() -> u64 {
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    u64::try_from(now.unwrap_or_default().as_millis()).unwrap_or(u64::MAX)
}

/// Returns the state in words. `now` is in milliseconds since the Unix epoch.
fn status(container: &v1::HostContainer, now: u64) -> String {
    let since =
        |at: Option<u64>| words(Duration::from_millis(now.saturating_sub(at.unwrap_or(now))));
    match (&container.process, &container.exit) {
        (Some(_), _) => {
            let health = match container
                .health
                .as_ref()
                .map(|health| health.status.as_str())
            {
                None => String::new(),
                Some("starting") => " (health: starting)".to_owned(),
                Some(status) => format!(" ({status})"),
            };
            format!("Up {}{health}", since(container.started_at))
        }
        (None, Some(exit)) => format!("Exited ({}) {} ago", exit.code, since(container.ended_at)),
        (None, None) => "Created".to_owned(),
    }
}

/// Returns a duration as the docker command does.
fn words(duration: Duration) -> String {
    const MINUTE: u64 = 60;
    const HOUR: u64 = 60 * MINUTE;
    const DAY: u64 = 24 * HOUR;
    let seconds = duration.as_secs();
    match seconds {
        0 => "Less than a second".to_owned(),
        1 => "1 second".to_owned(),
        _ if seconds < MINUTE => format!("{seconds} seconds"),
        _ if seconds < 2 * MINUTE => "About a minute".to_owned(),
        _ if seconds < HOUR => format!("{} minutes", seconds / MINUTE),
        _ if seconds < 2 * HOUR => "About an hour".to_owned(),
        _ if seconds < 2 * DAY => format!("{} hours", seconds / HOUR),
        _ if seconds < 14 * DAY => format!("{} days", seconds / DAY),
        _ if seconds < 60 * DAY => format!("{} weeks", seconds / DAY / 7),
        _ if seconds < 730 * DAY => format!("{} months", seconds / DAY / 30),
        _ => format!("{} years", seconds / DAY / 365),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_state_has_a_time() {
        let now = 1_700_000_000_000;
        let mut container = v1::HostContainer::default();
        assert_eq!(
            (state(&container), &*status(&container, now)),
            ("created", "Created")
        );
        container.process = Some(7);
        container.started_at = Some(now - 300_000);
        assert_eq!(
            (state(&container), &*status(&container, now)),
            ("running", "Up 5 minutes")
        );
        container.process = None;
        container.exit = Some(v1::HostContainerExit {
            code: 3,
            ..Default::default()
        });
        container.ended_at = Some(now - 2_000);
        assert_eq!(status(&container, now), "Exited (3) 2 seconds ago");
    }

    #[test]
    fn go_clients_can_read_a_container_without_anything() {
        let shown = inspected(&v1::HostContainer::default());
        assert_eq!(shown["State"]["StartedAt"], NO_TIME);
        assert_eq!(shown["HostConfig"]["NetworkMode"], "host");
        assert_eq!(shown["NetworkSettings"]["Networks"], json!({}));
    }
}
