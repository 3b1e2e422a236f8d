//! Sends a deployment or a rollback to the managers, shows their plan, and follows it. The managers complete
//! it without this client.

mod hook_output;
pub mod plan;
mod progress;

use std::collections::BTreeMap;

use futures_util::future::OptionFuture;
use muster_proto::{
    rejection::RejectionReason,
    v1::{self, stack_change::Operation, stack_revision, stack_step},
};
use muster_types::stack::owner;
use tonic::Status;

use self::{hook_output::HookOutput, progress::StepProgress};
use super::objects;
use crate::{
    commands::service::wait_flags::{AcceptedChange, Change, WaitFlags},
    connect::{Daemon, retry},
    context::Context,
    error::Error,
    view::{closed_ports, primary},
    wait::follow::{ResumingStream, StreamEvent},
};

#[derive(clap::Args, Clone, Copy, Debug)]
pub struct DeploymentFlags {
    /// Show the plan, and change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Return once the last service is accepted, instead of waiting until all of them run
    ///
    /// A service that others depend on is waited for in any case. So are all changed services before anything is
    /// removed, because their old tasks may still use it.
    #[arg(short, long)]
    pub detach: bool,
    /// Show only warnings and errors
    #[arg(short, long)]
    pub quiet: bool,
}

#[derive(Debug)]
pub(super) struct Deployment {
    pub(super) request: v1::DeployStackRequest,
    pub(super) flags: DeploymentFlags,
    /// Notes for the plan besides those of the managers.
    pub(super) notes: Vec<String>,
}

impl Deployment {
    pub(super) async fn run(self, daemon: &Daemon, context: &mut Context<'_>) -> Result<(), Error> {
        let stack = &self.request.stack;
        if self.flags.dry_run {
            let send = async || {
                let planned = daemon.stacks().plan_stack(self.request.clone()).await;
                Ok(planned.map_err(rejected)?.into_inner())
            };
            let planned = retry::when_overtaken(send).await?;
            if let Some(v1::deploy_stack_request::Target::Spec(spec)) = &self.request.target
                && !planned.knows_builds
                && spec.services.iter().any(|one| !one.built.is_empty())
            {
                return Err(Error::Failed(
                    "the leader runs an older muster, which cannot plan with a new build; upgrade \
                     all managers, or run `muster stack build` and leave out --build"
                        .to_owned(),
                ));
            }
            context.out.warn(&planned.warnings);
            let lines = plan::lines(&self.request, &planned, &self.notes)?;
            return lines.iter().try_for_each(|line| context.out.line(line));
        }
        let begun = self.begin(daemon, context).await?;
        let plan = begun.plan.unwrap_or_default();
        if !self.flags.quiet {
            let lines = plan::lines(&self.request, &plan, &self.notes)?;
            lines.iter().for_each(|line| context.out.note(line));
        }
        context.out.warn(&plan.warnings);
        let revision = begun.revision;
        let mut is_finished = true;
        if !begun.unchanged {
            let mut progress = StepProgress::new(self.flags.quiet, self.is_rollback());
            // The signal comes first, so an interrupted command never reports a success.
            let last = tokio::select! {
                biased;
                _ = tokio::signal::ctrl_c() => Err(Error::Failed("interrupted".to_owned())),
                last = self.follow(revision, &mut progress, daemon, context) => last,
            };
            context.out.leave_live(&[]);
            let last = last.map_err(|error| {
                Error::Failed(format!(
                    "{error}\nthe managers continue with revision {revision} of stack {stack}; \
                     `muster stack history {stack}` shows its outcome, and `muster stack rollback \
                     {stack}` undoes it"
                ))
            })?;
            is_finished = progress::outcome(stack, &last).map_err(Error::Failed)?;
        }
        if !self.flags.detach {
            self.check_services(&plan, daemon, context).await?;
        }
        let done = match plan.returns_to {
            _ if self.flags.detach || !is_finished => {
                format!("is accepted; watch it with `muster stack services {stack}`")
            }
            Some(earlier) => format!("is rolled back to revision {earlier}"),
            None if self.is_rollback() => "is rolled back".to_owned(),
            None => "is deployed".to_owned(),
        };
        if !self.flags.quiet {
            let fate = if begun.unchanged {
                "unchanged"
            } else {
                "recorded"
            };
            context
                .out
                .note(format_args!("revision {revision} is {fate}"));
            context.out.note(format_args!("stack {stack} {done}"));
        }
        Ok(())
    }

    fn is_rollback(&self) -> bool {
        matches!(
            self.request.target,
            Some(v1::deploy_stack_request::Target::RollbackTo(_))
        )
    }

    /// Waits for its turn if another deployment of the stack is in progress.
    async fn begin(
        &self,
        daemon: &Daemon,
        context: &mut Context<'_>,
    ) -> Result<v1::DeployStackResponse, Error> {
        let stack = &self.request.stack;
        loop {
            let send = async || {
                let response = daemon.stacks().deploy_stack(self.request.clone()).await;
                Ok(response.map_err(rejected)?.into_inner())
            };
            match retry::when_overtaken(send).await {
                Err(Error::Rejected(status))
                    if RejectionReason::of(&status) == Some(RejectionReason::StackDeploying) => {}
                other => return other,
            }
            context.out.note(format_args!(
                "waiting for another deployment of stack {stack}; `muster stack rollback {stack}` \
                 cancels that one, or `muster stack rm {stack}` if it is the first"
            ));
            watch(stack, 0, None, context, |_, _| false).await?;
        }
    }

