//! An overlay network of Docker Swarm on the same engines, with a container on each host.

use std::{net::IpAddr, process::Command};

use anyhow::{Context, ensure};
use muster_chaos::hosts::Hosts;
use muster_tests::host_engine::HostEngine;

use super::endpoints::Namespace;

const NETWORK: &str = "swarm";

pub(super) struct Overlay {
    pub(super) client: Namespace,
    pub(super) server: Namespace,
    /// The server's.
    pub(super) address: IpAddr,
}

impl Overlay {
    pub(super) fn make(
        hosts: &Hosts,
        engines: &[HostEngine; 2],
        image: &str,
    ) -> anyhow::Result<Self> {
        let [manager, worker] = engines;
        let [first, second] = [0, 1].map(|host| hosts.address(host).to_string());
        docker(manager, &["swarm", "init", "--advertise-addr", &first])?;
        let token = docker(manager, &["swarm", "join-token", "--quiet", "worker"])?;
        let join = ["swarm", "join", "--advertise-addr", &second, "--token"];
        docker(worker, &[&join[..], &[&token, &first]].concat())?;
        let create = ["network", "create", "--driver", "overlay", "--attachable"];
        docker(manager, &[&create[..], &[NETWORK]].concat())?;
        let run = |engine| docker(engine, &["run", "--detach", "--network", NETWORK, image]);
        let (client, server) = (run(manager)?, run(worker)?);
        let format = format!("{{{{.NetworkSettings.Networks.{NETWORK}.IPAddress}}}}");
        let address = docker(worker, &["inspect", "--format", &format, &server])?;
        Ok(Self {
            client: Namespace::of_container(manager, &client)?,
            server: Namespace::of_container(worker, &server)?,
            address: address.parse()?,
        })
    }
}

/// Runs Docker's command line against the engine of a test host.
pub(super) fn docker(engine: &HostEngine, args: &[&str]) -> anyhow::Result<String> {
    let ran = Command::new("docker")
        .arg("--host")
        .arg(format!("unix://{}", engine.socket().display()))
        .args(args)
        .output()
        .context("Docker's command line is needed")?;
    ensure!(
        ran.status.success(),
        "docker {}: {}",
        args.join(" "),
        String::from_utf8_lossy(&ran.stderr)
    );
    Ok(String::from_utf8(ran.stdout)?.trim().to_owned())
}
