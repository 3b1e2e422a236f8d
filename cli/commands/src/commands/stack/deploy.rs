//! `muster stack deploy` reads Compose files and sends the stack to the managers. `muster up` reads its files by other
//! rules, and then uses [`StackDeployment`] too.
//!
//! No image is pushed before the files have been checked, and before the request is known to fit its size limit. A dry
//! run builds the images but pushes none.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use clap::ValueEnum;
use muster_compose::{
    Dialect, Findings, Stack,
    build::Builds,
    stack::{ContentSource, DependencyCondition, StackFile, StackNetwork, StackService},
};
use muster_proto::v1::{
    self, deploy_stack_request::Target, stack_service::Recreate, stack_spec::ResolveImages,
};
use muster_types::{
    name::is_valid_name, parse::QuotedInput, project, show, stack::REQUEST_BYTES_MAX,
};
use prost::Message as _;

use super::{
    deployed,
    deployment::{ChangeReport, Deployment, DeploymentFlags},
    files::{FileFlags, usable},
    objects,
    review::Review,
    volume_notes,
};
use crate::connect::context_file::ContextFile;
use crate::{
    commands::registry::auth_flag::{AuthFlag, DeployCredentials},
    connect::Daemon,
    context::Context,
    error::Error,
};

/// Images whose digest is looked up in their registry again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum ResolveImage {
    /// all, so tags that have moved replace tasks
    Always,
    /// those whose name in the file has changed
    #[default]
    Changed,
    /// none
    Never,
}

/// Deploy a stack from Compose files, or change it
///
/// The managers make a plan and carry it out, also if this command is interrupted. Services change in the order of
/// depends_on, and unchanged ones keep running. If a service fails, the whole stack is rolled back.
///
/// The files mean what they mean to `docker stack deploy`: images are built only with --build, and bind mounts name
/// paths of the nodes. For a project of Docker Compose, use `muster up`. This command rejects a stack of `muster up`.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster stack deploy -c compose.yml shop
  muster stack deploy -c compose.yml -c production.yml --prune shop
  muster stack deploy -c compose.yml --dry-run shop")]
pub struct Args {
    #[command(flatten)]
    pub files: FileFlags,
    /// Remove services, networks, secrets and configs of the stack that the files do not have
    #[arg(long)]
    pub prune: bool,

    /// Build and push the images of the services that have build:
    #[arg(long)]
    pub build: bool,
    #[command(flatten)]
    pub flags: DeploymentFlags,
    /// Look up the digests of these images again (default changed; Swarm: always)
    #[arg(
        long,
        value_enum,
        default_value_t,
        hide_default_value = true,
        value_name = "IMAGES"
    )]
    pub resolve_image: ResolveImage,
    #[command(flatten)]
    pub auth: AuthFlag,
    /// Name of the stack
    #[arg(value_name = "STACK", help_heading = "Arguments")]
    pub stack: String,
}

pub async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    crate::flags::apart(
        ("--build", args.build),
        &[(
            "--resolve-image never",
            matches!(args.resolve_image, ResolveImage::Never),
        )],
    )?;
    let mut findings = Findings::default();
    let (stack, builds) = read_stack(&args, &mut findings, context).await?;
    let daemon = context.connect().await?;
    let services = objects::services(&daemon).await?;
    project::check_is_no_project(&stack.name, services.iter().map(|service| &service.spec))
        .map_err(|error| Error::Failed(error.to_string()))?;
    let specs = services.iter().map(|service| &service.spec);
    let mut review = Review::with_warnings_of(&findings);
    review.note(deployed::check_external_volumes(&stack, specs, &daemon).await);
    if !args.build {
        review.warn(&unbuilt_images(&stack), context.out);
    }
    let deployment = StackDeployment {
        stack,
        builds,
        part: DeployedPart::default(),
        flags: args.flags,
        wait_timeout: None,
        prunes: args.prune,
        resolve_image: args.resolve_image,
        auth: args.auth,
        notes: Vec::new(),
        report: ChangeReport::default(),
        unset_variables: deployed::unset_variables(&findings),
    };
    deployment.run_after(review, &daemon, context).await
}

/// Returns a warning for each service whose `build` the deployment leaves out.
fn unbuilt_images(stack: &Stack) -> Vec<String> {
    let mut warnings = Vec::new();
    for (key, service) in &stack.services {
        if service.build.is_some() {
            let image = &service.spec.task.container.image;
            warnings.push(format!(
                "nothing was built: service {key} has build:, and runs {image} as it is; --build builds it first"
            ));
        }
    }
    warnings
}

/// Which part of the files a deployment is about. The default is all of them.
#[derive(Debug, Default)]
pub(in crate::commands) struct DeployedPart {
    /// The stack's other services stay exactly as they are, even if a secret that they mount gets new content.
    pub is_partial: bool,
    /// Full names of the services that the files have, and that are not deployed this time.
    pub kept: BTreeSet<String>,
    /// By the keys of the services. The others get new tasks if they have changed.
    pub recreation: BTreeMap<String, Recreate>,
}

