//! Runs the probes of a switch, while Swarm still serves.
//!
//! A probe is a job in Muster that idles in the image of one service, with that service's placement and reservations.
//! It shows that the nodes have room for the service, and makes them pull its image, so the pull is not part of the
//! downtime. All probes are removed before the switch continues, because the services need their reservations.

use std::{collections::BTreeMap, time::Duration};

use muster_proto::v1::{self, service_request::Request};
use muster_types::{pin::digest_of, service::ServiceSpec};

use super::{
    copy,
    plan::switch::{ImageProbe, SwitchPlan},
    survey::{PROBE_PREFIX, muster_services},
    wait,
};
use crate::{connect::Daemon, error::Error, response, view::TaskView};

/// Minimum timeout for the pulls, and the timeout for the removal of the probes. Neither is part of the downtime.
const TIMEOUT_MIN: Duration = Duration::from_secs(120);

/// Checks with a dry run that the managers admit the services, and that the nodes have a place for all probes at once.
pub(super) async fn check(daemon: &Daemon, plan: &SwitchPlan) -> Result<(), Error> {
    let mut requests = Vec::new();
    for probe in &plan.probes {
        let spec = ServiceSpec {
            name: preview_name(probe),
            ..probe.spec.clone()
        };
        requests.push(create_request(&spec));
    }
    // The services are previewed as held copies under other names, so they are admitted but not placed.
    for (number, start) in plan.starts.iter().enumerate() {
        let mut spec = start.spec.clone().held();
        spec.name = format!("{PROBE_PREFIX}{number}");
        // The aliases would conflict with those of the imported service.
        for network in &mut spec.task.networks {
            network.aliases.clear();
        }
        requests.push(create_request(&spec));
    }
    let request = v1::PreviewServicesRequest { requests };
    let response = daemon
        .control()
        .preview_services(request)
        .await?
        .into_inner();
    let preview = response
        .preview
        .ok_or_else(|| response::missing("the preview"))?;
    for probe in &plan.probes {
        probe
            .check_preview(&preview_name(probe), &preview)
            .map_err(Error::Failed)?;
    }
    Ok(())
}

/// Returns the name of a probe in the dry run. A killed command may have left a probe under its real name.
fn preview_name(probe: &ImageProbe) -> String {
    format!("{}-0", probe.spec.name)
}

fn create_request(spec: &ServiceSpec) -> v1::ServiceRequest {
    let create = v1::CreateServiceRequest {
        spec: Some(spec.into()),
        login: None,
    };
    v1::ServiceRequest {
        request: Some(Request::Create(create)),
    }
}

/// Runs the probes, and returns the digest of each service's image by the service's name. The probes are removed even
/// if they fail.
pub(super) async fn pull(
    daemon: &Daemon,
    probes: &[ImageProbe],
    timeout: Duration,
) -> Result<BTreeMap<String, String>, Error> {
    let outcome = start(daemon, probes, timeout.max(TIMEOUT_MIN)).await;
    let removal = remove(daemon).await;
    let digests = outcome?;
    removal?;
    Ok(digests)
}

/// Creates the probes, and waits until enough of their tasks run.
async fn start(
    daemon: &Daemon,
    probes: &[ImageProbe],
    timeout: Duration,
) -> Result<BTreeMap<String, String>, Error> {
    let mut digests = BTreeMap::new();
    for probe in probes {
        copy::create(daemon, &probe.spec).await?;
        let created = daemon.service(&probe.spec.name).await?;
        if let Some(digest) = digest_of(&created.spec.task.container) {
            digests.insert(probe.service.clone(), digest);
        }
    }
    wait(timeout, async || {
        let tasks = daemon.tasks(v1::ListTasksRequest::default()).await?;
        // All probes are checked, so one that has failed ends the wait even if an earlier one is still pulling.
        let mut first_reason = None;
        for probe in probes {
            let reason = probe.progress(&tasks).map_err(Error::Failed)?;
            first_reason = first_reason.or(reason);
        }
        Ok(first_reason)
    })
    .await?;
    Ok(digests)
}

/// Removes all probes, and waits until they have given back their reservations.
pub(super) async fn remove(daemon: &Daemon) -> Result<(), Error> {
    for service in muster_services(daemon).await? {
        if service.spec.name.starts_with(PROBE_PREFIX) {
            let request = v1::RemoveServiceRequest { id: service.id };
            daemon.control().remove_service(request).await?;
        }
    }
    wait_until_stopped(daemon, TIMEOUT_MIN, |task| {
        task.service_name.starts_with(PROBE_PREFIX) && !task.node_is_down
    })
    .await
}

/// Waits until all of Muster's tasks for which `is_awaited` returns `true` have stopped.
pub(super) async fn wait_until_stopped(
    daemon: &Daemon,
    timeout: Duration,
    is_awaited: impl Fn(&TaskView) -> bool,
) -> Result<(), Error> {
    wait(timeout, async || {
        let tasks = daemon.tasks(v1::ListTasksRequest::default()).await?;
        let unstopped = tasks.iter().find(|task| {
            is_awaited(task) && task.node_id.is_some() && !task.status.state.is_final()
        });
        Ok(unstopped.map(|task| {
            let name = task.name();
            format!("task {name} has not stopped; check its node, and repeat the command")
        }))
    })
    .await
}
