//! `muster token`: the tokens with which people and CI jobs use the access port.

use std::time::Duration;

use muster_proto::{
    access_token::{AccessSecret, Bearer, PrintedToken},
    v1,
};
use muster_types::{access::AccessRole, name::check_name, parse, show, time::Timestamp};

use crate::{
    connect::Daemon,
    context::{BatchOutcome, Context},
    error::Error,
    format::{
        list::{Column, List, ListFlags},
        text::ago,
    },
    response,
};

#[derive(Clone, Debug, clap::Subcommand)]
pub enum Command {
    /// Create a token, and print it once
    #[command(after_help = "Examples:
  muster token create ci --role deployer --stack shop --expires 90d
  muster token create support --role viewer

Roles:
  viewer    sees services, tasks, events and logs, but no values of variables or configs
  operator  also scales, restarts, pauses, promotes, rolls back and starts backups
  deployer  also changes specs and secrets, and runs commands in containers
  admin     does everything, in the whole cluster")]
    Create {
        /// What the token may do: viewer, operator, deployer or admin
        #[arg(long)]
        role: AccessRole,
        /// Limit the token to this stack; can be repeated
        #[arg(long, value_delimiter = ',')]
        stack: Vec<String>,
        /// Time until the token expires, such as 90d (default never)
        #[arg(long, value_name = "DURATION", value_parser = parse::duration)]
        expires: Option<Duration>,
        /// Name of the caller in events and in the audit log
        #[arg(value_parser = check_name)]
        name: String,
    },
    /// List the tokens, and the sessions of the dashboard
    #[command(
        visible_alias = "list",
        after_help = "Examples:\n  muster token ls\n  muster token ls --format json"
    )]
    Ls(ListFlags),
    /// Let tokens work again that a restore has suspended
    ///
    /// A backup cannot know which tokens were removed after it. Confirm those that you still need, and remove the
    /// others.
    #[command(
        after_help = "Examples:\n  muster token confirm ci\n  muster token confirm ci support"
    )]
    Confirm {
        /// Names of tokens
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
    },
    /// Remove tokens, and end their sessions and streams
    #[command(
        visible_alias = "remove",
        after_help = "Examples:\n  muster token rm ci\n  muster token rm ci support"
    )]
    Rm {
        /// Names of tokens, ids of sessions, or USER@HOST for all sessions of a local user
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
    },
}

const COLUMNS: &[Column] = &[
    Column::new("ID", "ID"),
    Column::new("Name", "NAME"),
    Column::new("Kind", "KIND"),
    Column::new("Role", "ROLE"),
    Column::new("Stacks", "STACKS"),
    Column::new("Expires", "EXPIRES"),
    Column::new("LastUsed", "LAST USED"),
    Column::new("CreatedBy", "CREATED BY"),
    Column::on_request("CreatedAt", "CREATED AT"),
];

pub async fn run(command: Command, context: &mut Context<'_>) -> Result<(), Error> {
    let daemon = context.connect().await?;
    let mut access = daemon.access();
    match command {
        Command::Create {
            role,
            stack,
            expires,
            name,
        } => {
            let settings = access
                .get_access(v1::GetAccessRequest {})
                .await?
                .into_inner()
                .settings;
            let warnings = unknown_stacks(&daemon, &stack).await?;
            let secret = AccessSecret(rand::random());
            let ttl_ms = expires.map(|ttl| ttl.as_millis().try_into().unwrap_or(u64::MAX));
            let request = v1::CreateTokenRequest {
                name,
                role: v1::AccessRole::from(role).into(),
                stacks: stack,
                ttl_ms,
                hash: secret.hash().to_string(),
            };
            let created = access.create_token(request).await?.into_inner();
            let (id, certificate) = created
                .id
                .parse()
                .ok()
                .zip(created.certificate_digest.parse().ok())
                .ok_or_else(|| response::missing("the token's id"))?;
            context.out.warn(&warnings);
            if settings.is_none_or(|settings| settings.port.is_none() && settings.host.is_none()) {
                context
                    .out
                    .warn(&["the access port is closed; open it with \
                     `muster cluster update --access-port 7443`"
                        .to_owned()]);
            }
            context.out.line(PrintedToken {
                certificate,
                bearer: Bearer { id, secret },
            })
        }
        Command::Ls(shape) => {
            let mut tokens = access
                .list_tokens(v1::ListTokensRequest {})
                .await?
                .into_inner()
                .tokens;
            tokens.sort_by_key(|token| (token.name.clone(), token.created_at));
            let rows = tokens
                .iter()
                .map(|token| row(token, context.environment.now()))
                .collect();
            let list = List::new(COLUMNS, rows)
                .with_unix_times("Expires", tokens.iter().map(|token| token.expires_at))
                .with_unix_times("LastUsed", tokens.iter().map(|token| token.used_at));
            shape.print(&list, context.out)
        }
        Command::Confirm { names } => confirm(&daemon, names, context).await,
        Command::Rm { names } => remove(&daemon, &names, context).await,
    }
}

