//! `muster service update`.

use muster_proto::v1;
use muster_types::task::Settings;

use super::{
    rollback,
    wait_flags::{Accepted, Change, WaitFlags},
};
use crate::{
    connect::Daemon,
    context::Context,
    error::Error,
    object::Service,
    registry::auth_flag::{AuthFlag, Credentials},
    retry,
    spec::{
        change::{self, ChangeFlags},
        managers,
    },
    surroundings::Surroundings,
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
        (true, true) => return rollback::roll_back(&args.service, &args.wait, context).await,
        (true, false) => {
            return Err(Error::Usage(
                "--rollback cannot be combined with other changes; roll back first, then update again".to_owned(),
            ));
        }
        // An update without any flag is valid, because it resumes a paused rollout.
        (false, _) => {}
    }
    let daemon = context.connect().await?;
    let mut credentials = Credentials::default();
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
    let (before, answer) = change(
        &daemon,
        &args.service,
        &args.flags,
        &credentials,
        context.surroundings,
        context.out,
    )
    .await?;
    context.out.warn(&answer.warnings);
    context.out.line(&args.service)?;
    args.wait
        .wait(Accepted::of(&before, Change::Spec, answer.version), context)
        .await
}

async fn change(
    daemon: &Daemon,
    service: &str,
    flags: &ChangeFlags,
    credentials: &Credentials,
    surroundings: &dyn Surroundings,
    out: &mut crate::out::Out,
) -> Result<(Service, v1::UpdateServiceResponse), Error> {
    retry::when_overtaken(async || {
        let before = daemon.service(service).await?;
        let mut spec = before.spec.clone();
        let warnings = change::apply(flags, &mut spec, surroundings)?;
        // Like `service scale`, do not resume a paused rollout if the number of replicas is
        // unchanged.
        let login = credentials.of_image(&spec.task.container.image);
        if flags.only_scale() && login.is_none() && spec == before.spec {
            let answer = v1::UpdateServiceResponse {
                version: before.version,
                warnings: Vec::new(),
            };
            return Ok((before, answer));
        }
        managers::check(daemon, &spec.task).await?;
        let request = v1::UpdateServiceRequest {
            id: before.id.clone(),
            version: before.version,
            spec: Some((&spec).into()),
            resolve_image: flags.image.is_some(),
            names_files: true,
            login,
            settings: Settings::NEWEST.number(),
        };
        let answer = daemon.control().update_service(request).await?;
        out.warn(&warnings);
        Ok((before, answer.into_inner()))
    })
    .await
}
