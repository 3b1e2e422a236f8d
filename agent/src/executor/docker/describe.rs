//! Describes the engine: its resources, its health and its known problems.

use bollard::models::{SystemInfo, SystemInfoCgroupDriverEnum};
use muster_types::{
    lock::MutexExt,
    node::EngineHealth,
    resources::{NANO_CPUS_PER_CORE, Resources},
};
use tokio::time::timeout;

use super::{DESCRIBE_MAX, Docker, client, failure};
use crate::executor::{EngineDescription, Result};

/// Ranges of versions, first and last, in which the engine kills a container immediately if the
/// client of a stop request disconnects. The bug is fixed in 23.0.7 and 24.0.3 by "don't cancel
/// container stop when cancelling context".
const KILL_ON_LOST_STOP: [([u32; 3], [u32; 3]); 2] =
    [([23, 0, 0], [23, 0, 6]), ([24, 0, 0], [24, 0, 2])];

impl Docker {
    /// Checks that an engine responds on the socket, to choose an executor.
    pub async fn ping(&self) -> Result<()> {
        let silence = || client::silent(&self.options.socket, DESCRIBE_MAX);
        timeout(DESCRIBE_MAX, self.client())
            .await
            .unwrap_or_else(|_| Err(silence()))
            .map(drop)
    }

    pub(super) async fn query_description(&self) -> EngineDescription {
        // The creation of a client already shows that the engine responds.
        let client = match timeout(DESCRIBE_MAX, self.client()).await {
            Ok(Ok(client)) => client,
            Ok(Err(error)) => {
                return self.described(EngineHealth::Unavailable(error.into_reason()));
            }
            Err(_) => {
                let silence = client::silent(&self.options.socket, DESCRIBE_MAX);
                return self.described(EngineHealth::Unavailable(silence.into_reason()));
            }
        };
        match timeout(DESCRIBE_MAX, client.info()).await {
            Ok(Ok(engine)) => {
                *self.cgroup_parent.locked() = cgroup_parent(&engine);
                let mut description = description(engine);
                let problem = self.own_rules.problem().await;
                description.problems.extend(problem);
                *self.described.locked() = description.clone();
                description
            }
            Ok(Err(error)) => self.described(EngineHealth::Unavailable(
                failure::of_engine(error).into_reason(),
            )),
            // An engine that starts many containers is slow to count them, but it is available.
            Err(_) => self.described(EngineHealth::Ok),
        }
    }

    /// Returns the last description with the given health.
    fn described(&self, health: EngineHealth) -> EngineDescription {
        let mut known = self.described.locked();
        known.health = health;
        known.clone()
    }

    /// Returns the CPU limit for a container, reduced to the host's cores. The engine rejects a
    /// higher limit, although it would have no effect. If the limit exceeds the known number of
    /// cores, the engine is queried again: the host may have gained cores, or the engine may not have
    /// responded before.
    pub(super) async fn cpu_limit(&self, nano_cpus: u64) -> u64 {
        let known = self.described.locked().resources.nano_cpus;
        let host = if nano_cpus > known {
            self.query_description().await.resources.nano_cpus
        } else {
            known
        };
        if host == 0 {
            nano_cpus
        } else {
            nano_cpus.min(host)
        }
    }
}

/// With systemd, the engine's default is the slice of the host's services, which must get no limit. The engine's API
/// does not show whether its operator has chosen another.
fn cgroup_parent(engine: &SystemInfo) -> Option<String> {
    let configured = || {
        let settings = std::fs::read("/etc/docker/daemon.json").ok()?;
        serde_json::from_slice::<serde_json::Value>(&settings)
            .ok()?
            .get("cgroup-parent")
            .cloned()
    };
    // A slice without this unit would stop its containers at the start of a shutdown.
    let has_unit = ["/etc", "/lib"].iter().any(|root| {
        std::path::Path::new(root)
            .join("systemd/system/muster.slice")
            .exists()
    });
    (has_unit
        && engine.cgroup_driver == Some(SystemInfoCgroupDriverEnum::SYSTEMD)
        && configured().is_none())
    .then(|| "muster.slice".to_owned())
}

