//! `muster secret update` and `muster config update`.

use std::path::PathBuf;

use muster_proto::v1;
use muster_types::{file::FileKind, parse};

use super::content;
use crate::{
    commands::service::{
        dry_run,
        wait_flags::{AcceptedChange, Change, WaitFlags},
    },
    connect::{Daemon, retry},
    context::{BatchOutcome, Context},
    error::Error,
    spec::keyed,
    view::ServiceView,
};

#[derive(clap::Args, Clone, Debug)]
pub struct Args {
    #[command(flatten)]
    pub wait: WaitFlags,
    /// Show what would happen to tasks, and change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Set a label
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse::key_value)]
    pub label_add: Vec<(String, String)>,
    /// Remove a label
    #[arg(long, value_name = "KEY")]
    pub label_rm: Vec<String>,
    /// Name or id
    #[arg(value_name = "NAME")]
    pub name: String,
    /// File with the new content, or - for standard input
    #[arg(value_name = "FILE")]
    pub file: Option<PathBuf>,
}

pub async fn run(kind: FileKind, args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    if args.file.is_none() && args.label_add.is_empty() && args.label_rm.is_empty() {
        return Err(Error::Usage(format!(
            "nothing to change was named; add a file with the new content of {kind} {}, or - for standard input",
            args.name
        )));
    }
    let read = |path| content::read(kind, &args.name, path, context.environment);
    let bytes = args.file.as_deref().map(read).transpose()?;
    let daemon = context.connect().await?;
    let before = services(&daemon).await?;
    let mut warnings = Vec::new();
    let mut prepare = async || {
        let (file, _) = daemon.file(kind, &args.name).await?;
        let mut labels = file.spec.labels;
        warnings.clear();
        let add = &args.label_add;
        let remove = &args.label_rm;
        keyed::labels("label", &mut labels, add, remove, &mut warnings)?;
        Ok::<_, Error>(v1::UpdateFileRequest {
            kind: v1::FileKind::from(kind).into(),
            file: file.id,
            version: file.version,
            labels,
            content: bytes.clone().map(|bytes| v1::FileContent { bytes }),
        })
    };
    if args.dry_run {
        let request = v1::service_request::Request::File(prepare().await?);
        context.out.warn(&warnings);
        return crate::preview::print(&dry_run::simulate(&daemon, [request]).await?, context.out);
    }
    let (id, response) = retry::when_overtaken(async || {
        let request = prepare().await?;
        let id = request.file.clone();
        Ok((
            id,
            daemon.control().update_file(request).await?.into_inner(),
        ))
    })
    .await?;
    context.out.warn(&warnings);
    context.out.warn(&response.warnings);
    context.out.line(&args.name)?;
    if bytes.is_none() {
        return Ok(());
    }
    let mut each = BatchOutcome::default();
    // A removed service never converges.
    for service in before
        .iter()
        .filter(|one| response.services.contains(&one.id))
    {
        let version = match service.rollout.as_ref().map(|rollout| rollout.state) {
            _ if is_behind(service, &id, response.revision) => response.version,
            // An interrupted command may have begun it.
            Some(state) if state.is_moving() => service.version,
            None | Some(_) => continue,
        };
        let accepted = AcceptedChange::of(service, Change::Spec, version);
        let outcome = args.wait.wait(accepted, context).await;
        each.note(outcome, context.out)?;
    }
    each.outcome()
}

/// Returns whether the service uses a revision of the file from before `revision`.
fn is_behind(service: &ServiceView, file_id: &str, revision: u64) -> bool {
    let files = service.spec.task.container.files.iter();
    let mut pins = files.filter_map(|file| file.pin);
    pins.any(|pin| pin.revision.0 < revision && pin.file_id.to_string() == file_id)
}

/// Returns the services as they are before the change, to distinguish its progress from earlier ones.
async fn services(daemon: &Daemon) -> Result<Vec<ServiceView>, Error> {
    let request = v1::ListServicesRequest {};
    let response = daemon.control().list_services(request).await?.into_inner();
    let services = response.services.into_iter().filter_map(|one| one.service);
    services.map(ServiceView::try_from).collect()
}
