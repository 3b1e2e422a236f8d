//! Sends a deployment or a rollback to the managers, shows their plan, and follows its progress. `muster stack deploy`,
//! `muster stack rollback` and `muster up` all end here.
//!
//! Once the managers have accepted a deployment, they complete it without this client. An interrupted command therefore
//! changes nothing about the outcome, and its error says where to find that outcome.

mod clients;
mod hook_output;
pub(super) mod json;
pub mod plan;
mod progress;

use std::collections::BTreeMap;

use clap::ValueEnum;
use futures_util::future::OptionFuture;
use muster_proto::{
    rejection::RejectionReason,
    v1::{self, stack_change::Operation, stack_revision, stack_step},
};
use muster_types::stack::owner;

use self::{hook_output::HookOutput, progress::StepProgress};
use super::{objects, review::Review};
use crate::{
    commands::service::wait_flags::{AcceptedChange, Change, WaitFlags},
    connect::{Daemon, retry},
    context::Context,
    error::Error,
    view::{ServiceView, closed_ports, primary},
    wait::follow::{ResumingStream, StreamEvent},
};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum PlanFormat {
    /// lines for people
    #[default]
    Text,
    /// an object with the changes, notes, warnings and obstacles
    Json,
}

#[derive(clap::Args, Clone, Copy, Debug)]
pub struct DeploymentFlags {
    /// Show the plan, and change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Layout of the plan of --dry-run
    #[arg(long, value_enum, default_value_t, value_name = "LAYOUT")]
    pub format: PlanFormat,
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

impl DeploymentFlags {
    pub(super) fn check(self) -> Result<(), Error> {
        if self.format == PlanFormat::Json && !self.dry_run {
            return Err(Error::Usage(
                "--format json prints the plan of a dry run; add --dry-run".to_owned(),
            ));
        }
        Ok(())
    }
}

/// What a deployment prints only if it changes something.
#[derive(Debug, Default)]
pub(in crate::commands) struct ChangeReport {
    /// Warnings about the text of the files. They are also printed if the managers reject the deployment.
    pub advice: Vec<String>,
    /// The plan and the result are printed only then too.
    pub includes_plan: bool,
}

/// A request to deploy or roll back a stack, and how to report it.
#[derive(Debug)]
pub(super) struct Deployment {
    pub(super) request: v1::DeployStackRequest,
    pub(super) flags: DeploymentFlags,
    /// Notes for the plan besides those of the managers.
    pub(super) notes: Vec<String>,
    pub(super) report: ChangeReport,
}

impl Deployment {
    pub(super) async fn run(
        mut self,
        daemon: &Daemon,
        context: &mut Context<'_>,
    ) -> Result<(), Error> {
        self.flags.check()?;
        if self.flags.dry_run {
            return self.try_out(Review::default(), daemon, context).await;
        }
        let outcome = self.begin(daemon, context).await;
        if outcome.as_ref().is_ok_and(|accepted| accepted.unchanged) {
            self.flags.quiet |= self.report.includes_plan;
        } else {
            for warning in &self.report.advice {
                context.out.note(warning);
            }
        }
        let accepted = outcome?;
        let stack = &self.request.stack;
        let plan = accepted.plan.unwrap_or_default();
        if !self.flags.quiet {
            for line in plan::lines(&self.request, &plan, &self.notes)? {
                context.out.note(line);
            }
        }
        context.out.warn(&plan.warnings);

        let revision = accepted.revision;
        let is_finished = if accepted.unchanged {
            true
        } else {
            self.wait_for_outcome(revision, daemon, context).await?
        };
        if !self.flags.detach {
            self.check_services(&plan, daemon, context).await?;
        }
        if self.flags.quiet {
            return Ok(());
        }

        let revision_state = if accepted.unchanged {
            "unchanged"
        } else {
            "recorded"
        };
        let stack_state = match plan.returns_to {
            _ if self.flags.detach || !is_finished => {
                format!("is accepted; watch it with `muster stack services {stack}`")
            }
            Some(earlier) => format!("is rolled back to revision {earlier}"),
            None if self.is_rollback() => "is rolled back".to_owned(),
            None => "is deployed".to_owned(),
        };
        context
            .out
            .note(format_args!("revision {revision} is {revision_state}"));
        context
            .out
            .note(format_args!("stack {stack} {stack_state}"));
        Ok(())
    }

