//! An update of `web` passes its health check, and responds to every visitor with an error. It is rolled back as
//! `status` advises.

use std::net::{IpAddr, Ipv4Addr};

use anyhow::{Context, Result};

use super::{Fault, Strike, Undo, Victim, undo};
use crate::{
    lab::{HOSTS, Http, shell, until},
    run::{Run, clients::requests::Entry, next_steps::ListedProblem, record::Invariant},
};

pub(in crate::run) const FAULT: Fault = Fault {
    name: "broken-release",
    victim: Victim::Cluster,
    restarts: true,
    inject,
};

/// The last bytes of further addresses of this process. The errors of a single client are no problem of a site.
const VISITORS: [u8; 3] = [2, 3, 4];

fn inject<'a>(strike: &'a Strike<'a>) -> Result<Option<Undo<'a>>> {
    let run = strike.run;
    let visitors = visitors(run, strike.choice % HOSTS)?;
    run.lab.machines[0].sh("muster service update -d --env-add BROKEN=1 web")?;
    let listed = until(250, || {
        for visitor in &visitors {
            drop(Entry::Route.request(visitor));
        }
        ListedProblem::find(run, strike.host, "web", Some("route-failing"))
    });
    let problem = listed.context(Invariant::Observation)?;
    undo(move || problem.follow("rollback"))
}

/// Returns clients of a host's routes, each with its own address.
fn visitors(run: &Run, host: usize) -> Result<Vec<Http>> {
    let [a, b, c, _] = run.lab.address().octets();
    let entry = (run.lab.hosts.address(host), 0).into();
    let mut visitors = Vec::new();
    for last in VISITORS {
        let address = IpAddr::from(Ipv4Addr::new(a, b, c, last));
        // The lab has a network namespace of its own.
        shell(r#"ip address replace "$1" dev lo"#, &[&address.to_string()])?;
        let http = &run.lab.http;
        visitors
            .push(http.with(|builder| builder.resolve("web.test", entry).local_address(address))?);
    }
    Ok(visitors)
}
