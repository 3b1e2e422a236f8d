//! `muster import switch`: pins the volumes, saves Swarm's specs, removes its services, and starts Muster's.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures_util::{StreamExt, stream};
use muster_proto::v1::{self, replace_volume_request::Source};
use muster_types::{
    mount::MountSource,
    service::Mode,
    task_state::{DesiredState, TaskState},
};
use tokio::time::Instant;

use super::{
    convert::{SwarmService, stack_of},
    engine::{may_run, string},
    journal::{SwitchJournal, stacks},
    objects,
    survey::{SwarmSurvey, is_held, name_of},
    undo, wait,
};
use crate::{context::Context, error::Error, image::share, out::Out};

/// Time for which the same tasks must run before the switch has succeeded.
const MONITOR: Duration = Duration::from_secs(5);
const CONCURRENT_MAX: usize = 16;

fn unchanged(why: impl std::fmt::Display) -> Error {
    Error::Failed(format!("nothing was switched: {why}"))
}

pub(super) async fn run(
    survey: &SwarmSurvey,
    stack: &str,
    timeout: Duration,
    is_dry_run: bool,
    context: &mut Context<'_>,
) -> Result<(), Error> {
    let (services, own) = (&survey.services, &survey.own_services);
    let in_swarm = |name: &str| services.iter().find(|service| name_of(service) == name);
    let runs_here = |name: &str| own.get(name).is_some_and(|own| !is_held(own));
    let mut journal = SwitchJournal::find(survey, stack)?;
    // Swarm may have newer specs by now.
    let unused = journal.take_if(|journal| {
        journal
            .services
            .iter()
            .map(name_of)
            .all(|name| in_swarm(name).is_some() && !runs_here(name))
    });
    let mut groups = survey.groups();
    let mut group = match &journal {
        Some(journal) => journal
            .services
            .iter()
            .map(|saved| SwarmService::new(survey, in_swarm(name_of(saved)).unwrap_or(saved)))
            .collect(),
        None => groups
            .extract_if(.., |group| {
                group
                    .iter()
                    .any(|service| service.stack == stack && !service.is_finished)
            })
            .next()
            .ok_or_else(|| {
                unchanged(format!(
                    "Swarm runs no stack or service {stack}; `muster import swarm --dry-run` \
                     lists them"
                ))
            })?,
    };
    group.retain(|service| !service.is_finished);
    let names = stacks(group.iter().map(|service| &service.object));
    if group
        .iter()
        .all(|service| runs_here(&service.spec.name) && in_swarm(&service.spec.name).is_none())
    {
        return context.out.line(format_args!(
            "Muster has {names} already; `muster status` shows whether all is well"
        ));
    }
    if let Some(journal) = &journal
        && let Some(new) = groups.iter().flatten().find(|other| {
            !other.is_finished
                && !journal.has(&other.spec.name)
                && group.iter().any(|own| !own.links.is_disjoint(&other.links))
        })
    {
        return Err(unchanged(format!(
            "service {} was added in Swarm meanwhile; begin again after \
             `muster import switch --undo {stack}`",
            new.spec.name
        )));
    }
    let live: Vec<_> = group
        .iter()
        .filter(|service| in_swarm(&service.spec.name).is_some())
        .collect();
    if is_dry_run {
        objects::report(survey, &group, context.out)?;
    }
    live.iter()
        .try_for_each(|service| check(survey, service, &group))?;
    if is_dry_run {
        return Ok(());
    }
    share::local_images(
        live.iter()
            .map(|service| service.spec.task.container.image.as_str()),
        &survey.daemon,
        context,
    )
    .await?;
    pin_volumes(survey, &live, &group).await?;
    if let Some(unused) = unused {
        unused.remove(survey).await?;
    }
    let journal = match journal {
        Some(journal) => journal,
        None => {
            SwitchJournal::write(
                survey,
                group.iter().map(|service| service.object.clone()).collect(),
            )
            .await?
        }
    };
    hand_over(survey, stack, &journal, &group, &live, timeout, context.out).await
}

