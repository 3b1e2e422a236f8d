//! `muster stack check` reports the errors, warnings and advice for a set of Compose files. It does not contact a
//! cluster, so it cannot tell whether external networks, volumes, secrets and configs exist.

use clap::ValueEnum;
use muster_compose::{Finding, Findings, Severity, Stack, advice, finding, read, volumes};
use muster_types::practice::Practice;
use serde_json::json;

use super::files::{self, ComposeEnvironment, FileFlags};
use crate::{context::Context, error::Error};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum CheckFormat {
    /// lines for people
    #[default]
    Text,
    /// an array with every finding
    Json,
}

/// Check Compose files without a cluster
///
/// Lists errors, keys that have another effect than the file says, and advice for production, and
/// says which volumes are pinned. The command exits with 1 if there are errors.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster stack check -c compose.yml
  muster stack check -c compose.yml -c production.yml --format json")]
pub struct Args {
    #[command(flatten)]
    pub files: FileFlags,
    /// List every finding in the order of the files, instead of one line for each kind
    #[arg(short, long)]
    pub all: bool,
    /// Layout of the output
    #[arg(long, value_enum, default_value_t, value_name = "LAYOUT")]
    pub format: CheckFormat,
}

pub fn run(args: &Args, context: &mut Context<'_>) -> Result<(), Error> {
    let mut findings = Findings::default();
    let inputs = ComposeEnvironment(context.environment);
    let project = args.files.load(None, context.environment, &mut findings);
    let mut stack = project.stack(project.name().unwrap_or(read::ANY_NAME), &mut findings);
    stack.read_files(&inputs, &mut findings);
    advice::add(&stack, &mut findings);
    // Only the findings of the builds are needed.
    args.files
        .builds(&stack, context.environment, &mut findings);
    for (key, service) in &stack.services {
        if let Some(build) = &service.build {
            let dir = args.files.dir(context.environment);
            let path = format!("services.{key}.build");
            build.advise(&dir, &path, &inputs, &mut findings);
        }
    }

    let list = findings.list();
    match args.format {
        CheckFormat::Text => {
            let shown_findings = if args.all {
                list.clone()
            } else {
                finding::summarized(list.clone())
            };
            for finding in &shown_findings {
                context.out.line(finding)?;
            }
            if !findings.has_errors() {
                describe_volumes(&stack, context);
                context.out.note(files::summary(&list));
            }
        }
        CheckFormat::Json => {
            let objects: Vec<_> = list.iter().map(finding_as_json).collect();
            context.out.line(format_args!("{:#}", json!(objects)))?;
        }
    }
    if findings.has_errors() {
        Err(files::failed(&list))
    } else {
        Ok(())
    }
}

/// Prints for each volume of the stack whether it is pinned to a node.
fn describe_volumes(stack: &Stack, context: &mut Context<'_>) {
    for (name, is_pinned) in volumes::pinned(stack) {
        context
            .out
            .note(volumes::describe(key_of(stack, name), is_pinned));
    }
    for name in volumes::on_hosts(stack) {
        context
            .out
            .note(volumes::describe_on_host(key_of(stack, &name)));
    }
}

/// Returns the key of a volume in the files. Its full name depends on the stack's, which only a deployment knows.
fn key_of<'a>(stack: &'a Stack, name: &'a str) -> &'a str {
    let mut volumes = stack.volumes.iter();
    volumes
        .find(|(_, volume)| volume.name == name)
        .map_or(name, |(key, _)| key.as_str())
}

fn finding_as_json(finding: &Finding) -> serde_json::Value {
    let practice = match finding.level {
        Severity::Advice(practice) => practice.map(Practice::name),
        Severity::Error | Severity::Warning => None,
    };
    json!({
        "Level": finding.level.name(),
        "Practice": practice,
        "File": finding.file,
        "Line": finding.line,
        "Column": finding.column,
        "Key": finding.key,
        "Text": finding.text,
    })
}
