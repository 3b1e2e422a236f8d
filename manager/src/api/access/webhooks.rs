//! Turns the requests about webhooks into commands.

use std::{ops::RangeInclusive, time::Duration};

use muster_core::{
    cluster::notifications::Notification, command::AccessCommand, rejection::AccessError,
    state::State,
};
use muster_proto::v1;
use muster_types::{
    access::{Webhook, WebhookFormat},
    name::check_name,
    time::Timestamp,
};
use tonic::Status;

use super::{AccessApi, STACKS_MAX, check_stack, invalid};
use crate::{notifier, status};

const DELAYS: RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_hours(24);
/// A forgotten silence has to end.
const MUTE_MAX: Duration = Duration::from_hours(30 * 24);

pub(super) fn list(state: &State, now: Timestamp) -> v1::ListWebhooksResponse {
    let show = |(name, webhook): (&String, &Webhook)| v1::Webhook {
        name: name.clone(),
        format: v1::WebhookFormat::from(webhook.format).into(),
        url_secret: webhook.url_secret.clone(),
        delay_ms: webhook.delay.as_millis().try_into().unwrap_or(u64::MAX),
        stacks: webhook.stacks.iter().cloned().collect(),
        open_problems: webhook.announced.len().try_into().unwrap_or(u32::MAX),
        failure: webhook.failure.clone().unwrap_or_default(),
        muted_until: webhook
            .muted_until
            .filter(|end| now < *end)
            .map(Timestamp::millis),
    };
    v1::ListWebhooksResponse {
        webhooks: state.access().webhooks.iter().map(show).collect(),
    }
}

fn reject_if(is_wrong: bool, why: &str) -> Result<(), Status> {
    if is_wrong {
        Err(Status::invalid_argument(why))
    } else {
        Ok(())
    }
}

impl AccessApi {
    async fn webhook(&self, name: &str) -> Result<Webhook, Status> {
        let found = self
            .handle
            .read(|state| state.access().webhooks.get(name).cloned())
            .await?
            .into_inner();
        found.ok_or_else(|| status::rejected(&AccessError::NoWebhook(name.to_owned()).into()))
    }

    pub(super) async fn new_webhook(&self, request: v1::Webhook) -> Result<AccessCommand, Status> {
        let webhook = Webhook {
            format: request.format().try_into().map_err(invalid)?,
            url_secret: request.url_secret,
            delay: Duration::from_millis(request.delay_ms),
            announced: [].into(),
            failure: None,
            stacks: request.stacks.into_iter().collect(),
            muted_until: None,
        };
        webhook
            .stacks
            .iter()
            .try_for_each(|stack| check_stack(stack))?;
        reject_if(
            !DELAYS.contains(&webhook.delay),
            "the delay is out of range; choose one from 1s to 24h",
        )?;
        reject_if(
            webhook.stacks.len() > STACKS_MAX,
            "a webhook has at most 100 stacks; leave out --stack for all of them",
        )?;
        reject_if(
            webhook.format == WebhookFormat::Heartbeat && !webhook.stacks.is_empty(),
            "a heartbeat is about the whole cluster; leave out --stack",
        )?;
        self.handle.up_to_date().await?;
        notifier::url(&self.handle, &webhook).map_err(Status::failed_precondition)?;
        Ok(AccessCommand::AddWebhook {
            name: check_name(&request.name).map_err(invalid)?,
            webhook,
        })
    }

    pub(super) async fn silence(
        &self,
        request: v1::MuteWebhookRequest,
    ) -> Result<AccessCommand, Status> {
        let name = request.name;
        let duration = Duration::from_millis(request.duration_ms);
        reject_if(
            duration > MUTE_MAX,
            "a webhook is muted for up to 30d; choose a shorter time, or remove it",
        )?;
        reject_if(
            self.webhook(&name).await?.format == WebhookFormat::Heartbeat,
            "a silent heartbeat would raise the alarm; pause the check at its receiver",
        )?;
        Ok(AccessCommand::MuteWebhook { name, duration })
    }

    pub(super) async fn post_test(&self, name: String) -> Result<AccessCommand, Status> {
        let webhook = self.webhook(&name).await?;
        if let Err(failure) =
            notifier::post(&self.handle, &webhook, &mut Notification::default()).await
        {
            return Err(Status::failed_precondition(format!(
                "webhook {name} has failed: {}; check its server, and the URL in secret {}",
                failure.reason, webhook.url_secret
            )));
        }
        Ok(AccessCommand::NoteDelivery {
            name,
            begun: [].into(),
            ended: Vec::new(),
            failure: None,
        })
    }
}