fn description(engine: SystemInfo) -> EngineDescription {
    let positive = |value: Option<i64>| value.and_then(|v| u64::try_from(v).ok()).unwrap_or(0);
    let version = engine.server_version.unwrap_or_default();
    let mut problems = problems(&version, &engine.security_options.unwrap_or_default());
    for (is_supported, controller, repair) in [
        (
            engine.memory_limit,
            "memory",
            "add `cgroup_enable=memory` to the kernel's command line",
        ),
        (
            engine.pids_limit,
            "pids",
            "use a kernel with CONFIG_CGROUP_PIDS, and mount or delegate the controller",
        ),
    ] {
        // The engine accepts such a limit, and discards it.
        if is_supported == Some(false) {
            problems.push(format!(
                "Docker Engine lacks the cgroup controller \"{controller}\", so containers run \
                 without that limit; {repair}"
            ));
        }
    }
    EngineDescription {
        name: Docker::NAME,
        version,
        os: engine.os_type.unwrap_or_default(),
        arch: engine.architecture.unwrap_or_default(),
        resources: Resources {
            nano_cpus: positive(engine.ncpu) * NANO_CPUS_PER_CORE,
            memory_bytes: positive(engine.mem_total),
        },
        labels: engine
            .labels
            .unwrap_or_default()
            .into_iter()
            .map(|label| match label.split_once('=') {
                Some((key, value)) => (key.to_owned(), value.to_owned()),
                None => (label, String::new()),
            })
            .collect(),
        health: EngineHealth::Ok,
        problems,
    }
}

fn problems(version: &str, security_options: &[String]) -> Vec<String> {
    let mut problems = Vec::new();
    // The option is `name=rootless`. Some versions append more values after a comma.
    if security_options
        .iter()
        .any(|option| option.split(',').any(|part| part == "name=rootless"))
    {
        problems.push(
            "Docker Engine runs rootless, so this host cannot connect to its containers: ports \
             published in ingress mode and health checks by HTTP or TCP do not work here, and \
             host ports below 1024 do not open; run Docker Engine as root, or keep such services \
             off this node with a constraint"
                .to_owned(),
        );
    }
    let [major, minor, patch] = numbers(version);
    if kills_on_lost_stop([major, minor, patch]) {
        problems.push(format!(
            "Docker Engine {major}.{minor}.{patch} kills containers at once if muster is \
             restarted while they stop; upgrade Docker Engine"
        ));
    }
    problems
}

/// Returns the first three numbers of a version. Distributions append their own suffixes, as in
/// `20.10.24+dfsg1`.
fn numbers(version: &str) -> [u32; 3] {
    let mut numbers = version
        .split(|c: char| !c.is_ascii_digit())
        .map(|number| number.parse().unwrap_or(0));
    [(); 3].map(|()| numbers.next().unwrap_or(0))
}

fn kills_on_lost_stop(version: [u32; 3]) -> bool {
    KILL_ON_LOST_STOP
        .iter()
        .any(|(first, last)| (*first..=*last).contains(&version))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_versions_that_kill_are_reported() {
        for version in [
            "23.0.0",
            "23.0.6",
            "24.0.0",
            "24.0.2",
            "24.0.2-rd",
            "23.0.1+azure-1",
        ] {
            assert!(kills_on_lost_stop(numbers(version)), "{version}");
        }
        for version in [
            "20.10.24+dfsg1",
            "23.0.7",
            "24.0.3",
            "24.0.10",
            "25.0.0",
            "29.2.1",
            "",
            "dev",
        ] {
            assert!(!kills_on_lost_stop(numbers(version)), "{version}");
        }
    }

    #[test]
    fn a_rootless_engine_says_what_does_not_work() {
        let options = |options: &[&str]| {
            options
                .iter()
                .map(|&option| option.to_owned())
                .collect::<Vec<_>>()
        };
        let found = problems(
            "28.5.2",
            &options(&[
                "name=seccomp,profile=builtin",
                "name=rootless",
                "name=cgroupns",
            ]),
        );
        assert!(
            found.len() == 1 && found[0].contains("rootless") && found[0].contains("below 1024"),
            "{found:?}"
        );
        assert_eq!(
            problems("28.5.2", &options(&["name=seccomp,profile=default"])),
            Vec::<String>::new()
        );
    }
}
