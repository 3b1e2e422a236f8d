//! Collects everything that stands in the way of a deployment, so the user learns of all of it at once.
//!
//! An *obstacle* is a reason not to deploy yet. A *trial* builds the images and has the managers plan the deployment,
//! but changes nothing in the cluster. A dry run is a trial, and so is `muster up` while Docker Compose still runs the
//! project. Stopping that project causes an outage, so it is advised only when nothing else is in the way.

use std::collections::BTreeMap;

use muster_archive::LocalImage;
use muster_compose::{
    Finding, Findings, Severity,
    finding::{self, FindingKind},
};
use muster_proto::v1::{self, deploy_stack_request::Target};
use muster_types::obstacles;

use super::{
    build,
    deploy::StackDeployment,
    deployment::{ChangeReport, Deployment, DeploymentFlags, PlanFormat, json},
    volume_notes,
};
use crate::{connect::Daemon, context::Context, error::Error, out::Out};

/// The containers of the project that Docker Compose runs on one node.
#[derive(Clone, Debug)]
pub(in crate::commands) struct RunningProject {
    pub description: String,
    /// How to stop them.
    pub next_step: String,
    /// What to do if they belong to another project of the same name.
    pub alternative: String,
}

#[derive(Debug, Default)]
pub(in crate::commands) struct Review {
    pub obstacles: Vec<String>,
    pub running_projects: Vec<RunningProject>,
    /// What the running projects release when they stop.
    pub takeover: v1::Takeover,
    /// The warnings that have been printed.
    warnings: Vec<String>,
    has_file_errors: bool,
}

impl Review {
    /// Creates a review with the warnings about the files, which have been printed.
    pub(in crate::commands) fn with_warnings_of(findings: &Findings) -> Self {
        Self {
            warnings: findings.list().iter().map(ToString::to_string).collect(),
            ..Self::default()
        }
    }

    /// Prints the warnings about the files, and keeps the errors as obstacles.
    ///
    /// `of_text` has the findings that follow from the text of the files alone. Their advice is returned and not
    /// printed, because it is old news if the deployment changes nothing.
    pub(in crate::commands) fn add_findings(
        &mut self,
        findings: &Findings,
        of_text: &[Finding],
        out: &mut Out,
    ) -> Vec<String> {
        self.has_file_errors |= findings.has_errors();
        let (advice, others): (Vec<_>, Vec<_>) = findings.list().into_iter().partition(|finding| {
            finding.level != Severity::Error
                && matches!(
                    finding.kind,
                    FindingKind::Other | FindingKind::UnsetEnvironment(_)
                )
                && of_text.contains(finding)
        });
        for finding in finding::summarized(others) {
            if finding.level == Severity::Error {
                self.obstacles.push(finding.to_string());
            } else {
                out.note(&finding);
                self.warnings.push(finding.to_string());
            }
        }
        let advice = finding::summarized(advice);
        advice.iter().map(ToString::to_string).collect()
    }

    pub(in crate::commands) fn warn(&mut self, warnings: &[String], out: &mut Out) {
        out.warn(warnings);
        self.warnings.extend_from_slice(warnings);
    }

    /// Keeps the error of a check as obstacles. Returns the value of a check that has passed.
    pub(in crate::commands) fn note<T>(&mut self, outcome: Result<T, Error>) -> Option<T> {
        match outcome {
            Ok(value) => Some(value),
            Err(error) => {
                self.obstacles
                    .extend(obstacles::of_message(&error.to_string()));
                None
            }
        }
    }

    pub(in crate::commands) fn has_obstacles(&self) -> bool {
        !self.obstacles.is_empty() || !self.running_projects.is_empty()
    }

    pub(super) fn warnings(&self) -> &[String] {
        &self.warnings
    }

    /// Returns all obstacles. Those about running projects come last.
    pub(in crate::commands) fn all_obstacles(&self) -> Vec<String> {
        let mut lines = self.obstacles.clone();
        for project in &self.running_projects {
            let next_step = if self.obstacles.is_empty() {
                project.next_step.as_str()
            } else {
                "leave it running until `muster up` finds no other obstacle"
            };
            let description = &project.description;
            let alternative = &project.alternative;
            lines.push(format!("{description}; {next_step}; {alternative}"));
        }
        lines
    }

    pub(super) fn fail_on_obstacles(&self) -> Result<(), Error> {
        if self.has_obstacles() {
            return Err(Error::Failed(obstacles::message(&self.all_obstacles())));
        }
        Ok(())
    }

    /// Returns whether a trial is worth its time. The user is about to stop a project, or has asked for the plan.
    fn needs_trial(&self, flags: DeploymentFlags) -> bool {
        !self.running_projects.is_empty() || (flags.dry_run && !self.has_file_errors)
    }
}

impl StackDeployment {
    /// Deploys the stack, unless this is a dry run or the review has obstacles. The error then lists all obstacles that
    /// can be known without a deployment.
    pub(in crate::commands) async fn run_after(
        self,
        mut review: Review,
        daemon: &Daemon,
        context: &mut Context<'_>,
    ) -> Result<(), Error> {
        self.flags.check()?;
        if !self.flags.dry_run && !review.has_obstacles() {
            return self.run(daemon, context).await;
        }
        for warning in &self.report.advice {
            context.out.note(warning);
            review.warnings.push(warning.clone());
        }
        if review.needs_trial(self.flags) {
            let prepared = self.prepare_trial(&mut review, daemon, context).await;
            if let Some(deployment) = review.note(prepared) {
                return deployment.try_out(review, daemon, context).await;
            }
        }
        if self.flags.format == PlanFormat::Json {
            let value = json::without_plan(&self.stack.name, &review);
            context.out.line(format_args!("{value:#}"))?;
        }
        review.fail_on_obstacles()
    }

    async fn prepare_trial(
        &self,
        review: &mut Review,
        daemon: &Daemon,
        context: &mut Context<'_>,
    ) -> Result<Deployment, Error> {
        let mut request = self.request(daemon, context).await?;
        let images = build::unpushed(&self.stack, &self.builds, review, daemon, context).await;
        if let Some(Target::Spec(spec)) = &mut request.target {
            describe_unpushed_images(spec, &images);
            spec.takeover = Some(review.takeover.clone());
        }
        let mut notes = self.notes.clone();
        notes.extend(volume_notes::notes(&self.stack, daemon).await?);
        Ok(Deployment {
            request,
            flags: self.flags,
            notes,
            report: ChangeReport::default(),
        })
    }
}

/// A trial pushes nothing, so its request has to describe the images that a deployment would push.
fn describe_unpushed_images(spec: &mut v1::StackSpec, images: &BTreeMap<String, LocalImage>) {
    for service in &mut spec.services {
        let task = service.spec.as_ref().and_then(|spec| spec.task.as_ref());
        if let Some(container) = task.and_then(|task| task.container.as_ref())
            && let Some(image) = images.get(&container.image)
        {
            service.built = image.variants.iter().map(Into::into).collect();
        }
    }
}
