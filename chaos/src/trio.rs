//! Three managers as processes. They use loopback addresses or, for network faults, hosts of their
//! own.

use std::{path::Path, sync::Arc, time::Duration};

use anyhow::{Context, bail};
use muster_lab::hosts::{self, Hosts};
use muster_processes::Loopback;
use nix::sys::signal::Signal;
use tokio::time::Instant;

use crate::{
    cli::MusterCli,
    daemon::Manager,
    fault::{Fault, FaultKind, InjectedFault},
};

pub(crate) const MANAGERS: usize = 3;
const NO_HOSTS: &str = "a fault of the network needs hosts";

pub(crate) struct ManagerGroup {
    managers: Vec<Manager>,
    hosts: Option<Hosts>,
}

impl ManagerGroup {
    pub(crate) fn new(dir: &Path, binary: &Path, kind: FaultKind) -> anyhow::Result<Self> {
        let hosts = match kind {
            FaultKind::Kill | FaultKind::Pause => None,
            FaultKind::Partition => {
                hosts::present()
                    .map_err(anyhow::Error::msg)
                    .context("it needs hosts of its own")?;
                Some(Hosts::make(MANAGERS))
            }
        };
        let network = Loopback::random();
        let manager = |number: usize| {
            let place = match &hosts {
                None => network.place(number),
                Some(hosts) => hosts.place(number),
            };
            let dir = dir.join(format!("manager{}", number + 1));
            Manager::new(binary, &dir, place)
        };
        Ok(Self {
            managers: (0..MANAGERS).map(manager).collect(),
            hosts,
        })
    }

    /// Starts all managers and forms one cluster.
    pub(crate) async fn form(&mut self) -> anyhow::Result<()> {
        let (first, others) = self.managers.split_first_mut().context("no managers")?;
        first.daemon.start()?;
        first.repeat(&["init"], Instant::now()).await?;
        let address = first.daemon.address().to_string();
        for other in others {
            let token = ["join-token", "--quiet", "manager"];
            let token = first.muster.query(&token).await?;
            other.daemon.start()?;
            let join = ["join", "--token", token.trim(), &address];
            other.repeat(&join, Instant::now()).await?;
        }
        Ok(())
    }

    pub(crate) fn endpoints(&self) -> Arc<[MusterCli]> {
        let endpoints = self.managers.iter().map(|manager| manager.muster.clone());
        endpoints.collect()
    }

    pub(crate) fn panics(&self) -> Vec<String> {
        self.managers.iter().flat_map(Manager::panics).collect()
    }

    pub(crate) fn strike(&mut self, strike: InjectedFault) -> anyhow::Result<()> {
        let number = strike.manager;
        let others = (0..MANAGERS).filter(|other| *other != number);
        let manager = &mut self.managers[number];
        match (strike.fault, &self.hosts) {
            (Fault::Kill, _) => manager.kill()?,
            (Fault::Pause, _) => manager.daemon.signal(Signal::SIGSTOP)?,
            (Fault::Cut, Some(hosts)) => hosts.cut(number),
            (Fault::Deaf, Some(hosts)) => others.for_each(|other| hosts.deafen(number, other)),
            (Fault::Mute, Some(hosts)) => others.for_each(|other| hosts.deafen(other, number)),
            (Fault::Cut | Fault::Deaf | Fault::Mute, None) => bail!(NO_HOSTS),
        }
        Ok(())
    }

    pub(crate) fn heal(&mut self, strike: InjectedFault) -> anyhow::Result<()> {
        let manager = &mut self.managers[strike.manager];
        match (strike.fault, &self.hosts) {
            (Fault::Kill, _) => manager.daemon.start()?,
            (Fault::Pause, _) => manager.daemon.signal(Signal::SIGCONT)?,
            (Fault::Cut, Some(hosts)) => hosts.heal(strike.manager),
            (Fault::Deaf | Fault::Mute, Some(hosts)) => {
                (0..MANAGERS).for_each(|host| hosts.undeafen(host))
            }
            (Fault::Cut | Fault::Deaf | Fault::Mute, None) => bail!(NO_HOSTS),
        }
        Ok(())
    }

    /// Waits until every manager responds to a query that needs a leader, and returns the time that
    /// this took.
    pub(crate) async fn ready(&mut self) -> anyhow::Result<Duration> {
        let begun = Instant::now();
        for manager in &mut self.managers {
            manager.ready(begun).await?;
        }
        Ok(begun.elapsed())
    }

    pub(crate) fn kill_all(&mut self) -> anyhow::Result<()> {
        self.managers.iter_mut().try_for_each(Manager::kill)
    }
}
