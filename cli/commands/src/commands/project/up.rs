//! `muster up` deploys the Compose project of the current directory as a stack.
//!
//! The command reads the files, asks the cluster what it has of the project, adapts the mounts, and hands the stack to
//! [`StackDeployment`]. Before it changes anything, it collects *obstacles*: reasons not to deploy yet, such as a
//! service that could start without its data. Any obstacle fails the command, which then lists all of them.

use std::{os::unix::fs::MetadataExt, path::Path, time::Duration};

use clap::ValueEnum;
use muster_compose::{Findings, Project, Stack, build, stack::service_name};
use muster_proto::v1;
use muster_types::{mount::Mount, show, stack::owner};

use super::{
    ClusterView, ProjectFlags, addresses, included_names, mounts, networks, one_off,
    removed_volumes,
    selection::{Purpose, SelectionFlags, ServiceChoices},
    takeover,
};
use crate::{
    commands::{
        registry::auth_flag::AuthFlag,
        service::run::RunDefinition,
        stack::{
            deploy::{ResolveImage, StackDeployment, check_context},
            deployed,
            deployment::{ChangeReport, DeploymentFlags, PlanFormat},
            files::{ComposeEnvironment, usable},
            objects,
        },
    },
    connect::Daemon,
    context::Context,
    error::Error,
};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum PullPolicy {
    /// all tags, so those that have moved replace tasks
    Always,
    /// tags that are new in the file
    #[default]
    #[value(alias = "policy")]
    Missing,
    /// none; each image must be in the cluster or on this machine
    Never,
}

/// Deploy the Compose project of this directory, or change it
///
/// The files mean what they mean to `docker compose up`. Images with build: are built, and the files that the project
/// mounts travel with the stack. The command waits until the services run, and prints their addresses. If a service
/// fails to start, the stack returns to its last working revision.
///
/// With names, only those services and their dependencies are deployed, and all others stay as they are. A stopped
/// service starts if it is named, or if no service is.
#[derive(clap::Args, Clone, Debug, Default)]
#[command(after_help = "Examples:
  muster up
  muster up --dry-run
  muster up --no-deps --force-recreate web
  muster up -f compose.yml -f production.yml -p shop")]
#[expect(clippy::struct_excessive_bools, reason = "flags")]
pub struct Args {
    #[command(flatten)]
    pub project: ProjectFlags,
    /// Show the plan, and change nothing in the cluster; images are built, but not pushed
    #[arg(long)]
    pub dry_run: bool,
    /// Layout of the plan of --dry-run
    #[arg(long, value_enum, default_value_t, value_name = "LAYOUT")]
    pub format: PlanFormat,
    /// Print the merged files with their variables replaced, like `docker compose config`, and contact no cluster
    #[arg(long)]
    pub print_config: bool,
    /// Build no images, and use those of the last build
    #[arg(long)]
    pub no_build: bool,
    /// Look up these tags in their registries
    #[arg(long, value_enum, default_value_t, value_name = "IMAGES")]
    pub pull: PullPolicy,
    /// Remove services, networks, secrets and configs of the stack that the files do not have
    #[arg(long, visible_alias = "prune")]
    pub remove_orphans: bool,
    /// Start even if data of Docker Compose on these nodes cannot be found or used; the rest is still taken over
    #[arg(long, value_name = "NODES", value_delimiter = ',')]
    pub assume_empty: Vec<String>,
    /// Fail if the services do not run after this number of seconds; the deployment continues
    #[arg(long, value_name = "N", value_parser = crate::flags::whole(0..=u32::MAX))]
    pub wait_timeout: Option<u32>,
    /// Show only warnings and errors
    #[arg(short, long)]
    pub quiet: bool,
    #[command(flatten)]
    pub auth: AuthFlag,
    /// Follow no logs, which is the default
    #[arg(short, long, hide = true)]
    pub detach: bool,
    /// Wait until the services run, which is the default
    #[arg(long, hide = true)]
    pub wait: bool,
    /// Build images, which is the default
    #[arg(long, hide = true)]
    pub build: bool,
    /// Show no progress of pulls, which is the default
    #[arg(long, hide = true)]
    pub quiet_pull: bool,
    #[command(flatten)]
    pub selection: SelectionFlags,
}

pub async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    crate::flags::apart(("--no-build", args.no_build), &[("--build", args.build)])?;
    args.selection.check()?;
    let selection = args.selection.selection();
    let mut findings = Findings::default();
    let mut project = args
        .project
        .load_selected(selection, context.environment, &mut findings)?;
    if !findings.has_errors() {
        args.selection.apply_scale(&mut project)?;
    }
    if args.print_config {
        usable(&findings, context.out)?;
        return context.out.bytes(project.yaml().as_bytes());
    }
    deploy(args, Purpose::Up, project, findings, context).await?;
    Ok(())
}

