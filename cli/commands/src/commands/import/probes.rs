//! Runs the probes of a switch, which check the placement and pull the images while Swarm still serves.

use std::{collections::BTreeMap, time::Duration};

use muster_proto::v1::{self, service_request::Request};
use muster_types::{pin::digest_of, service::ServiceSpec};

use super::{
    copy,
    plan::switch::{ImageProbe, SwitchPlan},
    survey::{PROBE_PREFIX, own_services},
    wait,
};
use crate::{
    connect::Daemon,
    error::Error,
    object::{self, Task},
};

/// Least time for the pulls, and for the removal of the probes. Neither is part of the pause.
const TIMEOUT_MIN: Duration = Duration::from_secs(120);

/// Checks with a dry run that the managers admit the services, and that the nodes have a place for all probes at once.
pub(super) async fn check(daemon: &Daemon, plan: &SwitchPlan) -> Result<(), Error> {
    let probes = &plan.probes;
    // A killed command may have left probes under their real names.
    let name = |probe: &ImageProbe| format!("{}-0", probe.spec.name);
    let renamed = probes.iter().map(|probe| ServiceSpec {
        name: name(probe),
        ..probe.spec.clone()
    });
    let held = plan.starts.iter().enumerate().map(|(number, start)| {
        let mut spec = start.spec.clone().held();
        spec.name = format!("{PROBE_PREFIX}{number}");
        // The imported service has them.
        spec.task
            .networks
            .iter_mut()
            .for_each(|network| network.aliases.clear());
        spec
    });
    let requests = renamed.chain(held).map(|spec| {
        let create = v1::CreateServiceRequest {
            spec: Some((&spec).into()),
            login: None,
        };
        v1::ServiceRequest {
            request: Some(Request::Create(create)),
        }
    });
    let request = v1::PreviewServicesRequest {
        requests: requests.collect(),
    };
    let response = daemon.control().preview_services(request).await;
    let found = response?.into_inner().preview;
    let found = found.ok_or_else(|| object::missing("the preview"))?;
    let check = |probe: &ImageProbe| probe.check_preview(&name(probe), &found);
    probes.iter().try_for_each(check).map_err(Error::Failed)
}

/// Returns the digest of each service's image. The probes are gone afterwards.
pub(super) async fn pull(
    daemon: &Daemon,
    probes: &[ImageProbe],
    timeout: Duration,
) -> Result<BTreeMap<String, String>, Error> {
    let outcome = start(daemon, probes, timeout.max(TIMEOUT_MIN)).await;
    let removed = remove(daemon).await;
    let digests = outcome?;
    removed.map(|()| digests)
}

async fn start(
    daemon: &Daemon,
    probes: &[ImageProbe],
    timeout: Duration,
) -> Result<BTreeMap<String, String>, Error> {
    let mut digests = BTreeMap::new();
    for probe in probes {
        copy::create(daemon, &probe.spec).await?;
        let created = daemon.service(&probe.spec.name).await?;
        let digest = digest_of(&created.spec.task.container);
        digests.extend(digest.map(|digest| (probe.service.clone(), digest)));
    }
    wait(timeout, async || {
        let tasks = daemon.tasks(v1::ListTasksRequest::default()).await?;
        let mut waiting = None;
        for probe in probes {
            waiting = waiting.or(probe.progress(&tasks).map_err(Error::Failed)?);
        }
        Ok(waiting)
    })
    .await?;
    Ok(digests)
}

/// Removes all probes, and waits until they have given back their reservations.
pub(super) async fn remove(daemon: &Daemon) -> Result<(), Error> {
    for own in own_services(daemon).await? {
        if own.spec.name.starts_with(PROBE_PREFIX) {
            let request = v1::RemoveServiceRequest { id: own.id };
            daemon.control().remove_service(request).await?;
        }
    }
    stopped(daemon, TIMEOUT_MIN, |task| {
        task.service_name.starts_with(PROBE_PREFIX) && !task.node_is_down
    })
    .await
}

/// Waits until these of Muster's tasks have no containers that run.
pub(super) async fn stopped(
    daemon: &Daemon,
    timeout: Duration,
    is_awaited: impl Fn(&Task) -> bool,
) -> Result<(), Error> {
    wait(timeout, async || {
        let tasks = daemon.tasks(v1::ListTasksRequest::default()).await?;
        let left = tasks.iter().find(|task| {
            is_awaited(task) && task.node_id.is_some() && !task.status.state.is_final()
        });
        Ok(left.map(|task| {
            let name = task.name();
            format!("task {name} has not stopped; check its node, and repeat the command")
        }))
    })
    .await
}
