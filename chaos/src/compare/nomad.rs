//! Nomad on the lab's machines: its configuration, its jobs and its HTTP API.
//! Every machine is a client, and the managers' machines are also servers.

use std::{
    fs::{self, Permissions},
    os::unix::fs::PermissionsExt,
    path::PathBuf,
};

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use crate::lab::{HOSTS, Http, Lab, MANAGERS, until};

/// The image's `tiny` for a task that shares the host's ports and files. `$0` is the file that names the task.
const TINY: &str = "trap 'kill $!; exit 0' TERM; : >$0; httpd -f -p 127.0.0.1:0 -c $0 & wait";
/// These read only the host. Others query Consul, Vault and the metadata addresses of clouds.
const FINGERPRINTS: &str = "arch,cgroup,cpu,host,memory,network,nomad,signal,storage";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NomadSettings {
    Default,
    Tuned,
}

impl NomadSettings {
    pub(super) fn waits(self) -> &'static str {
        match self {
            Self::Default => {
                "a heartbeat of 10 to 20 s and a grace of 10 s, or 300 s after an election; \
                 in an update, 5 s after each batch"
            }
            Self::Tuned => {
                "a heartbeat of 0.25 to 0.5 s and a grace of 4 s, or 8 s after an election; \
                 in an update, only the start of each batch"
            }
        }
    }

    fn agent(self, addresses: &[String], host: usize) -> Value {
        let servers = &addresses[..MANAGERS];
        // An agent probes Consul even without discovery, so it gets a socket that does not exist.
        // Some virtual machines report no CPU frequency.
        let mut agent = json!({"data_dir": "/var/lib/nomad", "bind_addr": addresses[host],
            "disable_update_check": true,
            "consul": {"address": "unix:///var/lib/nomad/no-consul.sock", "auto_advertise": false,
                "server_auto_join": false, "client_auto_join": false},
            "plugin": {"raw_exec": {"config": {"enabled": true}}},
            "client": {"enabled": true, "servers": servers, "network_interface": "lo", "cpu_total_compute": 4000,
                "options": {"driver.allowlist": "raw_exec", "fingerprint.allowlist": FINGERPRINTS}}});
        let mut server = json!({"enabled": true, "bootstrap_expect": MANAGERS,
            "server_join": {"retry_join": servers, "retry_interval": "1s"}});
        if self == Self::Tuned {
            server["min_heartbeat_ttl"] = json!("250ms");
            // With 3.5 s, the cut of 2 s replaces tasks.
            server["heartbeat_grace"] = json!("4s");
            // Clients must drop their connections to a lost leader and retry within this time.
            server["failover_heartbeat_ttl"] = json!("8s");
            agent["rpc"] = json!({"keep_alive_interval": "1s", "connection_write_timeout": "5s"});
        }
        if host < MANAGERS {
            agent["server"] = server;
        }
        agent
    }
}

#[derive(Clone, Debug)]
pub(super) struct NomadCluster {
    settings: NomadSettings,
    http: Http,
    addresses: Vec<String>,
    /// The lab's directory, which all machines see.
    dir: PathBuf,
}

impl NomadCluster {
    pub(super) fn new(lab: &Lab, settings: NomadSettings) -> Result<Self> {
        Ok(Self {
            settings,
            // It keeps its connections, as the client of Docker's API does.
            http: lab.http.with(|builder| builder)?,
            addresses: (0..HOSTS)
                .map(|host| lab.hosts.address(host).to_string())
                .collect(),
            dir: lab.hosts.dir().to_path_buf(),
        })
    }

    /// Writes the configuration of each agent, and returns the program that a machine runs as its daemon.
    pub(super) fn install(&self, lab: &Lab) -> Result<PathBuf> {
        for machine in &lab.machines {
            let agent = self.settings.agent(&self.addresses, machine.index);
            fs::write(
                self.dir.join(format!("nomad-{}.json", machine.name)),
                agent.to_string(),
            )?;
        }
        let program = self.dir.join("nomad.sh");
        fs::write(&program, include_str!("nomad.sh"))?;
        fs::set_permissions(&program, Permissions::from_mode(0o755))?;
        Ok(program)
    }

    fn url(&self, host: usize, path: &str) -> String {
        format!("http://{}:4646/v1/{path}", self.addresses[host])
    }

    fn get(&self, path: &str) -> Result<Value> {
        Ok(serde_json::from_str(&self.http.get(&self.url(0, path))?)?)
    }

