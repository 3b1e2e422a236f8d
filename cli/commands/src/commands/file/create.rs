//! `muster secret create` and `muster config create`.

use std::path::PathBuf;

use clap::builder::PossibleValuesParser;
use muster_proto::v1;
use muster_types::{
    file::{FileKind, FileSpec},
    parse, placeholder, validate,
};

use super::content;
use crate::{context::Context, error::Error};

#[derive(clap::Args, Clone, Debug)]
pub struct Args {
    /// Label, which `ls --filter` finds
    #[arg(short, long, value_name = "KEY=VALUE", value_parser = parse::key_value)]
    pub label: Vec<(String, String)>,
    /// Fill in placeholders in the content for each task; the only driver is golang
    ///
    /// The content can have {{.Service.Name}}, {{.Node.Hostname}}, {{.Task.Slot}} and the other
    /// placeholders of `service create`, and {{env "NAME"}}, {{secret "TARGET"}} and {{config
    /// "TARGET"}}. Other expressions of Go templates are rejected.
    #[arg(
        long,
        value_name = "DRIVER",
        value_parser = PossibleValuesParser::new(["golang"]),
        hide_possible_values = true
    )]
    pub template_driver: Option<String>,
    /// Name by which services refer to it
    #[arg(value_name = "NAME")]
    pub name: String,
    /// File with the content, or - for standard input
    #[arg(value_name = "FILE")]
    pub file: PathBuf,
}

pub async fn run(kind: FileKind, args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    let spec = FileSpec {
        kind,
        name: args.name,
        labels: args.label.into_iter().collect(),
        has_placeholders: args.template_driver.is_some(),
    };
    validate::file_spec(&spec).map_err(|invalid| Error::Usage(invalid.to_string()))?;
    let bytes = content::read(kind, &spec.name, &args.file, context.environment)?;
    if spec.has_placeholders {
        placeholder::content::check(&bytes).map_err(|error| Error::Usage(error.to_string()))?;
    }
    let daemon = context.connect().await?;
    let request = v1::CreateFileRequest {
        spec: Some((&spec).into()),
        content: Some(v1::FileContent { bytes }),
    };
    let created = daemon.control().create_file(request).await?.into_inner();
    context.out.line(created.id)
}
