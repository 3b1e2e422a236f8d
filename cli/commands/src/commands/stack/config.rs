//! `muster stack config` prints the merged Compose files.
//!
//! The command does not contact a cluster. An invalid value is an error, but a valid setting that Muster does not
//! support is still printed.

use clap::ValueEnum;
use muster_compose::Findings;

use super::files::{self, FileFlags};
use crate::{context::Context, error::Error};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum Language {
    #[default]
    Yaml,
    Json,
}

/// Print the merged Compose files, with their variables replaced
///
/// All keys have their long form. The YAML is a Compose file again, in which $$ stands for a dollar
/// sign. JSON has all strings as they are. The command needs no cluster. `muster stack check` shows
/// whether the result can be deployed.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster stack config -c compose.yml
  muster stack config -c compose.yml -c production.yml > merged.yml
  muster stack config -c compose.yml --format json")]
pub struct Args {
    #[command(flatten)]
    pub files: FileFlags,
    /// Language of the output
    #[arg(long, value_enum, default_value_t, value_name = "LANGUAGE")]
    pub format: Language,
}

pub fn run(args: &Args, context: &mut Context<'_>) -> Result<(), Error> {
    let mut findings = Findings::default();
    let project = args.files.load(None, context.environment, &mut findings);
    files::usable(&findings, context.out)?;
    // Reading the project as a stack checks its values. An invalid value is an error here, but a valid setting that
    // muster does not support is still printed.
    let mut value_findings = Findings::like(&findings);
    drop(project.stack("stack", &mut value_findings));
    files::usable(&value_findings.only_mistakes(), context.out)?;
    let text = match args.format {
        Language::Yaml => project.yaml(),
        Language::Json => project.json(),
    };
    context.out.bytes(text.as_bytes())
}
