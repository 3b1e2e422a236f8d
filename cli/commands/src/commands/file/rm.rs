//! `muster secret rm` and `muster config rm`.

use muster_proto::v1;
use muster_types::file::FileKind;

use crate::{
    connect::{Daemon, retry},
    context::{BatchOutcome, Context},
    error::Error,
    out::Out,
};

#[derive(clap::Args, Clone, Debug)]
pub struct Args {
    /// Names or ids
    #[arg(required = true, value_name = "NAME")]
    pub names: Vec<String>,
}

pub async fn run(kind: FileKind, args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    let daemon = context.connect().await?;
    let mut each = BatchOutcome::default();
    for name in &args.names {
        let outcome = match remove(&daemon, kind, name, context.out).await {
            Ok(()) => context.out.line(name),
            Err(error) => Err(error),
        };
        each.note(outcome, context.out)?;
    }
    each.outcome()
}

/// Removes a secret or config once its last tasks have stopped.
pub(crate) async fn remove(
    daemon: &Daemon,
    kind: FileKind,
    name: &str,
    out: &mut Out,
) -> Result<(), Error> {
    let request = v1::RemoveFileRequest {
        kind: v1::FileKind::from(kind).into(),
        file: name.to_owned(),
    };
    retry::when_tasks_have_stopped(&format!("{kind} {name}"), out, async || {
        daemon
            .control()
            .remove_file(request.clone())
            .await
            .map(drop)
    })
    .await
}