    /// Requests the plan, and fails with all obstacles of the managers and of the review. A dry run first prints the
    /// plan to standard output.
    pub(super) async fn try_out(
        &self,
        mut review: Review,
        daemon: &Daemon,
        context: &mut Context<'_>,
    ) -> Result<(), Error> {
        let send = async || {
            let response = daemon.stacks().plan_stack(self.request.clone()).await;
            Ok(response?.into_inner())
        };
        let is_json = self.flags.format == PlanFormat::Json;
        let planned = match retry::when_overtaken(send).await {
            // The error keeps its status, which may ask for consent.
            Err(error) if !is_json && !review.has_obstacles() => return Err(error),
            outcome => review.note(outcome),
        };
        if let Some(planned) = &planned {
            review.warn(&planned.warnings, context.out);
        }
        let stack = &self.request.stack;
        if is_json {
            let value = match &planned {
                Some(planned) => json::with_plan(stack, planned, &self.notes, &review)?,
                None => json::without_plan(stack, &review),
            };
            context.out.line(format_args!("{value:#}"))?;
        } else if self.flags.dry_run
            && let Some(planned) = &planned
        {
            for line in plan::lines(&self.request, planned, &self.notes)? {
                context.out.line(line)?;
            }
        }
        review.fail_on_obstacles()
    }

    /// Shows the progress of the revision, and fails if its deployment fails. Returns `false` if the deployment is
    /// still in progress, which happens with `--detach`.
    async fn wait_for_outcome(
        &self,
        revision: u64,
        daemon: &Daemon,
        context: &mut Context<'_>,
    ) -> Result<bool, Error> {
        let stack = &self.request.stack;
        let mut progress = StepProgress::new(self.flags.quiet, self.is_rollback());
        // The signal comes first, so an interrupted command never reports a success.
        let outcome = tokio::select! {
            biased;
            _ = tokio::signal::ctrl_c() => Err(Error::Failed("interrupted".to_owned())),
            outcome = self.follow(revision, &mut progress, daemon, context) => outcome,
        };
        context.out.leave_live(&[]);
        match outcome {
            Ok(last_response) => progress::outcome(stack, &last_response).map_err(Error::Failed),
            Err(error) => Err(Error::Failed(format!(
                "{error}\nthe managers continue with revision {revision} of stack {stack}; \
                 `muster stack history {stack}` shows its outcome, and `muster stack rollback \
                 {stack}` undoes it"
            ))),
        }
    }

    fn is_rollback(&self) -> bool {
        matches!(
            self.request.target,
            Some(v1::deploy_stack_request::Target::RollbackTo(_))
        )
    }

    /// Sends the request. If another deployment of the stack is in progress, waits for its end and sends it again.
    async fn begin(
        &self,
        daemon: &Daemon,
        context: &mut Context<'_>,
    ) -> Result<v1::DeployStackResponse, Error> {
        let stack = &self.request.stack;
        loop {
            let send = async || {
                let response = daemon.stacks().deploy_stack(self.request.clone()).await;
                Ok(response?.into_inner())
            };
            match retry::when_overtaken(send).await {
                Err(Error::Rejected(status))
                    if RejectionReason::of(&status) == Some(RejectionReason::StackDeploying) => {}
                outcome => return outcome,
            }
            context.out.note(format_args!(
                "waiting for another deployment of stack {stack}; `muster stack rollback {stack}` \
                 cancels that one, or `muster stack rm {stack}` if it is the first"
            ));
            // Revision 0 stands for the latest one.
            watch(stack, 0, None, context, |_, _| false).await?;
        }
    }

    /// Shows the steps of the revision until it has finished or, with `--detach`, until all steps have begun.
    async fn follow(
        &self,
        revision: u64,
        progress: &mut StepProgress,
        daemon: &Daemon,
        context: &mut Context<'_>,
    ) -> Result<v1::WatchStackResponse, Error> {
        let shows_hook_output = !self.flags.quiet && !self.flags.detach;
        let hook_output = shows_hook_output.then(|| HookOutput::new(daemon));
        watch(
            &self.request.stack,
            revision,
            hook_output,
            context,
            |response, context| {
                progress.show(response, context.out);
                self.flags.detach && have_all_steps_begun(response)
            },
        )
        .await
    }

