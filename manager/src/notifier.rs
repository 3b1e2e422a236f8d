//! The leader's loop that posts to webhooks. [`muster_core::notifications`] decides what is due.
//!
//! A message is posted before it is recorded, so a leader that dies between the two causes a repetition and no loss.
//! Each webhook has one delivery at a time, and none waits for another. No message or log line has the URL.

use std::{collections::BTreeMap, time::Duration};

use muster_core::{
    command::AccessCommand,
    notifications::{Notification, ProblemTracker},
};
use muster_types::{
    access::{AnnouncedProblem, Webhook, WebhookFormat},
    file::FileKind,
    node::NodeState,
    problem::ProblemCause,
    show,
};
use serde_json::json;
use tokio::{
    task::{AbortHandle, JoinSet},
    time::sleep,
};
use tokio_util::sync::CancellationToken;

use crate::{ca, handle::Handle};

const CHECK_INTERVAL: Duration = Duration::from_secs(2);
const POST_TIMEOUT: Duration = Duration::from_secs(10);
/// Delays after the first failure, and after each further one.
const BACKOFFS: [Duration; 2] = [Duration::from_secs(5), Duration::from_secs(30)];
/// Maximum length of a message for people. ntfy turns one of over 4,096 bytes into an attachment.
const TEXT_BYTES_MAX: usize = 3_500;

pub(crate) async fn run(handle: Handle, stop: CancellationToken) {
    stop.run_until_cancelled(async {
        let mut changes = handle.replica.changes();
        loop {
            lead(&handle).await;
            sleep(CHECK_INTERVAL).await;
            if handle
                .replica
                .read(|state| state.access().webhooks.is_empty())
            {
                drop(changes.changed().await);
            }
        }
    })
    .await;
}

async fn lead(handle: &Handle) {
    let (term, mut tracker, mut jobs) = (
        handle.replica.leading(),
        ProblemTracker::default(),
        JoinSet::new(),
    );
    let mut running: BTreeMap<String, (Duration, AbortHandle)> = BTreeMap::new();
    while term.is_some()
        && handle.replica.leading() == term
        && handle
            .replica
            .read(|state| !state.access().webhooks.is_empty())
    {
        // Before the state is read, so it has what the finished deliveries have recorded.
        while jobs.try_join_next().is_some() {}
        running.retain(|_, (_, job)| !job.is_finished());
        if let Ok(state) = handle.state().await
            && let knows_all = state
                .nodes()
                .all(|node| handle.leases.state(node.id) != NodeState::Unknown)
            && let Ok(mut problems) = handle.problems(&state).await
        {
            // Elections and planned stops cause these. Other kinds follow if they last.
            problems.retain(|one| {
                !matches!(
                    one.cause,
                    ProblemCause::NodeUnknown | ProblemCause::ServiceOffline { .. }
                )
            });
            tracker.observe(&problems, knows_all, handle.platform.clock.now());
            let webhooks = &state.access().webhooks;
            running
                .iter()
                .filter(|(name, (delay, _))| {
                    webhooks.get(*name).is_none_or(|now| now.delay != *delay)
                })
                .for_each(|(_, (_, job))| job.abort());
            for (name, webhook) in webhooks {
                let is_heartbeat = webhook.format == WebhookFormat::Heartbeat;
                let due = if is_heartbeat {
                    Notification::default()
                } else {
                    tracker.due(name, webhook)
                };
                if (is_heartbeat || !due.is_empty()) && !running.contains_key(name) {
                    let job = handle.platform.run(deliver(
                        handle.clone(),
                        name.clone(),
                        webhook.clone(),
                        due,
                    ));
                    running.insert(name.clone(), (webhook.delay, jobs.spawn(job)));
                }
            }
        }
        sleep(CHECK_INTERVAL).await;
    }
}

/// Returns when the webhook may get its next message.
async fn deliver(handle: Handle, name: String, webhook: Webhook, due: Notification) {
    let next_heartbeat = sleep(webhook.delay.saturating_sub(CHECK_INTERVAL));
    let failure = post(&handle, &webhook, &due).await.err();
    let sent = if failure.is_none() {
        due
    } else {
        Notification::default()
    };
    if !sent.is_empty() || failure != webhook.failure {
        let command = AccessCommand::NoteDelivery {
            name,
            begun: sent.begun,
            ended: sent.ended.into_keys().collect(),
            failure: failure.clone(),
        };
        // A leader with a full disk must not announce that again and again.
        while let Err(error) = handle.replica.propose(command.clone().into()).await {
            tracing::warn!(%error, "a notification is not recorded yet");
            sleep(BACKOFFS[1]).await;
        }
    }
    if failure.is_some() {
        sleep(BACKOFFS[usize::from(webhook.failure.is_some())]).await;
    } else if webhook.format == WebhookFormat::Heartbeat {
        next_heartbeat.await;
    }
}

