//! `muster stack …` deploys, inspects and removes whole applications that Compose files describe.
//!
//! This module only dispatches to the subcommands. The client reads the files and builds the images, and the managers
//! plan each deployment and carry it out. An object belongs to the stack that its namespace label names, so the
//! commands also see the stacks that Docker's client has deployed.

pub mod allow;
pub mod backups;
pub mod build;
pub mod check;
pub mod config;
pub mod deploy;
pub(super) mod deployed;
pub mod deployment;
pub mod files;
pub mod history;
pub mod logs;
pub mod ls;
pub(super) mod objects;
pub mod ps;
pub mod relocate;
pub mod restore;
pub(super) mod review;
pub mod rm;
pub mod rollback;
pub mod services;
mod volume_notes;

use clap::Subcommand;

use muster_types::stack::owner;

use crate::{connect::Daemon, context::Context, error::Error, view::ServiceView};

/// Each command's help is on its arguments.
#[derive(Clone, Debug, Subcommand)]
pub enum Command {
    Allow(Box<allow::Args>),
    Backup(backups::BackupArgs),
    Backups(backups::ListArgs),
    Build(build::Args),
    Check(check::Args),
    Config(config::Args),
    Deploy(deploy::Args),
    History(history::Args),
    Logs(logs::Args),
    #[command(visible_alias = "list")]
    Ls(ls::Args),
    Move(relocate::Args),
    Ps(ps::Args),
    Restore(restore::Args),
    #[command(visible_aliases = ["remove", "down"])]
    Rm(rm::Args),
    Rollback(rollback::Args),
    Services(services::Args),
}

pub async fn run(command: Command, context: &mut Context<'_>) -> Result<(), Error> {
    match command {
        Command::Allow(args) => allow::run(*args, context).await,
        Command::Backup(args) => backups::back_up(args, context).await,
        Command::Backups(args) => backups::list(args, context).await,
        Command::Build(args) => build::run(args, context).await,
        Command::Check(args) => check::run(&args, context),
        Command::Config(args) => config::run(&args, context),
        Command::Deploy(args) => deploy::run(args, context).await,
        Command::History(args) => history::run(args, context).await,
        Command::Rollback(args) => rollback::run(args, context).await,
        Command::Logs(args) => logs::run(args, context).await,
        Command::Ls(args) => ls::run(args, context).await,
        Command::Move(args) => relocate::run(args, context).await,
        Command::Ps(args) => ps::run(args, context).await,
        Command::Restore(args) => restore::run(args, context).await,
        Command::Rm(args) => rm::run(args, context).await,
        Command::Services(args) => services::run(args, context).await,
    }
}

/// Returns the error for a stack that does not exist.
fn no_such_stack(stack: &str) -> Error {
    Error::Failed(format!(
        "there is no stack {stack}; `muster stack ls` lists them"
    ))
}

/// Returns the services of a stack. Fails if it has none.
async fn services_of(daemon: &Daemon, stack: &str) -> Result<Vec<ServiceView>, Error> {
    let mut services = objects::services(daemon).await?;
    services.retain(|service| owner(&service.spec.labels) == Some(stack));
    if services.is_empty() {
        return Err(no_such_stack(stack));
    }
    Ok(services)
}