/// A stack that was read from its files, and how to deploy it.
#[derive(Debug)]
pub(in crate::commands) struct StackDeployment {
    pub stack: Stack,
    pub builds: Builds,
    pub part: DeployedPart,
    pub flags: DeploymentFlags,
    /// Time after which the command stops waiting for the deployment, and fails.
    pub wait_timeout: Option<Duration>,
    /// The objects of the deployed stack that the files do not have are removed.
    pub prunes: bool,
    pub resolve_image: ResolveImage,
    pub auth: AuthFlag,
    /// Notes that are printed after the plan.
    pub notes: Vec<String>,
    pub report: ChangeReport,
    /// The variables that the files use, and that are not set or empty on this machine.
    pub unset_variables: BTreeSet<String>,
}

impl StackDeployment {
    /// Pushes the images, and returns the spec for a single run. The deployment then builds nothing again.
    pub(in crate::commands) async fn prepare_run(
        &mut self,
        daemon: &Daemon,
        context: &mut Context<'_>,
    ) -> Result<v1::StackSpec, Error> {
        let spec = self.spec(daemon, context).await?;
        self.push_images(daemon, context).await?;
        self.builds.clear();
        Ok(spec)
    }

    async fn spec(
        &self,
        daemon: &Daemon,
        context: &mut Context<'_>,
    ) -> Result<v1::StackSpec, Error> {
        daemon.check_leader_version().await?;
        let specs = self.stack.services.values().map(|service| &service.spec);
        let images = specs.map(|spec| spec.task.container.image.as_str());
        let credentials = self.auth.credentials(images, daemon, context).await?;
        Ok(stack_spec(self, &credentials))
    }

    async fn push_images(&self, daemon: &Daemon, context: &mut Context<'_>) -> Result<(), Error> {
        super::build::build_and_push(&self.builds, daemon, context).await?;
        super::build::provide_unbuilt_images(&self.stack, &self.builds, daemon, context).await
    }

    pub(super) async fn request(
        &self,
        daemon: &Daemon,
        context: &mut Context<'_>,
    ) -> Result<v1::DeployStackRequest, Error> {
        let request = v1::DeployStackRequest {
            stack: self.stack.name.clone(),
            target: Some(Target::Spec(self.spec(daemon, context).await?)),
            restore_secrets: false,
        };
        if request.encoded_len() > REQUEST_BYTES_MAX {
            let size = show::bytes(request.encoded_len() as u64);
            let max = show::bytes(REQUEST_BYTES_MAX as u64);
            return Err(Error::Failed(format!(
                "the stack has {size} with its secrets and configs, and {max} are allowed; create \
                 large ones separately, and mark them as external"
            )));
        }
        Ok(request)
    }

    /// Pushes the images and deploys the stack. Commands call [`Self::run_after`], which also makes dry runs.
    pub(super) async fn run(self, daemon: &Daemon, context: &mut Context<'_>) -> Result<(), Error> {
        let request = self.request(daemon, context).await?;
        self.push_images(daemon, context).await?;
        let stack = &self.stack;
        let mut notes = self.notes;
        notes.extend(volume_notes::notes(stack, daemon).await?);
        let deployment = Deployment {
            request,
            flags: self.flags,
            notes,
            report: self.report,
        };
        let Some(limit) = self.wait_timeout else {
            return deployment.run(daemon, context).await;
        };
        let outcome = tokio::time::timeout(limit, deployment.run(daemon, context)).await;
        outcome.unwrap_or_else(|_elapsed| {
            context.out.leave_live(&[]);
            let name = &stack.name;
            Err(Error::Failed(format!(
                "stack {name} is not ready after {}s; the managers complete a deployment that they have begun, and \
                 `muster stack history {name}` shows its outcome",
                limit.as_secs()
            )))
        })
    }
}

/// Converts the stack to the form in which the managers receive it.
fn stack_spec(deployment: &StackDeployment, credentials: &DeployCredentials) -> v1::StackSpec {
    let stack = &deployment.stack;
    let services = stack
        .services
        .iter()
        .map(|(key, service)| wire_service(deployment, key, service, credentials));
    let networks = stack.networks.values().filter_map(|network| match network {
        StackNetwork::Own(spec) => Some((&**spec).into()),
        StackNetwork::External(_) => None,
    });
    let resolve_images = match deployment.resolve_image {
        ResolveImage::Always => ResolveImages::Always,
        ResolveImage::Changed => ResolveImages::Changed,
        ResolveImage::Never => ResolveImages::Never,
    };
    v1::StackSpec {
        services: services.collect(),
        networks: networks.collect(),
        files: stack.files.iter().map(wire_file).collect(),
        takeover: None,
        prune: deployment.prunes,
        pause_on_failure: stack.pauses_on_failure,
        resolve_images: resolve_images.into(),
        unset_variables: deployment.unset_variables.iter().cloned().collect(),
        partial: deployment.part.is_partial,
        kept_services: deployment.part.kept.iter().cloned().collect(),
    }
}

