//! Runs the probes of a switch, which check the placement and pull the images while Swarm still serves.

use std::{collections::BTreeMap, time::Duration};

use muster_proto::v1::{self, service_request::Request};
use muster_types::{pin::digest_of, service::ServiceSpec};

use super::{
    copy,
    plan::switch::ImageProbe,
    survey::{PROBE_PREFIX, own_services},
    wait,
};
use crate::{connect::Daemon, error::Error, object, preview};

/// Least time for the pulls, and for the removal of the probes. Neither is part of the pause.
const TIMEOUT_MIN: Duration = Duration::from_secs(120);

/// Checks with a dry run that the nodes have a place for all probes at once.
pub(super) async fn check_placement(daemon: &Daemon, probes: &[ImageProbe]) -> Result<(), Error> {
    if probes.is_empty() {
        return Ok(());
    }
    // A killed command may have left probes under their real names.
    let name = |probe: &ImageProbe| format!("{}-0", probe.spec.name);
    let requests = probes.iter().map(|probe| {
        let spec = ServiceSpec {
            name: name(probe),
            ..probe.spec.clone()
        };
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
    let found = response.map_err(preview::error)?.into_inner().preview;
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
    wait(TIMEOUT_MIN, async || {
        let tasks = daemon.tasks(v1::ListTasksRequest::default()).await?;
        let left = tasks.iter().find(|task| {
            task.service_name.starts_with(PROBE_PREFIX)
                && task.node_id.is_some()
                && !task.node_is_down
                && !task.status.state.is_final()
        });
        Ok(left.map(|task| {
            let name = task.name();
            format!("task {name} has not stopped; check its node, and repeat the command")
        }))
    })
    .await
}