/// Deploys a loaded project. `findings` are those of its loading. For a run of a service that has been started, it
/// returns the definition in the files.
pub(super) async fn deploy(
    args: Args,
    purpose: Purpose,
    project: Project,
    mut findings: Findings,
    context: &mut Context<'_>,
) -> Result<Option<RunDefinition>, Error> {
    let inputs = ComposeEnvironment(context.environment);
    let mut stack = project.stack(&project.compose_name, &mut findings);
    let findings_of_text = findings.list();
    deployed::read_files(&mut stack, &mut findings, context).await;
    if args.pull == PullPolicy::Never {
        forbid_pulls(&mut stack);
    }
    let mut builds = if args.no_build {
        build::Builds::new()
    } else {
        build::ordered(&stack, &project.origin.dir, &inputs, &mut findings)
    };
    if findings.has_errors() {
        usable(&findings, context.out)?;
    }
    check_context(&stack, context)?;
    let daemon = context.connect().await?;
    let mut cluster = survey(&stack, &project.origin.dir, &daemon, context).await?;
    if super::bound_volumes::mount(&project, &mut stack, &cluster) {
        // The nodes have not been queried for the new sources.
        cluster = survey(&stack, &project.origin.dir, &daemon, context).await?;
    }
    let selected_count = stack.services.len();
    let choices = ServiceChoices::decide(&args.selection, purpose, &project, &mut stack, &cluster);
    if !builds.is_empty() && stack.services.len() < selected_count {
        builds = build::ordered(&stack, &project.origin.dir, &inputs, &mut findings);
    }
    if matches!(purpose, Purpose::Run { rebuilds: false }) {
        one_off::drop_builds_in_use(&mut builds, &stack, &cluster);
    }
    let has_chosen_name = args.project.project_name.is_some();
    let (mut review, warnings) = takeover::check(&stack, &cluster, has_chosen_name);
    let obstacles = &mut review.obstacles;
    obstacles.extend(takeover::check_data(&stack, &cluster, &args.assume_empty));
    if !obstacles.is_empty() && !cluster.project.silent_nodes.is_empty() {
        obstacles.extend(standby_advice(&cluster, &daemon).await?);
    }
    obstacles.extend(included_names::check_up(&project, &stack, &cluster, &daemon).await?);
    // Each of those obstacles may be the reason why a volume is missing.
    if obstacles.is_empty() {
        obstacles.extend(deployed::missing_external_volumes(&stack, &cluster.project));
    }
    obstacles.extend_from_slice(&choices.obstacles);
    let existing_networks = networks::of_cluster(&cluster, &daemon).await?;
    networks::check(&stack, &cluster, &existing_networks, &mut review);
    // Even a dry run would show a wrong plan.
    let prunes_beside_profile = args.remove_orphans && has_inactive_service(&project, &cluster);
    if let Some(obstacle) = choices.leader_obstacle(prunes_beside_profile, &cluster) {
        return Err(Error::Failed(format!("nothing was changed: {obstacle}")));
    }
    review.warn(&warnings, context.out);
    takeover::adopt_unnamed_volumes(&mut stack, &cluster, &mut findings);
    let placed = mounts::place(&mut stack, &project.origin, &cluster, &mut findings);
    if !findings.has_errors() {
        takeover::check_mounts(&stack, &cluster, &mut findings);
    }
    muster_compose::volumes::warn(&stack, &mut findings);
    let mut advice = review.add_findings(&findings, &findings_of_text, context.out);
    if !args.quiet {
        advice.extend(placed.missing_note.map(|note| format!("note: {note}")));
    }
    if !args.dry_run && !review.has_obstacles() {
        for directory in &placed.missing_directories {
            // The directory shows the managers which node this is. If this user may not create it, the engine does.
            let _ = std::fs::create_dir_all(directory);
        }
    }
    super::first_nodes::record(&mut stack, &cluster);
    removed_volumes::mark_external_volumes(&mut stack, &cluster);
    let part = choices.finish(&project, &mut stack, &cluster);
    let wait_seconds = args.wait_timeout.filter(|seconds| *seconds > 0);
    let mut deployment = StackDeployment {
        stack,
        builds,
        part,
        wait_timeout: wait_seconds.map(|seconds| Duration::from_secs(seconds.into())),
        flags: DeploymentFlags {
            dry_run: args.dry_run,
            format: args.format,
            detach: false,
            quiet: args.quiet,
        },
        prunes: args.remove_orphans,
        resolve_image: match args.pull {
            PullPolicy::Always => ResolveImage::Always,
            PullPolicy::Missing | PullPolicy::Never => ResolveImage::Changed,
        },
        auth: args.auth,
        notes: placed.notes,
        report: ChangeReport {
            advice,
            includes_plan: purpose != Purpose::Up,
        },
        unset_variables: deployed::unset_variables(&findings),
    };
    deployment.notes.extend(choices.notes);
    let definition = if purpose != Purpose::Up && !review.has_obstacles() {
        one_off::adapt(&mut deployment, &project, &cluster, &daemon, context).await?
    } else {
        None
    };
    deployment.run_after(review, &daemon, context).await?;
    if purpose == Purpose::Up && !args.dry_run {
        addresses::print(&project.compose_name, args.quiet, &daemon, context).await?;
    }
    Ok(definition)
}

