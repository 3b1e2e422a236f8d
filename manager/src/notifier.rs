//! The leader's loop that posts to webhooks. [`muster_core::cluster::notifications`] decides what is due.
//!
//! A message is posted before it is recorded, so a leader that dies between the two causes a repetition and no loss.
//! Each webhook has one delivery at a time, and none waits for another. No message or log line has the URL.

mod message;
mod post;

use std::{collections::BTreeMap, time::Duration};

use muster_core::{
    cluster::notifications::{BATCH_MAX, Notification, ProblemTracker, announcement},
    command::AccessCommand,
    state::State,
};
use muster_types::{
    access::{Webhook, WebhookFormat},
    node::NodeState,
    problem::ProblemCause,
};
use tokio::{
    task::{AbortHandle, JoinSet},
    time::{sleep, timeout},
};
use tokio_util::sync::CancellationToken;

pub(crate) use self::post::{post, url};
use crate::handle::Handle;

const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Delays after the first failure, and after each further one.
const BACKOFFS: [Duration; 2] = [Duration::from_secs(5), Duration::from_secs(30)];

pub(crate) async fn run(handle: Handle, stop: CancellationToken) {
    stop.run_until_cancelled(async {
        let mut changes = handle.replica.changes();
        loop {
            lead(&handle).await;
            sleep(CHECK_INTERVAL).await;
            if !handle.replica.read(has_receivers) {
                drop(changes.changed().await);
            }
        }
    })
    .await;
}

/// A rehearsal must neither raise an alarm nor send the heartbeats of its original.
fn has_receivers(state: &State) -> bool {
    !state.access().webhooks.is_empty() && !state.is_confined()
}

async fn lead(handle: &Handle) {
    let term = handle.replica.leading();
    let mut tracker = ProblemTracker::default();
    let mut jobs = JoinSet::new();
    let mut running: BTreeMap<String, (Duration, AbortHandle)> = BTreeMap::new();
    while term.is_some() && handle.replica.leading() == term && handle.replica.read(has_receivers) {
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
async fn deliver(handle: Handle, name: String, webhook: Webhook, mut due: Notification) {
    let next_heartbeat = sleep(webhook.delay.saturating_sub(CHECK_INTERVAL));
    let address = url(&handle, &webhook);
    let Err(failure) = post(&handle, &webhook, &mut due).await else {
        if !due.is_empty() || webhook.failure.is_some() {
            record(&handle, &name, due, None).await;
        }
        if webhook.format == WebhookFormat::Heartbeat {
            next_heartbeat.await;
        }
        return;
    };
    if webhook.failure.as_ref() != Some(&failure.reason) {
        record(
            &handle,
            &name,
            Notification::default(),
            Some(failure.reason),
        )
        .await;
    }
    // A new URL, or a test that has passed, ends the delay.
    let is_failing = || {
        handle
            .replica
            .read(|state| state.access().webhooks.get(&name)?.failure.clone())
            .is_some()
    };
    let repaired = async {
        while is_failing() && url(&handle, &webhook) == address {
            sleep(CHECK_INTERVAL).await;
        }
    };
    drop(
        timeout(
            BACKOFFS[usize::from(webhook.failure.is_some())].max(failure.retry_after),
            repaired,
        )
        .await,
    );
}

async fn record(handle: &Handle, name: &str, sent: Notification, failure: Option<String>) {
    let entries = sent
        .begun
        .len()
        .max(sent.ended.len())
        .div_ceil(BATCH_MAX)
        .max(1);
    for skipped in (0..entries).map(|entry| entry * BATCH_MAX) {
        let command = AccessCommand::NoteDelivery {
            name: name.to_owned(),
            begun: sent
                .begun
                .iter()
                .skip(skipped)
                .take(BATCH_MAX)
                .map(announcement)
                .collect(),
            ended: sent
                .ended
                .keys()
                .skip(skipped)
                .take(BATCH_MAX)
                .cloned()
                .collect(),
            failure: failure.clone(),
        };
        // A leader with a full disk must not announce that again and again.
        while let Err(error) = handle.replica.propose(command.clone().into()).await {
            tracing::warn!(%error, "a notification is not recorded yet");
            sleep(BACKOFFS[1]).await;
        }
    }
}