/// Converts the service that has `key` in the Compose files.
fn wire_service(
    deployment: &StackDeployment,
    key: &str,
    service: &StackService,
    credentials: &DeployCredentials,
) -> v1::StackService {
    let stack = &deployment.stack;
    let recreate = deployment.part.recreation.get(key).copied();
    let container = &service.spec.task.container;
    let network_owner = container.options.network_of.as_ref();
    let mut depends_on = Vec::new();
    let mut only_started = Vec::new();
    for dependency in &service.depends_on {
        let Some(required_service) = stack.active_service(&dependency.service) else {
            continue;
        };
        let name = &required_service.spec.name;
        depends_on.push(name.clone());
        if dependency.condition == DependencyCondition::Started
            && (stack.dialect == Dialect::Compose || network_owner == Some(name))
        {
            only_started.push(name.clone());
        }
    }
    v1::StackService {
        built: Vec::new(),
        spec: Some((&service.spec).into()),
        depends_on,
        only_started,
        resolves_image: stack.always_pulled.contains(key),
        needs_health_check: must_become_healthy(stack, key),
        keep_scale: !service.has_replicas,
        lacks_failure_action: service.unset.failure_action,
        lacks_order: service.unset.order,
        lacks_rollback_order: service.unset.rollback_order,
        recreate: recreate.unwrap_or(Recreate::IfChanged).into(),
        login: credentials.of_image(&container.image),
    }
}

/// Returns whether any service of the stack waits until the service with this key is healthy.
fn must_become_healthy(stack: &Stack, key: &str) -> bool {
    let mut dependencies = stack
        .services
        .values()
        .flat_map(|service| &service.depends_on);
    dependencies.any(|dependency| {
        dependency.condition == DependencyCondition::Healthy && dependency.service == key
    })
}

fn wire_file(file: &StackFile) -> v1::StackFile {
    let content = match &file.content {
        ContentSource::Bytes(bytes) => Some(v1::FileContent {
            bytes: bytes.clone(),
        }),
        // `deployed::read_files` has replaced each path with its content.
        ContentSource::External | ContentSource::Deployed | ContentSource::Path(_) => None,
    };
    v1::StackFile {
        spec: Some((&file.spec).into()),
        content,
        keeps_content: file.content == ContentSource::Deployed,
    }
}

/// Reads and checks the Compose files. It queries the cluster only for a secret whose file is missing.
async fn read_stack(
    args: &Args,
    findings: &mut Findings,
    context: &mut Context<'_>,
) -> Result<(Stack, Builds), Error> {
    check_name(&args.stack)?;
    let project = args
        .files
        .load(Some(&args.stack), context.environment, findings);
    let mut stack = project.stack(&args.stack, findings);
    deployed::read_files(&mut stack, findings, context).await;
    muster_compose::volumes::warn(&stack, findings);
    let builds = if args.build {
        args.files.builds(&stack, context.environment, findings)
    } else {
        Builds::new()
    };
    usable(findings, context.out)?;
    check_context(&stack, context)?;
    Ok((stack, builds))
}

/// Fails if the files name a context, and the command goes to another one.
pub(in crate::commands) fn check_context(
    stack: &Stack,
    context: &Context<'_>,
) -> Result<(), Error> {
    let current = crate::commands::contexts::name_of(&context.host);
    let Some(required) = &stack.context else {
        return Ok(());
    };
    if *required == current {
        return Ok(());
    }
    let context_file = ContextFile::read(context.environment)?;
    let next_step = if context_file.names().contains(required) {
        "name that one with --context"
    } else if context.host.given_name.as_ref() == Some(required) {
        // A CI job has no stored contexts, and gives its address a name in this way.
        return Ok(());
    } else {
        "create it with `muster context add NAME ADDRESS`, or set MUSTER_CONTEXT to its name beside MUSTER_HOST"
    };
    Err(Error::Failed(format!(
        "nothing was changed: the file is for the context {}, and this command goes to {current}; {next_step}",
        QuotedInput(required)
    )))
}

/// Checks the name of a stack, which becomes the prefix of the names of its objects.
pub(in crate::commands) fn check_name(name: &str) -> Result<(), Error> {
    if is_valid_name(name) {
        return Ok(());
    }
    Err(Error::Usage(format!(
        "a stack cannot be called {}; use letters, digits, - and _, with a letter or digit at the \
         start",
        QuotedInput(name)
    )))
}
