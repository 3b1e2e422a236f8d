//! Gives switched services back to Swarm: holds them in Muster, and creates them there with their saved specs.

use std::{collections::BTreeMap, time::Duration};

use muster_proto::v1;
use serde_json::Value;
use tokio::time::Instant;

use super::{
    convert::{PIN_LABEL, SwarmService},
    engine::{items, string},
    journal::{SwitchJournal, stacks},
    survey::{SwarmSurvey, is_held, name_of, own_services},
    switch, wait,
};
use crate::{error::Error, out::Out, retry, service::update::PreparedUpdate};

/// Describes a service whose tasks Swarm does not run yet.
async fn late_service(
    survey: &SwarmSurvey,
    journal: &SwitchJournal,
) -> Result<Option<String>, Error> {
    let services = survey.engine.list("/services?status=true").await?;
    let late = services.iter().find(|one| {
        journal.has(name_of(one))
            && one["ServiceStatus"]["RunningTasks"].as_u64()
                < one["ServiceStatus"]["DesiredTasks"].as_u64()
    });
    Ok(late.map(name_of).map(|name| {
        format!(
            "Swarm has the services again, but some tasks do not run; read \
             `docker service ps {name}`"
        )
    }))
}

pub(super) async fn run(
    survey: &SwarmSurvey,
    journal: &SwitchJournal,
    timeout: Duration,
    is_dry_run: bool,
    out: &mut Out,
) -> Result<(), Error> {
    let (daemon, names) = (&survey.daemon, stacks(&journal.services));
    let own = own_services(daemon).await?;
    if !is_dry_run {
        // A switch was interrupted between the removal and the creation. The service leads to its volumes.
        for saved in journal
            .services
            .iter()
            .filter(|saved| !own.contains_key(name_of(saved)))
        {
            let spec = SwarmService::new(survey, saved).spec.held();
            if let Err(error) = daemon
                .control()
                .create_service(v1::CreateServiceRequest {
                    spec: Some((&spec).into()),
                    login: None,
                })
                .await
            {
                out.warn(&[format!(
                    "service {} is no longer imported: {}",
                    spec.name,
                    Error::from(error)
                )]);
            }
        }
    }
    let nodes = check(survey, journal)
        .await
        .map_err(|error| Error::Failed(format!("nothing was given back: {error}")))?;
    if is_dry_run {
        return out.line(format_args!("Swarm can take {names} back"));
    }
    let began = Instant::now();
    out.note(format_args!("stopping {names} in Muster"));
    for service in own
        .values()
        .filter(|service| journal.has(&service.spec.name) && !is_held(service))
    {
        retry::when_overtaken(async || {
            let now = daemon.service(&service.id).await?;
            if !is_held(&now) {
                daemon
                    .control()
                    .update_service(PreparedUpdate::request(&now, &now.spec.clone().held()))
                    .await?;
            }
            Ok(())
        })
        .await?;
    }
    wait(journal.stop_timeout(), async || {
        let tasks = daemon.tasks(v1::ListTasksRequest::default()).await?;
        let left = tasks.iter().find(|task| {
            journal.has(&task.service_name)
                && task.node_id.is_some()
                && !task.status.state.is_final()
        });
        Ok(left.map(|task| {
            format!(
                "task {} has not stopped; check its node, and repeat the command with --undo",
                task.name()
            )
        }))
    })
    .await?;
    switch::stopped(survey, journal).await?;
    out.note(format_args!("starting {names} in Swarm"));
    let present = survey.engine.list("/services").await?;
    for saved in journal
        .services
        .iter()
        .filter(|saved| present.iter().all(|other| name_of(other) != name_of(saved)))
    {
        let mut spec = saved["Spec"].clone();
        if let Some(node) = nodes.get(name_of(saved)) {
            // Swarm would start it on any node, with an empty volume.
            let (constraint, all) = (
                Value::from(format!("node.id=={node}")),
                &mut spec["TaskTemplate"]["Placement"]["Constraints"],
            );
            if !items(all).contains(&constraint) {
                *all = items(all).iter().chain([&constraint]).cloned().collect();
                spec["Labels"][PIN_LABEL] = constraint;
            }
        }
        if let Err(error) = survey.engine.post("/services/create", &spec).await {
            // The request of a killed command may have arrived meanwhile.
            survey
                .engine
                .get(&format!("/services/{}", name_of(saved)))
                .await
                .map_err(|_| error)?;
        }
    }
    wait(timeout, async || late_service(survey, journal).await).await?;
    journal.remove(survey).await?;
    out.line(format_args!(
        "Swarm runs {names} again after a pause of {:.1} s",
        began.elapsed().as_secs_f64()
    ))
}

/// Returns the node of Swarm that has the volumes of each service.
async fn check(
    survey: &SwarmSurvey,
    journal: &SwitchJournal,
) -> Result<BTreeMap<String, String>, Error> {
    let fail = |why: String| Err(Error::Failed(why));
    for template in journal
        .services
        .iter()
        .map(|saved| &saved["Spec"]["TaskTemplate"])
    {
        let ids = |list, key| {
            items(&template["ContainerSpec"][list])
                .iter()
                .map(move |one: &Value| one[key].clone())
        };
        if ids("Secrets", "SecretID")
            .chain(ids("Configs", "ConfigID"))
            .any(|id| survey.files.iter().all(|(_, file)| file["ID"] != id))
            || items(&template["Networks"])
                .iter()
                .any(|one| !survey.networks.contains_key(string(&one["Target"])))
        {
            return fail(
                "Swarm no longer has all networks, secrets and configs; remove the stack here, \
                 and deploy it there from its files"
                    .to_owned(),
            );
        }
    }
    let tasks = survey.daemon.tasks(v1::ListTasksRequest::default()).await?;
    if let Some(task) = tasks.iter().find(|task| {
        journal.has(&task.service_name) && task.node_is_down && !task.status.state.is_final()
    }) {
        return fail(format!(
            "the node of task {} is down; start it, or remove it",
            task.name()
        ));
    }
    let mut nodes = BTreeMap::new();
    for volume in survey
        .daemon
        .list_volumes(Vec::new(), false)
        .await?
        .iter()
        .filter(|volume| volume.services.iter().any(|user| journal.has(user)))
    {
        let name = &volume.name;
        if let Some(other) = volume.services.iter().find(|user| !journal.has(user)) {
            return fail(format!(
                "service {other} would keep volume {name} in use; remove that service"
            ));
        }
        if volume.id.is_empty() || volume.node_id.is_empty() {
            continue;
        }
        let has_it = |id: &&String| {
            survey.is_ready(id)
                && survey.own_node(id).is_some_and(|own| {
                    own.id == volume.node_id
                        && own
                            .description
                            .as_ref()
                            .is_some_and(|own| own.engine == "docker")
                })
        };
        let Some(node) = survey.nodes.keys().find(has_it).filter(|_| {
            !volume
                .operation
                .as_ref()
                .is_some_and(crate::volume::progress::is_active)
        }) else {
            return fail(format!(
                "volume {name} is being copied, or Swarm does not reach it on node {}; wait, or \
                 use `muster volume move`",
                volume.node_name
            ));
        };
        for user in &volume.services {
            if nodes
                .insert(user.clone(), node.clone())
                .is_some_and(|other| other != *node)
            {
                return fail(format!(
                    "Swarm cannot place the tasks of {user} at volumes on several nodes; bring \
                     them to one with `muster volume move`"
                ));
            }
        }
    }
    Ok(nodes)
}
