//! `muster context`: the clusters that this user works with, by name.

use std::path::PathBuf;

use muster_proto::access_token::PrintedToken;
use muster_types::{name::check_name, parse};

use crate::{
    connect::{
        Host,
        context_file::{ContextFile, DEFAULT, StoredContext, unknown},
    },
    context::Context,
    environment::CommandEnvironment,
    error::Error,
    format::list::{Column, List, ListFlags},
};

/// A token has 133 bytes, and twice as many in UTF-16.
const TOKEN_BYTES_MAX: usize = 4 << 10;

#[derive(Clone, Debug, clap::Subcommand)]
pub enum Command {
    /// Add a cluster by one or more of its managers; the context learns the others
    #[command(
        visible_alias = "create",
        after_help = "Examples:
  muster context add prod ssh://ops@host1 ssh://ops@host2
  muster context add --token-file token.txt prod https://host1:7443 https://host2:7443"
    )]
    Add {
        /// Store the token from this file, or - for standard input, instead of using MUSTER_TOKEN
        #[arg(long, value_name = "FILE")]
        token_file: Option<PathBuf>,
        /// Name of the context
        #[arg(value_parser = check_name)]
        name: String,
        /// Managers, as ssh://USER@HOST or https://HOST:PORT, or the path of one socket
        #[arg(required = true, value_name = "ADDRESS")]
        hosts: Vec<Host>,
    },
    /// List the contexts
    #[command(
        visible_alias = "list",
        after_help = "Examples:\n  muster context ls\n  muster context ls --quiet"
    )]
    Ls(ListFlags),
    /// Remove contexts; their clusters and tokens are not affected
    #[command(
        visible_alias = "remove",
        after_help = "Examples:\n  muster context rm staging\n  muster context rm staging test"
    )]
    Rm {
        /// Names of the contexts
        #[arg(required = true, value_name = "CONTEXT")]
        names: Vec<String>,
    },
    /// Print the context in use, or the address that overrides it
    #[command(
        after_help = "Examples:\n  muster context show\n  MUSTER_CONTEXT=prod muster context show"
    )]
    Show,
    /// Replace the token or the managers of a context
    #[command(after_help = "Examples:
  muster context update --token-file token.txt prod
  muster context update prod https://host2:7443 https://host3:7443")]
    Update {
        /// Store the token from this file, or - for standard input
        #[arg(long, value_name = "FILE", required_unless_present = "hosts")]
        token_file: Option<PathBuf>,
        /// Name of the context
        #[arg(value_name = "CONTEXT")]
        name: String,
        /// Managers, as for `muster context add`; the context forgets the cluster that it has learned
        #[arg(value_name = "ADDRESS")]
        hosts: Vec<Host>,
    },
    /// Send all further commands to this context; default is this host's daemon
    #[command(after_help = "Examples:\n  muster context use prod\n  muster context use default")]
    Use {
        /// Name of the context
        #[arg(value_name = "CONTEXT")]
        name: String,
    },
}

const COLUMNS: &[Column] = &[
    Column::new("Name", "NAME"),
    Column::new("Current", "CURRENT"),
    Column::new("Hosts", "HOSTS"),
    Column::new("Token", "TOKEN"),
    Column::new("Managers", "MANAGERS"),
];

/// Returns the name of the host's context, or its address if it has none.
#[must_use]
pub fn name_of(host: &Host) -> String {
    host.context.clone().unwrap_or_else(|| {
        if host.socket() == Host::usual().socket() {
            DEFAULT.to_owned()
        } else {
            host.to_string()
        }
    })
}