/// Stops the services of the group that are `live` in Swarm, and starts all in Muster. A failure undoes both.
async fn hand_over(
    survey: &SwarmSurvey,
    stack: &str,
    journal: &SwitchJournal,
    group: &[SwarmService],
    live: &[&SwarmService],
    timeout: Duration,
    out: &mut Out,
) -> Result<(), Error> {
    // A task that Swarm cannot stop would also prevent the undo.
    stopped(survey, journal).await?;
    let names = stacks(group.iter().map(|service| &service.object));
    let began = Instant::now();
    out.note(format_args!("stopping {names} in Swarm"));
    let switched = async {
        for service in live {
            survey
                .engine
                .delete("services", string(&service.object["ID"]))
                .await?;
        }
        stopped(survey, journal).await?;
        out.note(format_args!("starting {names} in Muster"));
        start(survey, group, timeout, out).await
    };
    match switched.await {
        Ok(ready_at) => out.line(format_args!(
            "Muster runs {names} after a pause of {:.1} s; `muster import switch --undo {stack}` \
             gives it back",
            (ready_at - began).as_secs_f64()
        )),
        Err(error) => {
            out.note(format_args!("the switch has failed: {error}"));
            undo::run(
                survey,
                journal,
                timeout.max(journal.stop_timeout()),
                false,
                out,
            )
            .await?;
            Err(Error::Failed(
                "the switch was undone; fix the cause above, or allow more time with --timeout"
                    .to_owned(),
            ))
        }
    }
}

fn check(
    survey: &SwarmSurvey,
    service: &SwarmService,
    group: &[SwarmService],
) -> Result<(), Error> {
    let (name, files) = (&service.spec.name, &service.spec.task.container.files);
    if let Some(obstacle) = service.obstacles.first() {
        return Err(unchanged(format!(
            "service {name} of {}: {obstacle}",
            stack_of(&service.object)
        )));
    }
    for other in survey
        .own_services
        .values()
        .filter(|other| !is_held(other) && group.iter().all(|own| own.spec.name != other.spec.name))
    {
        let has_volume = other.spec.task.container.mounts.iter().any(|mount| {
            matches!(
                &mount.source,
                MountSource::Volume { name, .. }
                    if service.links.contains(&format!("volume {name}"))
            )
        });
        let has_port = other.ports.iter().any(|port| {
            service
                .spec
                .endpoint
                .ingress_ports()
                .any(|own| own.conflicts_with(port))
        });
        if has_volume || has_port {
            return Err(unchanged(format!(
                "Muster's service {} has a volume or a port of {name}; remove that service",
                other.spec.name
            )));
        }
    }
    if !survey.own_services.contains_key(name)
        || objects::missing_files(survey).any(|(kind, file)| {
            files
                .iter()
                .any(|mount| mount.kind == *kind && mount.name == name_of(file))
        })
    {
        return Err(unchanged(format!(
            "service {name} or one of its secrets or configs is not imported; run \
             `muster import swarm`"
        )));
    }
    Ok(())
}

async fn pin_volumes(
    survey: &SwarmSurvey,
    live: &[&SwarmService],
    group: &[SwarmService],
) -> Result<(), Error> {
    let mut places = BTreeMap::new();
    for (name, node) in live.iter().flat_map(|service| &service.volumes) {
        if places
            .insert(name.clone(), node)
            .is_some_and(|other| other != node)
        {
            return Err(unchanged(format!(
                "services use volume {name} on several hosts; give each its own volume"
            )));
        }
    }
    if places.is_empty() {
        return Ok(());
    }
    let known = survey
        .daemon
        .list_volumes(places.keys().cloned().collect(), false)
        .await?;
    for (name, node) in places {
        let (volume, node) = (
            known.iter().find(|volume| volume.name == name),
            survey
                .own_node(node)
                .map(|own| own.id.clone())
                .unwrap_or_default(),
        );
        if let Some(other) = volume
            .iter()
            .flat_map(|volume| &volume.services)
            .find(|user| group.iter().all(|own| own.spec.name != **user))
        {
            return Err(unchanged(format!(
                "Muster's service {other} uses volume {name} too; remove that service"
            )));
        }
        if volume.is_none_or(|volume| volume.id.is_empty() || volume.node_id != node) {
            survey
                .daemon
                .volumes()
                .replace_volume(v1::ReplaceVolumeRequest {
                    name,
                    node,
                    source: Source::Copy.into(),
                    ..Default::default()
                })
                .await
                .map_err(|error| unchanged(Error::from(error)))?;
        }
    }
    Ok(())
}

