//! `muster service update`.

use muster_proto::v1;
use muster_types::service::ServiceSpec;

use super::{
    dry_run, rollback,
    wait_flags::{AcceptedChange, Change, WaitFlags},
};
use crate::{
    commands::registry::auth_flag::{AuthFlag, DeployCredentials},
    connect::{Daemon, retry},
    context::Context,
    environment::CommandEnvironment,
    error::Error,
    spec::change::{self, ChangeFlags},
    view::ServiceView,
};

/// Change a service
///
/// Settings that are not named stay unchanged. If the containers change, they are replaced slot by
/// slot, as the --update-… flags say. A change of labels or replicas does not replace running
/// tasks.
///
/// The command shows the progress until the change is complete. If the update is paused or rolled
/// back, it prints the reason with the output of the failed tasks, and exits with 1.
#[derive(clap::Args, Clone, Debug)]
#[command(
    override_usage = "muster service update [OPTIONS] SERVICE",
    after_help = "Examples:
  muster service update --image myapp:2.0.0 web
  muster service update --image myapp:2.0.0 --dry-run web
  muster service update --env-add LEVEL=debug --env-rm TRACE web
  muster service update --publish-rm 8000 --publish-add 9000:8000 web
  muster service update --force web                     replace every task without a change
  muster service update --rollback web                  back to the previous spec
  muster service update web                             resume a paused update

An empty value resets --user, --workdir, --hostname, --stop-signal and --health-cmd to the default."
)]
pub struct Args {
    #[command(flatten)]
    pub wait: WaitFlags,
    /// Show what would happen to tasks, and change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Return to the previous spec, without other changes
    #[arg(long)]
    pub rollback: bool,
    #[command(flatten)]
    pub auth: AuthFlag,
    #[command(flatten)]
    pub flags: ChangeFlags,
    /// Name or id of the service
    #[arg(value_name = "SERVICE", help_heading = "Arguments")]
    pub service: String,
}

pub async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    let changes_nothing = args.flags == ChangeFlags::default() && !args.auth.with_registry_auth;
    match (args.rollback, changes_nothing) {
        (true, true) => {
            let args = rollback::Args {
                wait: args.wait,
                dry_run: args.dry_run,
                service: args.service,
            };
            return rollback::run(args, context).await;
        }
        (true, false) => {
            return Err(Error::Usage(
                "--rollback cannot be combined with other changes; roll back first, then update \
                 again"
                    .to_owned(),
            ));
        }
        // An update without any flag is valid, because it resumes a paused rollout.
        (false, _) => {}
    }
    let daemon = context.connect().await?;
    let mut credentials = DeployCredentials::default();
    if args.auth.with_registry_auth {
        let image = match &args.flags.image {
            Some(image) => image.clone(),
            None => {
                daemon
                    .service(&args.service)
                    .await?
                    .spec
                    .task
                    .container
                    .image
            }
        };
        credentials = args
            .auth
            .credentials([image.as_str()], &daemon, context)
            .await?;
    }
    let environment = context.environment;
    let prepare = async || prepare(&daemon, &args, &credentials, environment).await;
    if args.dry_run {
        let image = args.flags.image.as_deref();
        crate::commands::image::share::warn_of_unpushed(image, &daemon, context).await?;
        let prepare_all = async || Ok(vec![prepare().await?]);
        return dry_run::update(&daemon, prepare_all, context.out).await;
    }
    crate::commands::image::share::local_images(args.flags.image.as_deref(), &daemon, context)
        .await?;
    let (update, response) =
        retry::when_overtaken(async || prepare().await?.send(&daemon).await).await?;
    context.out.warn(&update.warnings);
    context.out.warn(&response.warnings);
    context.out.line(&args.service)?;
    args.wait
        .wait(
            AcceptedChange::of(&update.before, Change::Spec, response.version),
            context,
        )
        .await
}

async fn prepare(
    daemon: &Daemon,
    args: &Args,
    credentials: &DeployCredentials,
    environment: &dyn CommandEnvironment,
) -> Result<PreparedUpdate, Error> {
    let before = daemon.service(&args.service).await?;
    let mut spec = before.spec.clone();
    let mut warnings = change::apply(&args.flags, &mut spec, environment)?;
    if spec.is_stopped() {
        warnings.push(format!(
            "service {0} stays stopped; `muster start {0}` starts it",
            spec.name
        ));
    }
    // Like `service scale`, do not resume a paused rollout if the number of replicas is
    // unchanged.
    let login = credentials.of_image(&spec.task.container.image);
    if args.flags.only_scale() && login.is_none() && spec == before.spec {
        return Ok(PreparedUpdate::unchanged(before));
    }
    daemon.check_leader_version().await?;
    let request = v1::UpdateServiceRequest {
        resolve_image: args.flags.image.is_some(),
        login,
        ..PreparedUpdate::request(&before, &spec)
    };
    Ok(PreparedUpdate {
        before,
        request: Some(request),
        warnings,
    })
}

/// An update of a service as it was just read.
#[derive(Debug)]
pub struct PreparedUpdate {
    pub(super) before: ServiceView,
    /// `None` if there is nothing to send.
    pub(super) request: Option<v1::UpdateServiceRequest>,
    pub(super) warnings: Vec<String>,
}

impl PreparedUpdate {
    pub(super) fn unchanged(before: ServiceView) -> Self {
        Self {
            before,
            request: None,
            warnings: Vec::new(),
        }
    }

    pub fn request(before: &ServiceView, spec: &ServiceSpec) -> v1::UpdateServiceRequest {
        v1::UpdateServiceRequest {
            id: before.id.clone(),
            version: before.version,
            spec: Some(spec.into()),
            resolve_image: false,
            names_files: true,
            settings: muster_proto::SETTINGS_GENERATION,
            login: None,
        }
    }

    pub(super) async fn send(
        mut self,
        daemon: &Daemon,
    ) -> Result<(Self, v1::UpdateServiceResponse), Error> {
        let response = match self.request.take() {
            Some(request) => daemon.control().update_service(request).await?.into_inner(),
            None => v1::UpdateServiceResponse {
                version: self.before.version,
                warnings: Vec::new(),
            },
        };
        Ok((self, response))
    }
}
