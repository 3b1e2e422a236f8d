//! The services of a run, and what acknowledged commands have requested for them.

use std::{collections::BTreeMap, fs};

use anyhow::Result;

use super::{Run, clients::witness};
use crate::lab::{HOSTS, Registry, lock};

pub(super) const SCHEDULE: &str = "minutely";

#[derive(Clone, Copy, Debug)]
pub(super) struct DesiredService {
    pub replicas: usize,
    pub version: u32,
}

#[derive(Clone, Debug, Default)]
pub(super) struct DesiredState {
    pub services: BTreeMap<&'static str, DesiredService>,
    pub has_routes: bool,
}

impl Run {
    pub(super) fn service(&self, name: &str) -> DesiredService {
        lock(&self.desired).services[name]
    }

    pub(super) fn expect(&self, name: &'static str, replicas: usize, version: u32) {
        lock(&self.desired)
            .services
            .insert(name, DesiredService { replicas, version });
    }

    pub(super) fn database_host(&self) -> Option<usize> {
        self.lab.machines.iter().position(|machine| {
            machine
                .processes()
                .iter()
                .any(|process| process.is_of("db"))
        })
    }
}

/// Creates the services that the released version can run too.
pub(super) fn create(run: &Run) -> Result<()> {
    // An update that a fault disturbs continues, so its result is known.
    const UPDATES: &str = "--update-failure-action continue --rollback-failure-action continue \
                           --update-monitor 0s --rollback-monitor 0s --update-parallelism 2";
    const NGINX: &str = "--health-http 80/ --stop-signal SIGQUIT";
    let manager = &run.lab.machines[0];
    run.lab.registry.push(1)?;
    manager.sh("muster network create app")?;
    let services = [
        ("api", 3, "--replicas 3 --network app"),
        ("web", 3, "--replicas 3 --network app -p 8000:80"),
        (
            "edge",
            HOSTS,
            "--mode global -p published=8001,target=80,mode=host",
        ),
        ("single", 1, "--on-isolation stop"),
        ("register", 0, "--replicas 0 --label value=0"),
        ("db", 1, "-p 6379:6379 --mount source=rows,target=/data"),
    ];
    for (name, replicas, flags) in services {
        let (health, program) = if name == "db" {
            ("--health-tcp 6379", "database")
        } else {
            (NGINX, "web")
        };
        let image = Registry::image(1);
        manager.sh(&format!(
            "muster service create -d --name {name} {UPDATES} {health} {flags} {image} {program} \
             {name}"
        ))?;
        run.expect(name, replicas, 1);
    }
    Ok(())
}

/// Adds routes, a stack, a schedule and a backup store.
pub(super) fn extend(run: &Run) -> Result<()> {
    let manager = &run.lab.machines[0];
    let dir = run.lab.hosts.dir();
    fs::write(dir.join("compose.yml"), include_str!("compose.yml"))?;
    fs::create_dir(dir.join("backups"))?;
    manager.sh("muster service update -d --route-add web.test:80,tls=local web")?;
    manager.sh(&deploy(1))?;
    run.expect("site_pages", 2, 1);
    manager.sh(&format!(
        "muster service create -d --schedule '* * * * *' --restart-condition on-failure {}",
        witness::job(run, SCHEDULE)
    ))?;
    manager.sh(r#"muster backup-store add store "$(realpath ~/../backups)""#)?;
    lock(&run.desired).has_routes = true;
    Ok(())
}

pub(super) fn deploy(version: u32) -> String {
    format!(
        "cd ~/..; echo {version} >token; VERSION={version} muster stack deploy -c compose.yml site"
    )
}