/// Treats each service as if it had `pull_policy: never`.
fn forbid_pulls(stack: &mut Stack) {
    stack.always_pulled.clear();
    for service in stack.services.values_mut() {
        service.never_pulls = true;
    }
}

/// Returns whether a service of an inactive profile is deployed.
fn has_inactive_service(project: &Project, cluster: &ClusterView) -> bool {
    let mut inactive_names = project
        .inactive
        .keys()
        .map(|key| service_name(&project.compose_name, key));
    inactive_names.any(|name| cluster.service(&name).is_some())
}

/// Returns the way to the project's data if its node is lost, and a standby has a copy of it.
async fn standby_advice(cluster: &ClusterView, daemon: &Daemon) -> Result<Option<String>, Error> {
    let volumes = cluster.project.volumes.iter();
    let names: Vec<String> = volumes.map(|volume| volume.name.clone()).collect();
    if names.is_empty() {
        return Ok(None);
    }
    for volume in daemon.list_volumes(names, false).await? {
        if let Some(standby) = volume.standby.filter(|standby| standby.can_promote) {
            return Ok(Some(format!(
                "volume {} is on a node that is down, and node {} has a standby copy; continue on it with \
                 `muster volume promote {}`, and then repeat this command with --assume-empty, which leaves that \
                 data as it is",
                volume.name,
                standby.node_name,
                show::shell_word(&volume.name)
            )));
        }
    }
    Ok(None)
}

/// Queries what the cluster has of the project in the directory `dir`.
async fn survey(
    stack: &Stack,
    dir: &Path,
    daemon: &Daemon,
    context: &Context<'_>,
) -> Result<ClusterView, Error> {
    let volume_names = stack
        .services
        .values()
        .flat_map(|service| &service.spec.task.container.mounts)
        .filter(|mount| mount.volume_options().is_some())
        .filter_map(Mount::data_source);
    let writable_mounts = stack.project_mounts.iter().filter(|mount| !mount.read_only);
    let request = v1::FindProjectRequest {
        stack: stack.name.clone(),
        volumes: volume_names.map(str::to_owned).collect(),
        sources: writable_mounts.map(|mount| mount.source.clone()).collect(),
        networks: networks::names(stack),
        directory: directory_identity(dir, context),
    };
    let mut stacks = daemon.stacks();
    let (project, services) = tokio::join!(stacks.find_project(request), objects::services(daemon));
    let project = project?.into_inner();
    let services: Vec<_> = services?
        .into_iter()
        .map(|service| service.spec)
        .filter(|spec| owner(&spec.labels) == Some(&stack.name))
        .collect();

    let has_compose_containers = project
        .nodes
        .values()
        .any(|node| !node.containers.is_empty());
    let mut ownerless_volumes = Vec::new();
    if services.is_empty() || has_compose_containers {
        for volume in daemon.list_volumes(Vec::new(), false).await? {
            let is_pinned = !volume.id.is_empty();
            if is_pinned && owner(&volume.labels).is_none() {
                ownerless_volumes.push(volume.name);
            }
        }
    }
    Ok(ClusterView {
        project,
        services,
        ownerless_volumes,
    })
}

/// Describes the directory so that a node can tell whether it sees the same one. Returns `None` if the command is
/// not connected through a local socket.
fn directory_identity(dir: &Path, context: &Context<'_>) -> Option<v1::DirectoryIdentity> {
    context.host.socket()?;
    Some(v1::DirectoryIdentity {
        hostname: nix::unistd::gethostname().ok()?.into_string().ok()?,
        path: dir.to_str()?.to_owned(),
        inode: dir.metadata().ok()?.ino(),
    })
}
