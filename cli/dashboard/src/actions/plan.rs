//! What a call would do, from the managers' dry run where there is one, and else from the present objects.

use maud::{Markup, html};
use muster_cli::{
    commands::{
        service::dry_run::simulate,
        stack::{deployment, restore},
    },
    connect::Daemon,
    environment::{CommandEnvironment, ProcessEnvironment},
    error::Error,
    preview,
    spec::difference,
    view::{ServiceView, service::read_spec},
};
use muster_proto::{
    digest::digest_of,
    v1::{self, service_request::Request, stack_change::Operation},
};
use muster_types::{show, time::Timestamp};

use super::call::{ActionCall, JobVerb};
use crate::parts;

const LINES_MAX: usize = 200;

#[derive(Default)]
pub(super) struct ActionPlan {
    lines: Vec<String>,
    warnings: Vec<String>,
    /// What must be the same at the confirmation. It has no placements, because a crash loop keeps changing them.
    essence: String,
}

impl ActionPlan {
    fn new(lines: Vec<String>) -> Self {
        Self {
            essence: lines.join("\n"),
            lines,
            warnings: Vec::new(),
        }
    }

    fn with_tasks(mut self, response: v1::PreviewResponse) -> Self {
        self.lines
            .extend(response.preview.iter().flat_map(preview::lines));
        self.warnings.extend(response.warnings);
        self
    }

    pub(super) fn basis(&self) -> String {
        digest_of(self.essence.as_bytes()).to_string()
    }

    pub(super) fn render(&self) -> Markup {
        html! {
            div.card tabindex="0" aria-label="Plan" {
                @for line in self.lines.iter().take(LINES_MAX) { div.mono.detail[line.starts_with(' ')] { (line) } }
                @if self.lines.len() > LINES_MAX {
                    p.muted { (self.lines.len() - LINES_MAX) " more lines; --dry-run prints all" }
                }
            }
            @for warning in &self.warnings { p.busy { (parts::sentence(warning)) } }
        }
    }
}

pub(super) async fn of(daemon: &Daemon, call: &ActionCall) -> Result<ActionPlan, Error> {
    match call {
        ActionCall::Update(service, request) => {
            of_service(daemon, service, Request::Update((**request).clone())).await
        }
        ActionCall::RollBack(service, request) => {
            of_service(daemon, service, Request::Rollback(request.clone())).await
        }
        ActionCall::Resume(service) | ActionCall::Promote(service) => {
            of_rollout(daemon, service).await
        }
        ActionCall::RollBackStack(request) => of_stack(daemon, request).await,
        ActionCall::UpdateNode(request) => of_node(daemon, request).await,
        ActionCall::BackUp(request) => {
            let (volume, listed) = backups(daemon, &request.name).await?;
            let mut lines = vec![format!(
                "copy {} from {} to {}",
                volume.name, volume.node_name, listed.repository
            )];
            let method = volume
                .backup
                .map(|policy| policy.method)
                .filter(|method| !method.is_empty());
            lines.extend(method.map(|method| format!("use the method {method}")));
            Ok(ActionPlan::new(lines))
        }
        ActionCall::Verify(request) => {
            let (_, listed) = backups(daemon, &request.name).await?;
            let latest = listed
                .backups
                .iter()
                .rfind(|one| one.origin() == v1::stored_backup::Origin::Own);
            Ok(ActionPlan::new(vec![format!(
                "check {}",
                describe(latest.ok_or_else(no_backup)?)
            )]))
        }
        ActionCall::Restore(request) => of_restore(daemon, request).await,
        ActionCall::RestoreStack(planned, request) => {
            let backup = planned.backup.clone().unwrap_or_default();
            Ok(ActionPlan {
                lines: restore::describe(&backup, ProcessEnvironment.now()),
                warnings: planned.warnings.clone(),
                // The lines have the ages of the backups.
                essence: request.confirmed_ids.join(" "),
            })
        }
        ActionCall::PromoteCopy(promotion, request) => Ok(ActionPlan {
            // The lines have the copy's age, which grows while the user reads them.
            essence: request.standby_id.clone(),
            ..ActionPlan::new(promotion.lines())
        }),
        ActionCall::Job(verb, request) => of_job(daemon, *verb, request).await,
    }
}

async fn of_service(
    daemon: &Daemon,
    service: &ServiceView,
    request: Request,
) -> Result<ActionPlan, Error> {
    let mut response = simulate(daemon, [request]).await?;
    let after = response.specs.pop().map(read_spec).transpose()?;
    let fields = after.map(|after| difference::services(&service.spec, &after));
    Ok(ActionPlan::new(fields.unwrap_or_default()).with_tasks(response))
}

/// Plans the rest of a rollout that is paused, or that waits for its promotion.
async fn of_rollout(daemon: &Daemon, service: &ServiceView) -> Result<ActionPlan, Error> {
    let fields = service
        .previous
        .iter()
        .flat_map(|previous| difference::services(previous, &service.spec));
    let mut plan = ActionPlan::new(fields.collect());
    let mut tasks = daemon
        .tasks(v1::ListTasksRequest {
            service_id: service.id.clone(),
            node_id: String::new(),
        })
        .await?;
    tasks.retain(|task| task.is_active() && task.template_version != service.template_version);
    tasks.sort_by_key(|task| task.slot);
    plan.lines
        .extend(tasks.iter().map(|task| format!("replace {}", task.name())));
    Ok(plan)
}

