//! `muster secret ls` and `muster config ls`.

use muster_types::{file::FileKind, time::Timestamp};

use crate::{
    context::Context,
    error::Error,
    filter::{self, Filter, Filters},
    format::{
        list::{Column, List, ListFlags},
        text::{Truncate, ago, labels},
    },
    view::FileView,
};

#[derive(clap::Args, Clone, Debug)]
pub struct Args {
    /// Show only those that match, by name, id or label
    ///
    /// name=PREFIX, id=PREFIX, label=KEY[=VALUE]. Values of the same key are alternatives, different
    /// keys must all match, and labels must all match.
    #[arg(short, long, value_name = "KEY=VALUE")]
    pub filter: Vec<Filter>,
    #[command(flatten)]
    pub shape: ListFlags,
}

const COLUMNS: &[Column] = &[
    Column::new("ID", "ID"),
    Column::new("Name", "NAME"),
    Column::new("Revision", "REVISION"),
    Column::new("CreatedAt", "CREATED"),
    Column::new("UpdatedAt", "UPDATED"),
    Column::on_request("Labels", "LABELS"),
];

pub async fn run(kind: FileKind, args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    let filters = Filters::new(&args.filter, &["name", "id", "label"])?;
    let daemon = context.connect().await?;
    let mut files = daemon.files(kind).await?;
    files.retain(|file| passes(file, &filters));
    files.sort_by(|a, b| a.spec.name.cmp(&b.spec.name));
    let now = context.environment.now();
    let rows = files.iter().map(|file| row(file, now));
    let list = List::new(COLUMNS, rows.collect())
        .with_times("CreatedAt", files.iter().map(|file| Some(file.created_at)))
        .with_times("UpdatedAt", files.iter().map(|file| Some(file.updated_at)));
    args.shape.print(&list, context.out)
}

fn passes(file: &FileView, filters: &Filters) -> bool {
    filters.any("name", |name| file.spec.name.starts_with(name))
        && filters.any("id", |id| file.id.starts_with(id))
        && filters.all("label", |filter_value| {
            filter::label(&file.spec.labels, filter_value)
        })
}

fn row(file: &FileView, now: Timestamp) -> Vec<String> {
    vec![
        // As in docker, the id is complete.
        Truncate::Full.id(&file.id),
        file.spec.name.clone(),
        file.revision.to_string(),
        ago(file.created_at, now),
        ago(file.updated_at, now),
        labels(&file.spec.labels),
    ]
}
