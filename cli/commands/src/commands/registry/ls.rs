//! `muster registry ls`.

use muster_proto::v1;
use muster_types::{registry, time::Timestamp};

use crate::{
    context::Context,
    error::Error,
    filter::{Filter, Filters},
    format::{
        list::{Column, List, ListFlags},
        text::ago,
    },
};

/// List the registries that the cluster is logged in to
///
/// With --quiet, the command prints only their addresses.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster registry ls
  muster registry ls --filter user=anna --quiet")]
pub struct Args {
    /// Show only those that match, by server or user
    ///
    /// server=PREFIX, user=PREFIX. Values of the same key are alternatives, and different keys must
    /// all match.
    #[arg(short, long, value_name = "KEY=VALUE")]
    pub filter: Vec<Filter>,
    #[command(flatten)]
    pub shape: ListFlags,
}

const COLUMNS: &[Column] = &[
    Column::new("Server", "SERVER"),
    Column::new("User", "USER"),
    Column::new("CreatedAt", "LOGGED IN"),
];

pub async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    let filters = Filters::new(&args.filter, &["server", "user"])?;
    let daemon = context.connect().await?;
    let request = v1::ListLoginsRequest {};
    let mut logins = daemon
        .control()
        .list_logins(request)
        .await?
        .into_inner()
        .logins;
    logins.retain(|login| {
        filters.any("server", |server| login.registry.starts_with(server))
            && filters.any("user", |user| login.username.starts_with(user))
    });
    let now = context.environment.now();
    let rows = logins.iter().map(|login| {
        vec![
            login.registry.clone(),
            registry::shown_user(&login.username).to_owned(),
            ago(Timestamp::from_millis(login.created_at), now),
        ]
    });
    let list = List::new(COLUMNS, rows.collect()).with_unix_times(
        "CreatedAt",
        logins.iter().map(|login| Some(login.created_at)),
    );
    args.shape.print(&list, context.out)
}