/// Waits for the tasks of removed services. Swarm lists one until its node has stopped the container.
pub(super) async fn stopped(survey: &SwarmSurvey, journal: &SwitchJournal) -> Result<(), Error> {
    wait(journal.stop_timeout(), async || {
        let (tasks, present) = (
            survey.engine.list("/tasks").await?,
            survey.engine.list("/services").await?,
        );
        let mut left = tasks.iter().filter(|task| may_run(task)).filter(|task| {
            task["ServiceID"].is_string()
                && present
                    .iter()
                    .all(|service| service["ID"] != task["ServiceID"])
        });
        let own = left.find(|task| {
            let node = string(&task["NodeID"]);
            survey.is_ready(node)
                || survey.nodes.contains_key(node)
                    && journal
                        .services
                        .iter()
                        .any(|saved| saved["ID"] == task["ServiceID"])
        });
        Ok(own.map(|task| {
            format!(
                "Swarm has not stopped a task on host {}; check that host, and repeat the command",
                survey.hostname(string(&task["NodeID"]))
            )
        }))
    })
    .await
}

/// Returns the time since which all tasks run. They may fail before, because Swarm has no order of services.
async fn start(
    survey: &SwarmSurvey,
    group: &[SwarmService],
    timeout: Duration,
    out: &mut Out,
) -> Result<Instant, Error> {
    let creations = stream::iter(group)
        .map(|service| objects::replace_held(survey, &service.spec))
        .buffer_unordered(CONCURRENT_MAX);
    // An undo must not begin while a creation is on its way.
    for warnings in creations.collect::<Vec<_>>().await {
        out.warn(&warnings?);
    }
    let (mut seen, mut since) = (BTreeSet::new(), Instant::now());
    wait(timeout.saturating_add(MONITOR), async || {
        let (tasks, mut ids) = (
            survey.daemon.tasks(v1::ListTasksRequest::default()).await?,
            BTreeSet::new(),
        );
        for spec in group.iter().map(|service| &service.spec) {
            let own = || tasks.iter().filter(|task| task.service_name == spec.name);
            let wanted =
                own().filter(|task| task.desired <= DesiredState::Running && !task.node_is_down);
            let needed = match spec.mode {
                Mode::Replicated { replicas } => replicas as usize,
                Mode::Global => wanted.clone().count().max(1),
                Mode::ReplicatedJob { .. } | Mode::GlobalJob => continue,
            };
            let running: Vec<_> = wanted
                .filter(|task| task.status.state == TaskState::Running)
                .map(|task| task.id.clone())
                .collect();
            // A service with a restart delay may exit on purpose.
            if spec.task.restart.delay.is_some_and(|delay| delay > MONITOR)
                && own().any(|task| task.status.state == TaskState::Complete)
            {
                continue;
            }
            if running.len() < needed {
                let why = own()
                    .find_map(|task| task.status.error.clone())
                    .or_else(|| own().find_map(|task| task.waiting.clone()));
                return Ok(Some(format!(
                    "service {} has {} of {needed} tasks: {}",
                    spec.name,
                    running.len(),
                    why.as_deref().unwrap_or("they are still starting")
                )));
            }
            ids.extend(running);
        }
        if ids != seen {
            (seen, since) = (ids, Instant::now());
        }
        Ok((since.elapsed() < MONITOR).then(|| "the tasks have not kept running".to_owned()))
    })
    .await?;
    Ok(since)
}
