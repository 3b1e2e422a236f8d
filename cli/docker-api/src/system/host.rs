//! This host as Muster sees it, for hosts without Docker Engine.

use muster_proto::v1;
use serde_json::{Map, Value, json};

use crate::{api::Api, error::ApiError, version::VERSION};

const KERNEL: &str = "/proc/sys/kernel/osrelease";
const SYSTEM: &str = "/etc/os-release";
const MEMORY: &str = "/proc/meminfo";

/// Returns the daemon's view of this host.
pub(super) async fn own_info(api: &Api) -> Result<v1::InfoResponse, tonic::Status> {
    Ok(api
        .local()
        .info(v1::InfoRequest::default())
        .await?
        .into_inner())
}

/// Returns the CPU architecture as Go names it.
pub(super) fn go_arch() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

pub(super) async fn kernel() -> String {
    read(KERNEL).await.trim().to_owned()
}

/// Returns the content of a file. Empty if the host has none.
async fn read(path: &str) -> String {
    tokio::fs::read_to_string(path).await.unwrap_or_default()
}

pub(super) async fn describe(api: &Api) -> Result<Map<String, Value>, ApiError> {
    let host = own_info(api).await?;
    let images = api.images().list(v1::ListImagesRequest {}).await;
    let images = images.map_or(0, |response| response.into_inner().images.len());
    let containers = api
        .host_engine()
        .list(v1::ListHostContainersRequest::default())
        .await;
    let containers =
        containers.map_or_else(|_| Vec::new(), |response| response.into_inner().containers);
    let running = containers
        .iter()
        .filter(|container| container.process.is_some())
        .count();
    let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    let own = api.daemon.membership();
    let mut warnings = host.engine_problems;
    warnings.extend(
        host.engine_unavailable
            .map(|why| format!("this node runs no tasks yet: {why}")),
    );
    let info = json!({
        "ID": own.map(|own| own.node_id.to_string()).unwrap_or_default(),
        "Name": host.hostname,
        "ServerVersion": VERSION,
        "Containers": containers.len(),
        "ContainersRunning": running,
        "ContainersPaused": 0,
        "ContainersStopped": containers.len() - running,
        "Images": images,
        "NCPU": cores,
        "MemTotal": memory(&read(MEMORY).await),
        "OSType": "linux",
        "Architecture": std::env::consts::ARCH,
        "OperatingSystem": system(&read(SYSTEM).await),
        "KernelVersion": kernel().await,
        "DockerRootDir": host.data_dir,
        "Driver": host.engine,
        "DriverStatus": [["Muster", host.version]],
        "IndexServerAddress": "https://index.docker.io/v1/",
        "ExperimentalBuild": false,
        "Labels": [],
        "SecurityOptions": [],
        "Plugins": {"Volume": ["local"], "Network": ["bridge", "overlay"], "Authorization": [], "Log": []},
        "Warnings": warnings,
    });
    match info {
        Value::Object(info) => Ok(info),
        _ => Ok(Map::new()),
    }
}

/// Returns the name of the operating system.
fn system(release: &str) -> &str {
    let name = release
        .lines()
        .find_map(|line| line.strip_prefix("PRETTY_NAME="));
    name.map_or("Linux", |name| name.trim_matches('"'))
}

/// Returns the size of the memory in bytes.
fn memory(info: &str) -> u64 {
    let total = info.lines().find_map(|line| line.strip_prefix("MemTotal:"));
    let kib = total.and_then(|total| {
        total
            .trim()
            .trim_end_matches("kB")
            .trim()
            .parse::<u64>()
            .ok()
    });
    kib.unwrap_or_default().saturating_mul(1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_of_the_system_are_read() {
        assert_eq!(
            system("ID=x\nPRETTY_NAME=\"Debian GNU/Linux 13 (trixie)\"\n"),
            "Debian GNU/Linux 13 (trixie)"
        );
        assert_eq!(system(""), "Linux");
        assert_eq!(
            memory("MemTotal:       16384 kB\nMemFree: 1 kB\n"),
            16_777_216
        );
        assert_eq!(memory("MemTotal: many"), 0);
    }
}
