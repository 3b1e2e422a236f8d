//! `muster secret inspect` and `muster config inspect`.

use muster_types::{file::FileKind, time::Timestamp};

use crate::{
    connect::together,
    context::{BatchOutcome, Context},
    error::Error,
    flags::inspect::InspectFlags,
    format::{
        lines::Lines,
        text::{ago, labels},
    },
    view::{self, FileDetails, FileView},
};

#[derive(clap::Args, Clone, Debug)]
pub struct Args {
    #[command(flatten)]
    pub shape: InspectFlags,
    /// Names or ids
    #[arg(required = true, value_name = "NAME")]
    pub names: Vec<String>,
}

pub async fn run(kind: FileKind, args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    let daemon = context.connect().await?;
    let mut each = BatchOutcome::default();
    let mut objects = Vec::new();
    let mut rendered = Vec::new();
    for response in together(args.names.iter().map(|name| daemon.file(kind, name))).await {
        match response {
            Ok((file, details)) => {
                objects.push(view::file::file(&file, &details));
                rendered.push(pretty(&file, &details, context.environment.now()));
            }
            Err(error) => each.note(Err(error), context.out)?,
        }
    }
    args.shape.print(objects, &rendered, context.out)?;
    each.outcome()
}

fn pretty(file: &FileView, details: &FileDetails, now: Timestamp) -> String {
    let mut lines = Lines::new();
    lines
        .top("ID", &file.id)
        .top("Name", &file.spec.name)
        .top("Labels", labels(&file.spec.labels))
        .top("Created", ago(file.created_at, now))
        .top("Updated", ago(file.updated_at, now))
        .top("Revision", file.revision);
    lines.top(
        "Placeholders",
        if file.spec.has_placeholders {
            "filled in for each task"
        } else {
            ""
        },
    );
    lines.heading("Services");
    for service in &details.uses {
        let revision = format!("revision {}", service.revision);
        lines.under(&service.service_name, revision);
    }
    if let Some(content) = &details.content {
        lines.heading("Data");
        let text = String::from_utf8_lossy(content);
        for line in text.lines() {
            lines.row(line);
        }
    }
    lines.text()
}