    /// Checks the services of the plan after the deployment.
    ///
    /// It fails if canaries have no verdict, waits for unchanged services that are not ready, and warns of closed
    /// ports and missing primaries of the changed ones. At last, it confirms the routes and ports of all.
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
        let mut planned_specs = Vec::new();
        for service in &services {
            let Some(operation) = operations.get(service.spec.name.as_str()) else {
                continue;
            };
            planned_specs.push(&service.spec);
            if let Some(rollout) = service.undecided_canaries() {
                return Err(Error::Failed(format!(
                    "service {}: {}",
                    service.spec.name, rollout.message
                )));
            }
            let belongs_to_stack = owner(&service.spec.labels) == Some(&self.request.stack);
            if *operation == Operation::KeepUnsettled && belongs_to_stack {
                self.wait_until_ready(service, context).await?;
            } else if *operation != Operation::Keep {
                warn_of_ports_and_primary(service, daemon, context).await?;
            }
        }
        let confirmation = async {
            crate::wait::routes::confirm(&context.host, &planned_specs).await?;
            crate::wait::ports::confirm(daemon, &planned_specs, context.out).await
        };
        tokio::select! {
            biased;
            _ = tokio::signal::ctrl_c() => Err(Error::Failed("interrupted; check `muster status`".to_owned())),
            confirmed = confirmation => confirmed,
        }
    }

    /// Waits for a service that the deployment has left unchanged, but whose tasks were not ready.
    async fn wait_until_ready(
        &self,
        service: &ServiceView,
        context: &mut Context<'_>,
    ) -> Result<(), Error> {
        let flags = WaitFlags {
            detach: false,
            quiet: self.flags.quiet,
        };
        let change = if self.is_rollback() {
            Change::Rollback
        } else {
            Change::Spec
        };
        let accepted_change = AcceptedChange::of(service, change, service.version);
        flags.wait(accepted_change, context).await?;
        Ok(())
    }
}

/// Warns if nodes could not open ports of the service, or if it should have a primary and has none.
async fn warn_of_ports_and_primary(
    service: &ServiceView,
    daemon: &Daemon,
    context: &mut Context<'_>,
) -> Result<(), Error> {
    context
        .out
        .warn(&closed_ports::warnings(&service.closed_ports));
    if service.spec.task.container.checks.primary.is_some() {
        let request = v1::ListTasksRequest {
            service_id: service.id.clone(),
            node_id: String::new(),
        };
        let tasks = daemon.tasks(request).await?;
        context.out.warn(primary::warning(&tasks).as_slice());
    }
    Ok(())
}

/// Returns whether the deployment is in progress, and each of its steps is running or done.
fn have_all_steps_begun(response: &v1::WatchStackResponse) -> bool {
    let mut states = response.steps.iter().map(v1::StackStep::state);
    status(response) == Some(stack_revision::Status::Deploying)
        && states.all(|state| matches!(state, stack_step::State::Running | stack_step::State::Done))
}

fn status(response: &v1::WatchStackResponse) -> Option<stack_revision::Status> {
    response.revision.as_ref().map(v1::StackRevision::status)
}

/// Follows a revision until its deployment has finished, or until `should_stop` returns `true`. That function is
/// called for each response. Returns the last response, which is empty if the stack was removed.
async fn watch(
    stack: &str,
    revision: u64,
    mut hook_output: Option<HookOutput<'_>>,
    context: &mut Context<'_>,
    mut should_stop: impl FnMut(&v1::WatchStackResponse, &mut Context<'_>) -> bool,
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
            event = responses.next(context.out) => event?,
            Some(line) = OptionFuture::from(hook_output.as_mut().map(HookOutput::next)) => {
                context.out.note(line);
                continue;
            }
        };
        let response = match event {
            StreamEvent::Response(response) => response,
            StreamEvent::Gone => return Ok(v1::WatchStackResponse::default()),
        };
        let is_active = matches!(
            status(&response),
            Some(stack_revision::Status::Deploying | stack_revision::Status::RollingBack)
        );
        if should_stop(&response, context) || !is_active {
            if let Some(hook_output) = hook_output {
                hook_output.finish(context.out).await;
            }
            return Ok(response);
        }
        if let Some(hook_output) = &mut hook_output {
            hook_output.follow(&response.steps);
        }
    }
}