async fn of_stack(daemon: &Daemon, request: &v1::DeployStackRequest) -> Result<ActionPlan, Error> {
    let mut plan = daemon
        .stacks()
        .plan_stack(request.clone())
        .await?
        .into_inner();
    plan.changes.retain(|change| {
        !matches!(
            change.operation(),
            Operation::Keep | Operation::KeepUnsettled
        )
    });
    Ok(ActionPlan {
        lines: deployment::plan::lines(request, &plan, &[])?,
        essence: format!("{:?}", (plan.returns_to, &plan.changes)),
        warnings: plan.warnings,
    })
}

async fn of_node(daemon: &Daemon, request: &v1::UpdateNodeRequest) -> Result<ActionPlan, Error> {
    let response = daemon.control().preview_node(request.clone()).await?;
    let mut volumes = daemon.list_volumes(Vec::new(), false).await?;
    volumes.retain(|volume| {
        request.availability() == v1::Availability::Drain && volume.node_id == request.node
    });
    let lines = volumes
        .iter()
        .map(|volume| format!("volume {} is on this node", volume.name));
    let mut plan = ActionPlan::new(lines.collect());
    let tasks = response
        .get_ref()
        .preview
        .iter()
        .flat_map(|preview| &preview.tasks);
    plan.essence.extend(
        tasks
            .filter(|task| task.effect() == v1::TaskEffect::Wait)
            .map(|task| &*task.name),
    );
    Ok(plan.with_tasks(response.into_inner()))
}

fn no_backup() -> Error {
    Error::Failed(
        "the store has no such backup of this volume; reload the page, or back the volume up"
            .to_owned(),
    )
}

async fn backups(
    daemon: &Daemon,
    name: &str,
) -> Result<(v1::Volume, v1::ListBackupsResponse), Error> {
    let volume = daemon
        .list_volumes(Vec::new(), false)
        .await?
        .into_iter()
        .find(|volume| volume.name == name);
    let request = v1::ListBackupsRequest {
        name: name.to_owned(),
        store: String::new(),
    };
    let listed = daemon.volumes().list_backups(request).await?.into_inner();
    Ok((
        volume
            .ok_or_else(|| Error::Failed("the volume was removed; reload the page".to_owned()))?,
        listed,
    ))
}

fn describe(backup: &v1::StoredBackup) -> String {
    let time = Timestamp::from_millis(backup.created_at);
    format!(
        "backup {} of {time} ({}, from {})",
        backup.short_id(),
        show::bytes(backup.size_bytes),
        backup.describe_origin()
    )
}

async fn of_restore(
    daemon: &Daemon,
    request: &v1::RestoreVolumeRequest,
) -> Result<ActionPlan, Error> {
    let (volume, listed) = backups(daemon, &request.name).await?;
    let backup = listed
        .backups
        .iter()
        .find(|one| one.id == request.backup_id)
        .ok_or_else(no_backup)?;
    let mut group = daemon.list_volumes(Vec::new(), false).await?;
    group.retain(|one| one.name == volume.name || backup.others.contains(&one.name));
    let services: std::collections::BTreeSet<_> =
        group.iter().flat_map(|one| &one.services).collect();
    let mut lines = vec![format!("replace {} with {}", volume.name, describe(backup))];
    lines.extend(
        backup
            .others
            .iter()
            .map(|other| format!("replace {other}, which was backed up with it")),
    );
    lines.extend(
        services
            .iter()
            .map(|service| format!("stop and start the tasks of {service} that mount the data")),
    );
    if matches!(
        volume.state(),
        v1::volume::State::NodeDown | v1::volume::State::NodeRemoved
    ) {
        lines.push(format!(
            "use another node, also if {} returns with newer data",
            volume.node_name
        ));
    }
    lines.push("keep the former data on its node until somebody removes it".to_owned());
    let shrunk = backup
        .shrunk_from_bytes
        .map(|bytes| format!("the backups before this one had {}", show::bytes(bytes)));
    Ok(ActionPlan {
        warnings: shrunk.into_iter().collect::<Vec<_>>(),
        ..ActionPlan::new(lines)
    })
}

async fn of_job(
    daemon: &Daemon,
    verb: JobVerb,
    request: &v1::JobRequest,
) -> Result<ActionPlan, Error> {
    let job = daemon
        .jobs()
        .list_jobs(request.clone())
        .await?
        .into_inner()
        .jobs
        .pop()
        .unwrap_or_default();
    let running = job
        .runs
        .iter()
        .rfind(|run| run.finished_at.is_none())
        .map(|run| run.number);
    let lines = match verb {
        JobVerb::Start => {
            let container = daemon.service(&job.id).await?.spec.task.container;
            let busy = running.map(|number| format!("run {number} is still in progress"));
            [format!(
                "run {} {}",
                container.image,
                parts::command_of(&container)
            )]
            .into_iter()
            .chain(busy)
            .collect()
        }
        JobVerb::Stop => vec![
            running.map_or("no run is in progress".to_owned(), |number| {
                format!("stop run {number}")
            }),
        ],
        JobVerb::Pause => vec![format!("start no runs at {}", job.schedule)],
        JobVerb::Resume => vec![format!("start runs at {}", job.schedule)],
    };
    Ok(ActionPlan::new(lines))
}
