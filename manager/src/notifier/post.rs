//! Posts a message within the limits of its receiver. No error has the URL.

use std::time::Duration;

use http::StatusCode;
use muster_core::cluster::notifications::{BATCH_MAX, Notification};
use muster_types::{
    access::{Webhook, WebhookFormat},
    file::FileKind,
    show,
};

use super::message::{ClusterLabel, WebhookMessage, cut};
use crate::handle::Handle;

const POST_TIMEOUT: Duration = Duration::from_secs(10);
/// Bytes of text and problems in JSON, for each attempt. ntfy turns over 4,096 bytes into an attachment, and Discord
/// takes 2,000 characters.
const SIZES: [(usize, usize); 3] = [(3_500, BATCH_MAX), (1_800, 5), (450, 1)];
/// Delay after 429 without `Retry-After`. It stays below the 250 requests a day that ntfy.sh allows.
const RATE_LIMIT_DELAY: Duration = Duration::from_mins(6);
const RETRY_AFTER_MAX: Duration = Duration::from_hours(24);
const EXPLANATION_BYTES_MAX: usize = 200;

#[derive(Debug, Default)]
pub(crate) struct PostFailure {
    pub(crate) reason: String,
    pub(super) retry_after: Duration,
    may_be_too_long: bool,
}

impl From<String> for PostFailure {
    fn from(reason: String) -> Self {
        Self {
            reason,
            ..Self::default()
        }
    }
}

pub(crate) fn url(handle: &Handle, webhook: &Webhook) -> Result<reqwest::Url, String> {
    let name = &webhook.url_secret;
    let content = handle.replica.read(|state| {
        let file = state.file_named(FileKind::Secret, name)?;
        muster_ca::files::open(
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

/// Posts a test message if nothing is due. Leaves in `due` what the message has covered.
pub(crate) async fn post(
    handle: &Handle,
    webhook: &Webhook,
    due: &mut Notification,
) -> Result<(), PostFailure> {
    let client = muster_ca::https::client("")
        .timeout(POST_TIMEOUT)
        .redirect(reqwest::redirect::Policy::none())
        .build();
    let client = client.map_err(|error| error.to_string())?;
    let url = url(handle, webhook)?;
    let cluster = handle
        .replica
        .read(|state| ClusterLabel::of(state, handle.config.cluster_id.to_string()));
    let mut rejected = None;
    let mut result = Ok(());
    for (bytes, problems) in &SIZES[usize::from(webhook.format == WebhookFormat::Discord)..] {
        if webhook.format == WebhookFormat::Json {
            due.truncate(*problems);
        }
        let message = WebhookMessage::new(&cluster, webhook.format, due, *bytes);
        if rejected.as_ref() == Some(&message) {
            continue;
        }
        let headers = message.headers.iter();
        let request = headers.fold(client.post(url.clone()), |request, (name, value)| {
            request.header(*name, value)
        });
        result = match request.body(message.body.clone()).send().await {
            Ok(response) if response.status().is_success() => Ok(()),
            Ok(response) => Err(rejection(response, &url).await),
            Err(error) => Err(unreachable(&error.without_url()).into()),
        };
        if !result
            .as_ref()
            .is_err_and(|failure| failure.may_be_too_long)
        {
            break;
        }
        rejected = Some(message);
    }
    result
}

async fn rejection(mut response: reqwest::Response, url: &reqwest::Url) -> PostFailure {
    let status = response.status();
    let default = (status == StatusCode::TOO_MANY_REQUESTS).then_some(RATE_LIMIT_DELAY);
    let retry_after = muster_ca::https::retry_after(response.headers())
        .or(default)
        .unwrap_or_default()
        .min(RETRY_AFTER_MAX);
    let is_invalid = matches!(status.as_u16(), 400 | 413 | 422);
    let mut reason = format!("its server responds with {status}");
    if !retry_after.is_zero() {
        reason += &format!(
            ", and gets the next attempt after {}",
            show::duration(retry_after)
        );
    }
    if is_invalid && let Ok(Some(start)) = response.chunk().await {
        // A server may repeat the URL, which is a secret.
        let parts = url
            .as_str()
            .split(|letter: char| !letter.is_ascii_alphanumeric())
            .filter(|part| part.len() > 2);
        let text = String::from_utf8_lossy(&start);
        let words = text.split_whitespace().map(|word| {
            if parts.clone().any(|part| word.contains(part)) {
                "*"
            } else {
                word
            }
        });
        let text = words.into_iter().collect::<Vec<_>>().join(" ");
        reason += &format!(" ({})", cut(&text, EXPLANATION_BYTES_MAX));
    }
    PostFailure {
        reason,
        retry_after,
        may_be_too_long: is_invalid && retry_after.is_zero(),
    }
}

fn unreachable(error: &reqwest::Error) -> String {
    if error.is_timeout() {
        return format!(
            "its server does not respond within {}",
            show::duration(POST_TIMEOUT)
        );
    }
    let cause = std::iter::successors(Some(error as &dyn std::error::Error), |&error| {
        error.source()
    })
    .last();
    format!(
        "the leader cannot reach its server ({})",
        cause.unwrap_or(error)
    )
}
