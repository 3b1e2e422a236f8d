//! `muster secret …` and `muster config …`. Both have the same commands and flags.

mod content;
pub mod create;
pub mod inspect;
pub mod ls;
pub mod rm;
pub mod update;

use clap::Subcommand;
use muster_proto::v1;
use muster_types::file::FileKind;

use crate::{
    connect::Daemon,
    context::Context,
    error::Error,
    response,
    view::{FileDetails, FileView},
};

#[derive(Clone, Debug, Subcommand)]
pub enum Secret {
    #[command(
        about = "Store a secret",
        long_about = "Store a secret\n\nPrints the id of the secret. Services that name it get \
                      its content as a file in memory, at /run/secrets/NAME. No command shows the \
                      content again.",
        after_help = "Examples:
  muster secret create db_password password.txt
  openssl rand -hex 32 | muster secret create session_key -
  muster service create --name db --secret db_password postgres:17"
    )]
    Create(create::Args),
    #[command(
        about = "Show detailed information about secrets",
        long_about = "Show detailed information about secrets\n\nThis includes the services that \
                      use them, but never their content.",
        after_help = "Examples:
  muster secret inspect db_password
  muster secret inspect --pretty db_password"
    )]
    Inspect(inspect::Args),
    #[command(
        about = "List secrets",
        visible_alias = "list",
        after_help = "Examples:
  muster secret ls
  muster secret ls --filter label=team=shop --quiet"
    )]
    Ls(ls::Args),
    #[command(
        about = "Remove secrets that no service uses",
        visible_alias = "remove",
        after_help = "Examples:
  muster secret rm db_password"
    )]
    Rm(rm::Args),
    #[command(
        about = "Replace the content of a secret, and update the services that use it",
        long_about = "Replace the content of a secret, and update the services that use \
                      it\n\nTheir tasks are replaced slot by slot, as in `muster service update`. \
                      If they fail, the service gets the earlier content back. `muster service \
                      rollback` restores it later. The command shows the progress until the \
                      services run with the new content.",
        after_help = "Examples:
  muster secret update db_password password.txt
  openssl rand -hex 32 | muster secret update session_key -
  muster secret update --label-add team=shop db_password     without another content"
    )]
    Update(update::Args),
}

#[derive(Clone, Debug, Subcommand)]
pub enum Config {
    #[command(
        about = "Store a config",
        long_about = "Store a config\n\nPrints the id of the config. Services that name it get \
                      its content as a file, at /NAME.",
        after_help = "Examples:
  muster config create site.conf nginx.conf
  muster service create --name web --config source=site.conf,target=/etc/nginx/nginx.conf nginx:1.29"
    )]
    Create(create::Args),
    #[command(
        about = "Show detailed information about configs",
        long_about = "Show detailed information about configs\n\nThis includes their content, and \
                      the services that use them.",
        after_help = "Examples:
  muster config inspect --pretty site.conf"
    )]
    Inspect(inspect::Args),
    #[command(
        about = "List configs",
        visible_alias = "list",
        after_help = "Examples:
  muster config ls
  muster config ls --filter label=team=shop --quiet"
    )]
    Ls(ls::Args),
    #[command(
        about = "Remove configs that no service uses",
        visible_alias = "remove",
        after_help = "Examples:
  muster config rm site.conf"
    )]
    Rm(rm::Args),
    #[command(
        about = "Replace the content of a config, and update the services that use it",
        long_about = "Replace the content of a config, and update the services that use \
                      it\n\nTheir tasks are replaced slot by slot, as in `muster service update`. \
                      If they fail, the service gets the earlier content back. `muster service \
                      rollback` restores it later. The command shows the progress until the \
                      services run with the new content.",
        after_help = "Examples:
  muster config update site.conf nginx.conf"
    )]
    Update(update::Args),
}

pub async fn run_secret(command: Secret, context: &mut Context<'_>) -> Result<(), Error> {
    let kind = FileKind::Secret;
    match command {
        Secret::Create(args) => create::run(kind, args, context).await,
        Secret::Inspect(args) => inspect::run(kind, args, context).await,
        Secret::Ls(args) => ls::run(kind, args, context).await,
        Secret::Rm(args) => rm::run(kind, args, context).await,
        Secret::Update(args) => update::run(kind, args, context).await,
    }
}

pub async fn run_config(command: Config, context: &mut Context<'_>) -> Result<(), Error> {
    let kind = FileKind::Config;
    match command {
        Config::Create(args) => create::run(kind, args, context).await,
        Config::Inspect(args) => inspect::run(kind, args, context).await,
        Config::Ls(args) => ls::run(kind, args, context).await,
        Config::Rm(args) => rm::run(kind, args, context).await,
        Config::Update(args) => update::run(kind, args, context).await,
    }
}

impl Daemon {
    /// Finds a secret or config by its name, its id or a prefix of its id.
    pub async fn file(&self, kind: FileKind, file: &str) -> Result<(FileView, FileDetails), Error> {
        let request = v1::GetFileRequest {
            kind: v1::FileKind::from(kind).into(),
            file: file.to_owned(),
        };
        let response = self.control().get_file(request).await?.into_inner();
        let file = response.file.ok_or_else(|| response::missing("the file"))?;
        let details = FileDetails {
            content: response.content.map(|content| content.bytes),
            uses: response.uses,
        };
        Ok((file.try_into()?, details))
    }

    pub async fn files(&self, kind: FileKind) -> Result<Vec<FileView>, Error> {
        let request = v1::ListFilesRequest {
            kind: v1::FileKind::from(kind).into(),
        };
        let response = self.control().list_files(request).await?.into_inner();
        response.files.into_iter().map(FileView::try_from).collect()
    }
}