pub(crate) fn url(handle: &Handle, webhook: &Webhook) -> Result<reqwest::Url, String> {
    let name = &webhook.url_secret;
    let content = handle.replica.read(|state| {
        let file = state.file_named(FileKind::Secret, name)?;
        ca::files::open(
            &handle.config.cluster_key,
            file.newest_pin(),
            file.revisions.get(&file.newest())?,
        )
        .ok()
    });
    let content = content.ok_or(
        "--url-secret does not name a secret; store the URL with \
         `muster secret create NAME FILE`, and pass that name",
    )?;
    let text = muster_types::parse::decode(&content).unwrap_or_default();
    let url = Some(text.trim())
        .filter(|text| !text.contains(char::is_whitespace))
        .and_then(|text| reqwest::Url::parse(text).ok());
    url.filter(|url| matches!(url.scheme(), "http" | "https"))
        .ok_or_else(|| {
            format!(
                "secret {name} does not hold one URL with http or https; store it with \
                 `muster secret update {name} FILE`"
            )
        })
}

/// Posts a test message if nothing is due.
pub(crate) async fn post(
    handle: &Handle,
    webhook: &Webhook,
    due: &Notification,
) -> Result<(), String> {
    let client = ca::https::client("")
        .timeout(POST_TIMEOUT)
        .redirect(reqwest::redirect::Policy::none())
        .build();
    let request = client
        .map_err(|error| error.to_string())?
        .post(url(handle, webhook)?);
    let (cluster, text) = (handle.config.cluster_id.to_string(), text(due));
    let title = match (due.begun.len(), due.ended.len()) {
        (0, 0) => "Muster: test".to_owned(),
        (0, ended) => format!("Muster: {} resolved", show::counted(ended, "problem")),
        (begun, _) => format!("Muster: {}", show::counted(begun, "new problem")),
    };
    let as_json = |request: reqwest::RequestBuilder, body: serde_json::Value| {
        request
            .header("content-type", "application/json")
            .body(body.to_string())
    };
    let request = match webhook.format {
        WebhookFormat::Heartbeat => request.header("content-length", 0),
        WebhookFormat::Ntfy if due.begun.is_empty() => request
            .header("title", title)
            .header("tags", "white_check_mark")
            .body(text),
        WebhookFormat::Ntfy => request
            .header("title", title)
            .header("tags", "warning")
            .header("priority", "high")
            .body(text),
        WebhookFormat::Slack => {
            // Reasons quote containers, which must not mention anybody or disguise a link.
            let text = text
                .replace('&', "&amp;")
                .replace('<', "&lt;")
                .replace('>', "&gt;");
            as_json(
                request,
                json!({"text": format!("{title}\n{text}"), "mrkdwn": false}),
            )
        }
        WebhookFormat::Json => {
            let entry = |status, (id, problem): (&String, &AnnouncedProblem)| {
                let AnnouncedProblem {
                    kind,
                    subject,
                    stack,
                    since,
                    reason,
                    next_step,
                } = problem;
                json!({"id": id, "status": status, "kind": kind, "subject": subject, "stack": stack,
                    "since": since.to_string(), "reason": reason, "next_step": next_step})
            };
            let problems: Vec<_> = due
                .begun
                .iter()
                .map(|one| entry("firing", one))
                .chain(due.ended.iter().map(|one| entry("resolved", one)))
                .collect();
            as_json(
                request,
                json!({"cluster": cluster, "title": title, "text": text, "problems": problems}),
            )
        }
    };
    match request.send().await.map_err(reqwest::Error::without_url) {
        Ok(response) if response.status().is_success() => Ok(()),
        Ok(response) => Err(format!("its server responds with {}", response.status())),
        Err(error) if error.is_timeout() => Err(format!(
            "its server does not respond within {}",
            show::duration(POST_TIMEOUT)
        )),
        Err(error) => {
            let cause = std::iter::successors(Some(&error as &dyn std::error::Error), |&error| {
                error.source()
            })
            .last();
            Err(format!(
                "the leader cannot reach its server ({})",
                cause.unwrap_or(&error)
            ))
        }
    }
}

fn text(due: &Notification) -> String {
    if due.is_empty() {
        return "This is a test. The problems of `muster status` will arrive here.".to_owned();
    }
    let begun = due.begun.values().map(|one| {
        format!(
            "{}: {}\n  Next step: {}",
            one.subject, one.reason, one.next_step
        )
    });
    let mut lines: Vec<_> = begun
        .chain(
            due.ended
                .values()
                .map(|one| format!("Resolved: {} ({})", one.subject, one.kind)),
        )
        .collect();
    let (count, mut bytes) = (lines.len(), 0);
    lines.retain(|line| {
        bytes += line.len() + 1;
        bytes <= TEXT_BYTES_MAX
    });
    if lines.len() < count {
        lines.push(format!(
            "and {} more; see `muster status`",
            count - lines.len()
        ));
    }
    lines.join("\n")
}
