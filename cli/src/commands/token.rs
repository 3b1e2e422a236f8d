//! `muster token`: the tokens with which people and CI jobs use the access port.

use std::time::Duration;

use muster_proto::{
    access_token::{AccessSecret, Bearer, PrintedToken},
    v1,
};
use muster_types::{
    access::{AccessRole, check_name},
    parse, show,
    time::Timestamp,
};

use crate::{
    context::{BatchOutcome, Context},
    error::Error,
    format::{
        list::{Column, List, ListFlags},
        text::ago,
    },
    object,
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
    /// Remove tokens, and end their sessions and streams
    #[command(
        visible_alias = "remove",
        after_help = "Examples:\n  muster token rm ci\n  muster token rm ci support"
    )]
    Rm {
        /// Names of tokens, or ids of sessions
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
    Column::on_request("CreatedAt", "CREATED AT"),
];

pub async fn run(command: Command, context: &mut Context<'_>) -> Result<(), Error> {
    let mut access = context.connect().await?.access();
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
                .ok_or_else(|| object::missing("the token's id"))?;
            if settings.unwrap_or_default() == v1::AccessSettings::default() {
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
            shape.print(&List::new(COLUMNS, rows), context.out)
        }
        Command::Rm { names } => {
            let mut each = BatchOutcome::default();
            for name in names {
                let removed = access
                    .remove_token(v1::AccessObjectName { name: name.clone() })
                    .await;
                each.note(
                    removed
                        .map_err(Error::from)
                        .and_then(|_| context.out.line(name)),
                    context.out,
                )?;
            }
            each.outcome()
        }
    }
}

fn row(token: &v1::AccessToken, now: Timestamp) -> Vec<String> {
    vec![
        token.id.clone(),
        token.name.clone(),
        if token.is_session { "session" } else { "token" }.to_owned(),
        AccessRole::try_from(token.role())
            .map(|role| role.to_string())
            .unwrap_or_default(),
        if token.stacks.is_empty() {
            "(all)".to_owned()
        } else {
            token.stacks.join(",")
        },
        match token.expires_at.map(Timestamp::from_millis) {
            None => "never".to_owned(),
            Some(end) if end <= now => "expired".to_owned(),
            Some(end) => format!("in {}", show::age(end.since(now)).to_lowercase()),
        },
        token
            .used_at
            .map_or("-".to_owned(), |at| ago(Timestamp::from_millis(at), now)),
        Timestamp::from_millis(token.created_at).to_string(),
    ]
}
