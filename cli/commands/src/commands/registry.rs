//! `muster registry …`: registry credentials, which the cluster keeps for its nodes.

pub mod auth_flag;
pub(super) mod docker_config;
pub mod login;
pub mod logout;
pub mod ls;

use clap::Subcommand;

use crate::{context::Context, error::Error};

#[derive(Clone, Debug, Subcommand)]
pub enum Command {
    Login(login::Args),
    Logout(logout::Args),
    #[command(visible_alias = "list")]
    Ls(ls::Args),
}

pub async fn run(command: Command, context: &mut Context<'_>) -> Result<(), Error> {
    match command {
        Command::Login(args) => login::run(args, context).await,
        Command::Logout(args) => logout::run(args, context).await,
        Command::Ls(args) => ls::run(args, context).await,
    }
}
