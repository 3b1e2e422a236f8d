//! `muster notify`: the webhooks that get the problems of `muster status`.

use std::time::Duration;

use muster_proto::v1;
use muster_types::{access::WebhookFormat, name::check_name, parse, show, time::Timestamp};

use crate::{
    connect::Daemon,
    context::{BatchOutcome, Context},
    error::Error,
    format::list::{Column, List, ListFlags},
};

#[derive(Clone, Debug, clap::Subcommand)]
pub enum Command {
    /// Post to a webhook when a problem has held for a while, and when it ends
    ///
    /// The format heartbeat posts at an interval instead, for a service that alerts you when the
    /// cluster falls silent.
    #[command(after_help = "Examples:
  muster secret create slack_url url.txt
  muster notify add ops --url-secret slack_url --format slack
  muster notify add alive --url-secret ping_url --format heartbeat")]
    Add {
        /// Secret that holds the URL
        #[arg(long, value_name = "SECRET")]
        url_secret: String,
        /// Form of the messages: json, slack, discord, teams, ntfy or heartbeat
        #[arg(long, default_value = "json")]
        format: WebhookFormat,
        /// Time for which a problem has to hold, or the interval of a heartbeat
        #[arg(long, value_name = "DURATION", default_value = "1m", value_parser = parse::duration)]
        delay: Duration,
        /// Post only the problems of this stack, with their causes; can be repeated
        #[arg(long, value_delimiter = ',')]
        stack: Vec<String>,
        /// Name of the webhook
        #[arg(value_parser = check_name)]
        name: String,
    },
    /// List the webhooks
    #[command(
        visible_alias = "list",
        after_help = "Examples:\n  muster notify ls\n  muster notify ls --format json"
    )]
    Ls(ListFlags),
    /// Post nothing to a webhook for a while
    ///
    /// Afterwards it gets the problems that still hold.
    #[command(
        after_help = "Examples:\n  muster notify mute ops\n  muster notify mute --for 2d ops"
    )]
    Mute {
        /// Length of the silence, up to 30d
        #[arg(long = "for", value_name = "DURATION", default_value = "1h", value_parser = parse::duration)]
        duration: Duration,
        /// Name of the webhook
        name: String,
    },
    /// Remove webhooks
    #[command(
        visible_alias = "remove",
        after_help = "Examples:\n  muster notify rm ops\n  muster notify rm ops alive"
    )]
    Rm {
        /// Names of the webhooks
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
    },
    /// Have the leader post a test message
    #[command(after_help = "Examples:\n  muster notify test ops\n  muster notify test alive")]
    Test {
        /// Name of the webhook
        name: String,
    },
    /// End the silence of a webhook
    #[command(after_help = "Examples:\n  muster notify unmute ops\n  muster notify unmute shop")]
    Unmute {
        /// Name of the webhook
        name: String,
    },
}

const COLUMNS: &[Column] = &[
    Column::new("Name", "NAME"),
    Column::new("Format", "FORMAT"),
    Column::new("Secret", "SECRET"),
    Column::new("Delay", "DELAY"),
    Column::new("Open", "OPEN PROBLEMS"),
    Column::new("Error", "ERROR"),
    Column::new("Stacks", "STACKS"),
    Column::new("MutedUntil", "MUTED UNTIL"),
];

pub async fn run(command: Command, context: &mut Context<'_>) -> Result<(), Error> {
    let daemon = context.connect().await?;
    let mut access = daemon.access();
    let mute = async |name: String, duration: Duration| {
        let duration_ms = duration.as_millis().try_into().unwrap_or(u64::MAX);
        daemon
            .access()
            .mute_webhook(v1::MuteWebhookRequest {
                name: name.clone(),
                duration_ms,
            })
            .await?;
        Ok::<_, Error>(name)
    };
    match command {
        Command::Mute { duration, name } => context.out.line(mute(name, duration).await?),
        Command::Unmute { name } => context.out.line(mute(name, Duration::ZERO).await?),
        Command::Add {
            url_secret,
            format,
            delay,
            stack,
            name,
        } => {
            let warnings = super::token::unknown_stacks(&daemon, &stack).await?;
            let format = v1::WebhookFormat::from(format).into();
            let delay_ms = delay.as_millis().try_into().unwrap_or(u64::MAX);
            access
                .add_webhook(v1::Webhook {
                    name: name.clone(),
                    format,
                    url_secret,
                    delay_ms,
                    stacks: stack,
                    ..Default::default()
                })
                .await?;
            context.out.warn(&warnings);
            context.out.line(name)
        }
        Command::Ls(shape) => {
            let response = access.list_webhooks(v1::ListWebhooksRequest {}).await?;
            let webhooks = response.into_inner().webhooks;
            let delays = webhooks
                .iter()
                .map(|webhook| Some(Duration::from_millis(webhook.delay_ms)));
            let list = List::new(COLUMNS, webhooks.iter().map(row).collect())
                .with_durations("Delay", delays);
            shape.print(&list, context.out)
        }
        Command::Rm { names } => {
            let mut each = BatchOutcome::default();
            for name in names {
                let removed = access
                    .remove_webhook(v1::AccessObjectName { name: name.clone() })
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
        Command::Test { name } => context.out.line(send_test(&daemon, &name).await?),
    }
}

fn row(webhook: &v1::Webhook) -> Vec<String> {
    let format = WebhookFormat::try_from(webhook.format())
        .map(|format| format.to_string())
        .unwrap_or_default();
    vec![
        webhook.name.clone(),
        format,
        webhook.url_secret.clone(),
        show::duration(Duration::from_millis(webhook.delay_ms)),
        webhook.open_problems.to_string(),
        webhook.failure.clone(),
        super::token::stacks(&webhook.stacks),
        webhook
            .muted_until
            .map(|end| Timestamp::from_millis(end).to_string())
            .unwrap_or_default(),
    ]
}

/// Returns the success message.
async fn send_test(daemon: &Daemon, name: &str) -> Result<String, Error> {
    let mut access = daemon.access();
    let listed = access
        .list_webhooks(v1::ListWebhooksRequest {})
        .await?
        .into_inner();
    access
        .test_webhook(v1::AccessObjectName {
            name: name.to_owned(),
        })
        .await?;
    let is_teams = listed
        .webhooks
        .iter()
        .any(|one| one.name == name && one.format() == v1::WebhookFormat::Teams);
    let caveat = if is_teams {
        ", but delivery to Teams cannot be confirmed; check the channel"
    } else {
        ""
    };
    Ok(format!(
        "webhook {name} has accepted a test message{caveat}"
    ))
}
