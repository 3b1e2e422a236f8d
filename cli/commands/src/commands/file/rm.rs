//! `muster secret rm` and `muster config rm`.

use muster_types::file::FileKind;

use crate::{
    commands::removal::{Removal, remove_all},
    context::{BatchOutcome, Context},
    error::Error,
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
    let removals = args
        .names
        .iter()
        .map(|name| Removal::File(kind, name.clone()));
    let outcomes = remove_all(removals, &daemon, context.out).await;
    for (name, outcome) in args.names.iter().zip(outcomes) {
        let outcome = outcome.and_then(|()| context.out.line(name));
        each.note(outcome, context.out)?;
    }
    each.outcome()
}