    pub(super) fn check_nodes(&self) -> Result<()> {
        let ready = count(&self.get("nodes")?, |node| {
            node["Status"] == "ready" && node["Drivers"]["raw_exec"]["Healthy"] == true
        });
        ensure!(ready == HOSTS, "not all nodes are ready");
        let raft = self.get("operator/raft/configuration")?;
        let voters = count(&raft["Servers"], |server| server["Voter"] == true);
        ensure!(voters == MANAGERS, "not all servers vote");
        Ok(())
    }

    pub(super) fn leader(&self) -> Result<usize> {
        let leader = self.get("status/leader")?;
        let (leader, _) = leader
            .as_str()
            .and_then(|leader| leader.split_once(':'))
            .context("no node leads")?;
        self.addresses
            .iter()
            .position(|address| address == leader)
            .context("an unknown host leads")
    }

    /// Creates or updates a job through the agent of a host.
    pub(super) fn submit(
        &self,
        host: usize,
        name: &str,
        replicas: usize,
        version: usize,
    ) -> Result<()> {
        let is_tuned = self.settings == NomadSettings::Tuned;
        let monitor: u64 = if is_tuned { 0 } else { 5_000_000_000 };
        let bin = self.dir.join("layer/bin");
        let file = format!("./tmp/{name}@{version}.conf");
        let task = json!({"Name": "tiny", "Driver": "raw_exec", "KillSignal": "SIGTERM",
            "Config": {"command": bin.join("sh"), "args": ["-c", TINY, file]},
            "Env": {"PATH": bin}, "Resources": {"CPU": 20, "MemoryMB": 32},
            "LogConfig": {"Disabled": is_tuned, "MaxFiles": 1, "MaxFileSizeMB": 1}});
        let group = json!({"Name": name, "Count": replicas, "Tasks": [task],
            "Spreads": [{"Attribute": "${node.unique.id}", "Weight": 100}],
            "EphemeralDisk": {"SizeMB": 10}, "RestartPolicy": {"Delay": 0},
            "Update": {"MaxParallel": 5, "HealthCheck": "task_states", "MinHealthyTime": monitor}});
        let job = json!({"Job": {"ID": name, "TaskGroups": [group]}});
        let request = self.http.client.post(self.url(host, "jobs"));
        self.http.send(request.body(job.to_string())).map(drop)
    }

    /// Waits until the deployment of a job's latest version has succeeded.
    pub(super) fn wait_for_deployment(&self, name: &str) -> Result<()> {
        let job = self.get(&format!("job/{name}"))?;
        until(50, || {
            let deployment = self.get(&format!("job/{name}/deployment"))?;
            ensure!(
                deployment["Status"] == "successful" && deployment["JobVersion"] == job["Version"],
                "the deployment of {name} does not complete"
            );
            Ok(())
        })
    }

    /// Removes the only job that has tasks, and the directories of those.
    pub(super) fn remove(&self, name: &str) -> Result<()> {
        let url = self.url(0, &format!("job/{name}?purge=true"));
        self.http.send(self.http.client.delete(url))?;
        until(200, || -> Result<()> {
            let live = count(&self.get("allocations")?, |allocation| {
                matches!(
                    allocation["ClientStatus"].as_str(),
                    Some("pending" | "running")
                )
            });
            ensure!(live == 0, "{live} tasks of {name} do not stop");
            (0..HOSTS).try_for_each(|host| self.http.get(&self.url(host, "client/gc")).map(drop))
        })
    }
}

fn count(list: &Value, matches: impl Fn(&Value) -> bool) -> usize {
    list.as_array()
        .into_iter()
        .flatten()
        .filter(|item| matches(item))
        .count()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_agent_checks_for_updates_or_discovers_services() {
        let addresses = vec!["192.0.2.1".to_owned(); HOSTS];
        for settings in [NomadSettings::Default, NomadSettings::Tuned] {
            for host in 0..HOSTS {
                let agent = settings.agent(&addresses, host);
                assert_eq!(agent["disable_update_check"], json!(true));
                for key in ["auto_advertise", "server_auto_join", "client_auto_join"] {
                    assert_eq!(agent["consul"][key], json!(false));
                }
                let allowed = agent["client"]["options"]["fingerprint.allowlist"]
                    .as_str()
                    .unwrap();
                // An empty list allows all.
                assert!(!allowed.is_empty());
                for remote in ["env_", "consul", "vault"] {
                    assert!(!allowed.contains(remote), "{allowed}");
                }
            }
        }
    }
}