async fn confirm(
    daemon: &Daemon,
    names: Vec<String>,
    context: &mut Context<'_>,
) -> Result<(), Error> {
    let mut each = BatchOutcome::default();
    for name in names {
        let confirmed = async {
            let request = v1::AccessObjectName { name: name.clone() };
            daemon.access().confirm_token(request).await?;
            context.out.line(name)
        };
        each.note(confirmed.await, context.out)?;
    }
    each.outcome()
}

/// After sudo, a caller's name ends with that of the person.
fn is_caller(caller: &str, wanted: &str) -> bool {
    caller
        .strip_prefix(wanted)
        .is_some_and(|rest| rest.is_empty() || rest.starts_with(" ("))
}

async fn remove(daemon: &Daemon, names: &[String], context: &mut Context<'_>) -> Result<(), Error> {
    let mut access = daemon.access();
    let mut each = BatchOutcome::default();
    let tokens = access
        .list_tokens(v1::ListTokensRequest {})
        .await?
        .into_inner()
        .tokens;
    for name in names {
        let is_of_user =
            |token: &&v1::AccessToken| name.contains('@') && is_caller(&token.name, name);
        let mut targets: Vec<_> = tokens
            .iter()
            .filter(is_of_user)
            .map(|session| session.id.clone())
            .collect();
        targets.extend(targets.is_empty().then(|| name.clone()));
        let removed = async {
            for name in targets {
                access.remove_token(v1::AccessObjectName { name }).await?;
            }
            context.out.line(name)
        };
        each.note(removed.await, context.out)?;
    }
    let is_named =
        |token: &&v1::AccessToken| names.contains(&token.name) || names.contains(&token.id);
    let is_removed = |name: &String| {
        names.iter().any(|wanted| is_caller(name, wanted))
            || tokens
                .iter()
                .filter(is_named)
                .any(|one| !one.is_session && one.name == *name)
    };
    let heirs = tokens.iter().filter(|token| !is_named(token)).filter_map(|token| {
        let creator = token.created_by.as_ref().filter(|name| is_removed(name))?;
        let name = &token.name;
        Some(format!("{creator} has created token {name}, which stays; remove it with `muster token rm {name}`"))
    });
    context.out.warn(&heirs.into_iter().collect::<Vec<_>>());
    each.outcome()
}

/// Returns warnings, because a token or a webhook often comes before the first deployment.
pub(super) async fn unknown_stacks(
    daemon: &Daemon,
    stacks: &[String],
) -> Result<Vec<String>, Error> {
    if stacks.is_empty() {
        return Ok(Vec::new());
    }
    let services = daemon
        .control()
        .list_services(v1::ListServicesRequest::default())
        .await?
        .into_inner()
        .services;
    let owners = services
        .iter()
        .filter_map(|one| muster_types::stack::owner(&one.service.as_ref()?.spec.as_ref()?.labels));
    let known: std::collections::BTreeSet<_> = owners.into_iter().collect();
    let unknown = stacks
        .iter()
        .filter(|stack| !known.contains(stack.as_str()));
    Ok(unknown
        .map(|stack| {
            format!("there is no stack {stack} yet; compare the name with `muster stack ls`")
        })
        .collect())
}

#[must_use]
pub fn stacks(names: &[String]) -> String {
    if names.is_empty() {
        "(all)".to_owned()
    } else {
        names.join(",")
    }
}

fn row(token: &v1::AccessToken, now: Timestamp) -> Vec<String> {
    vec![
        token.id.clone(),
        token.name.clone(),
        match (token.is_session, token.is_suspended) {
            (true, _) => "session",
            (false, true) => "suspended token",
            (false, false) => "token",
        }
        .to_owned(),
        AccessRole::try_from(token.role())
            .map(|role| role.to_string())
            .unwrap_or_default(),
        stacks(&token.stacks),
        match token.expires_at.map(Timestamp::from_millis) {
            None => "never".to_owned(),
            Some(end) if end <= now => "expired".to_owned(),
            Some(end) => format!("in {}", show::age(end.since(now)).to_lowercase()),
        },
        token
            .used_at
            .map_or("-".to_owned(), |at| ago(Timestamp::from_millis(at), now)),
        token.created_by.clone().unwrap_or("-".to_owned()),
        Timestamp::from_millis(token.created_at).to_string(),
    ]
}