pub fn run(command: Command, context: &mut Context<'_>) -> Result<(), Error> {
    let environment = context.environment;
    match command {
        Command::Add {
            token_file,
            name,
            hosts,
        } => {
            let stored = new_context(&hosts, token_file, environment)?;
            ContextFile::change(environment, |file| {
                if name == DEFAULT || file.contexts.insert(name.clone(), stored).is_some() {
                    return Err(Error::Failed(format!(
                        "a context named {name} exists already; choose another name, or change it \
                         with `muster context update CONTEXT ADDRESS`"
                    )));
                }
                Ok(())
            })?;
            context.out.line(name)
        }
        Command::Ls(shape) => {
            let file = ContextFile::read(environment)?;
            let rows = file.names().into_iter().map(|name| {
                let stored = file.contexts.get(&name);
                let current = if name == name_of(&context.host) {
                    "*"
                } else {
                    ""
                };
                let hosts = stored.map_or_else(
                    || Host::usual().to_string(),
                    |stored| stored.hosts.join(","),
                );
                vec![
                    name,
                    current.to_owned(),
                    hosts,
                    stored
                        .and_then(|stored| stored.token.as_ref())
                        .map_or("", |_| "stored")
                        .to_owned(),
                    stored
                        .and_then(|stored| stored.cluster.as_ref())
                        .map_or_else(String::new, |cluster| cluster.manager_names().join(",")),
                ]
            });
            shape.print(&List::new(COLUMNS, rows.collect()), context.out)
        }
        Command::Rm { names } => {
            if names.iter().any(|name| name == DEFAULT) {
                return Err(Error::Failed(
                    "the context default is built in; name another".to_owned(),
                ));
            }
            ContextFile::change(environment, |file| {
                file.current.take_if(|current| names.contains(current));
                names.iter().try_for_each(|name| {
                    file.contexts
                        .remove(name)
                        .map(drop)
                        .ok_or_else(|| unknown(name))
                })
            })?;
            names.iter().try_for_each(|name| context.out.line(name))
        }
        Command::Show => context.out.line(name_of(&context.host)),
        Command::Update {
            token_file,
            name,
            hosts,
        } => {
            update(&name, hosts, token_file, environment)?;
            context.out.line(name)
        }
        Command::Use { name } => {
            ContextFile::change(environment, |file| {
                file.host(Some(&name))
                    .map(|host| file.current = host.context)
            })?;
            if let Some(variable) = ["MUSTER_HOST", "MUSTER_CONTEXT"].into_iter().find(|name| {
                environment
                    .variable(name)
                    .is_some_and(|value| !value.is_empty())
            }) {
                context
                    .out
                    .warn(&[format!("{variable} overrides the context in use; unset it")]);
            }
            context.out.line(name)
        }
    }
}

fn update(
    name: &str,
    mut hosts: Vec<Host>,
    token_file: Option<PathBuf>,
    environment: &dyn CommandEnvironment,
) -> Result<(), Error> {
    ContextFile::change(environment, |file| {
        let stored = file.contexts.get_mut(name).ok_or_else(|| unknown(name))?;
        let keeps_hosts = hosts.is_empty();
        if keeps_hosts {
            hosts.extend(
                stored
                    .hosts
                    .iter()
                    .filter_map(|host| host.parse::<Host>().ok()),
            );
        }
        let new = new_context(&hosts, token_file, environment)?;
        stored.token = new.token.or(stored.token.take());
        if !keeps_hosts {
            stored.hosts = new.hosts;
            stored.cluster = None;
        }
        Ok(())
    })
}

fn new_context(
    hosts: &[Host],
    token_file: Option<PathBuf>,
    environment: &dyn CommandEnvironment,
) -> Result<StoredContext, Error> {
    if hosts
        .iter()
        .filter_map(Host::socket)
        .any(|socket| hosts.len() > 1 || socket.is_relative())
    {
        return Err(Error::Usage(
            "an address has no scheme; write ssh://HOST or https://HOST:PORT, or the absolute \
             path of one socket"
                .to_owned(),
        ));
    }
    if token_file.is_some() && !hosts.iter().any(Host::uses_token) {
        return Err(Error::Usage(
            "only https:// takes a token; leave out --token-file".to_owned(),
        ));
    }
    let read = |path: PathBuf| {
        let bytes = environment
            .read_at_most(&path, TOKEN_BYTES_MAX)
            .map_err(|error| {
                Error::Failed(format!(
                    "cannot read the file of --token-file: {error}; name another"
                ))
            })?;
        let token = parse::decode(&bytes)
            .map_err(|error| {
                Error::Failed(format!("cannot read the file of --token-file: {error}"))
            })?
            .parse::<PrintedToken>();
        token
            .map(|token| token.to_string())
            .map_err(|why| Error::Failed(why.to_string()))
    };
    Ok(StoredContext {
        hosts: hosts.iter().map(Host::to_string).collect(),
        token: token_file.map(read).transpose()?,
        cluster: None,
    })
}