    async fn follow(
        &self,
        revision: u64,
        progress: &mut StepProgress,
        daemon: &Daemon,
        context: &mut Context<'_>,
    ) -> Result<v1::WatchStackResponse, Error> {
        watch(
            &self.request.stack,
            revision,
            (!self.flags.quiet && !self.flags.detach).then(|| HookOutput::new(daemon)),
            context,
            |response, context| {
                progress.show(response, context.out);
                let is_accepted = |step: &v1::StackStep| {
                    matches!(
                        step.state(),
                        stack_step::State::Running | stack_step::State::Done
                    )
                };
                self.flags.detach
                    && status(response) == Some(stack_revision::Status::Deploying)
                    && response.steps.iter().all(is_accepted)
            },
        )
        .await
    }

    /// Reports closed ports and missing primaries of the changed services, and waits for unchanged ones
    /// that are not ready.
    async fn check_services(
        &self,
        plan: &v1::StackPlan,
        daemon: &Daemon,
        context: &mut Context<'_>,
    ) -> Result<(), Error> {
        let operations: BTreeMap<&str, Operation> = plan
            .changes
            .iter()
            .filter(|change| change.kind() == v1::stack_change::Kind::Service)
            .map(|change| (change.name.as_str(), change.operation()))
            .collect();
        if operations.is_empty() {
            return Ok(());
        }
        let services = objects::services(daemon).await?;
        for service in &services {
            let operation = operations.get(service.spec.name.as_str());
            if let Some(rollout) = operation.and(service.undecided_canaries()) {
                return Err(Error::Failed(format!(
                    "service {}: {}",
                    service.spec.name, rollout.message
                )));
            }
            match operation.filter(|operation| **operation != Operation::Keep) {
                Some(Operation::KeepUnsettled)
                    if owner(&service.spec.labels) == Some(&self.request.stack) =>
                {
                    let flags = WaitFlags {
                        detach: false,
                        quiet: self.flags.quiet,
                    };
                    let change = if self.is_rollback() {
                        Change::Rollback
                    } else {
                        Change::Spec
                    };
                    flags
                        .wait(
                            AcceptedChange::of(service, change, service.version),
                            context,
                        )
                        .await?;
                }
                Some(_) => {
                    context
                        .out
                        .warn(&closed_ports::warnings(&service.closed_ports));
                    if service.spec.task.container.checks.primary.is_some() {
                        let request = v1::ListTasksRequest {
                            service_id: service.id.clone(),
                            node_id: String::new(),
                        };
                        context
                            .out
                            .warn(primary::warning(&daemon.tasks(request).await?).as_slice());
                    }
                }
                None => {}
            }
        }
        let specs = services
            .iter()
            .map(|service| &service.spec)
            .filter(|spec| operations.contains_key(&*spec.name));
        let specs: Vec<_> = specs.into_iter().collect();
        tokio::select! {
            biased;
            _ = tokio::signal::ctrl_c() => Err(Error::Failed("interrupted; check `muster route ls`".to_owned())),
            confirmed = crate::wait::routes::confirm(&context.host, &specs) => confirmed,
        }
    }
}

fn status(response: &v1::WatchStackResponse) -> Option<stack_revision::Status> {
    response.revision.as_ref().map(v1::StackRevision::status)
}

/// Follows a revision until its deployment has finished, or until `is_enough`. Returns the last response.
async fn watch(
    stack: &str,
    revision: u64,
    mut hooks: Option<HookOutput<'_>>,
    context: &mut Context<'_>,
    mut is_enough: impl FnMut(&v1::WatchStackResponse, &mut Context<'_>) -> bool,
) -> Result<v1::WatchStackResponse, Error> {
    let host = context.host.clone();
    let mut responses = ResumingStream::new(async |_| {
        let request = v1::WatchStackRequest {
            stack: stack.to_owned(),
            revision,
        };
        let daemon = Daemon::connect(&host).await?;
        Ok(daemon.stacks().watch_stack(request).await?.into_inner())
    });
    loop {
        let event = tokio::select! {
            event = responses.next(context.out) => Ok(event?),
            Some(line) = OptionFuture::from(hooks.as_mut().map(HookOutput::next)) => Err(line),
        };
        let response = match event {
            Err(line) => {
                context.out.note(line);
                continue;
            }
            Ok(StreamEvent::Response(response)) => response,
            Ok(StreamEvent::Gone) => return Ok(v1::WatchStackResponse::default()),
            Ok(StreamEvent::Unsupported) => return Err(older_leader()),
        };
        let is_active = matches!(
            status(&response),
            Some(stack_revision::Status::Deploying | stack_revision::Status::RollingBack)
        );
        if is_enough(&response, context) || !is_active {
            if let Some(hooks) = hooks {
                hooks.finish(context.out).await;
            }
            return Ok(response);
        }
        if let Some(hooks) = &mut hooks {
            hooks.follow(&response.steps);
        }
    }
}

fn rejected(status: Status) -> Error {
    if super::is_unsupported(&status) {
        older_leader()
    } else {
        status.into()
    }
}

fn older_leader() -> Error {
    Error::Failed(
        "nothing was changed: the leader runs an older muster, which does not know the \
         deployments of this version; upgrade all managers, or run the command on the leader's \
         host"
            .to_owned(),
    )
}
