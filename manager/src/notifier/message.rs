//! The request for each format of a webhook. Reasons quote containers, which must neither mention anybody nor
//! disguise a link.

use muster_core::{
    cluster::{
        access::dashboard_url,
        notifications::{Notification, announcement},
    },
    state::State,
};
use muster_types::{
    access::{AnnouncedProblem, WebhookFormat},
    problem::{Incident, Problem, ProblemCause, SubjectKind},
    show,
};
use serde_json::{Value, json};

const TITLE_BYTES_MAX: usize = 200;
const REASON_BYTES_MAX: usize = 500;
/// Room for the line that counts what is left out.
const REST_BYTES: usize = 48;

pub(super) struct ClusterLabel {
    id: String,
    name: String,
    dashboard: Option<reqwest::Url>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct WebhookMessage {
    pub(super) headers: Vec<(&'static str, String)>,
    pub(super) body: String,
}

impl ClusterLabel {
    pub(super) fn of(state: &State, id: String) -> Self {
        let settings = &state.access().settings;
        Self {
            name: settings
                .cluster_name
                .as_ref()
                .or(settings.host.as_ref())
                .unwrap_or(&id)
                .clone(),
            dashboard: dashboard_url(state).and_then(|url| url.parse().ok()),
            id,
        }
    }

    /// Returns the page of the problem's subject, or else the overview.
    fn link(&self, problem: Option<&Problem>) -> Option<String> {
        let mut url = self.dashboard.clone()?;
        match problem {
            Some(Problem {
                cause: ProblemCause::TokenExpires { .. },
                ..
            }) => url.set_path("access"),
            Some(Problem { subject, .. }) if subject.kind != SubjectKind::Cluster => {
                url.path_segments_mut()
                    .ok()?
                    .extend([&format!("{}s", subject.kind.as_str()), &subject.name]);
            }
            Some(_) | None => {}
        }
        Some(url.into())
    }
}

impl WebhookMessage {
    /// Title, text and link together have at most `bytes`, unless the link alone is too long.
    pub(super) fn new(
        cluster: &ClusterLabel,
        format: WebhookFormat,
        due: &Notification,
        bytes: usize,
    ) -> Self {
        let incidents = due.incidents();
        let (summary, subject) = match (incidents.as_slice(), due.ended.len()) {
            ([], 0) => ("test".to_owned(), None),
            ([], ended) => (
                format!("{} resolved", show::counted(ended, "problem")),
                None,
            ),
            ([one], _) => (one.headline(), Some(one.root)),
            ([first, rest @ ..], _) => (
                format!(
                    "{}; and {}",
                    first.headline(),
                    show::counted(rest.len(), "more incident")
                ),
                None,
            ),
        };
        let title = escape(
            format,
            &cut(
                &format!("Muster: {}: {summary}", cluster.name),
                TITLE_BYTES_MAX,
            ),
        );
        let link = cluster.link(subject);
        let room =
            bytes.saturating_sub(title.len() + link.as_ref().map_or(0, String::len) + REST_BYTES);
        let mut lines = fit(
            paragraphs(&incidents, due)
                .iter()
                .map(|(text, is_effect)| (escape(format, text), *is_effect))
                .collect(),
            room,
        );
        lines.extend(link.clone().filter(|_| format != WebhookFormat::Teams));
        let text = lines.join("\n");
        let body = match format {
            WebhookFormat::Heartbeat => {
                return Self {
                    headers: vec![("content-length", "0".to_owned())],
                    body: String::new(),
                };
            }
            WebhookFormat::Ntfy => {
                let is_alert = !due.begun.is_empty();
                let mut headers = vec![
                    ("title", title),
                    (
                        "tags",
                        if is_alert {
                            "warning"
                        } else {
                            "white_check_mark"
                        }
                        .to_owned(),
                    ),
                ];
                headers.extend(is_alert.then(|| ("priority", "high".to_owned())));
                headers.extend(link.map(|link| ("click", link)));
                return Self {
                    headers,
                    body: text,
                };
            }
            WebhookFormat::Slack => json!({"text": format!("{title}\n{text}"), "mrkdwn": false}),
            WebhookFormat::Discord => {
                json!({"content": format!("{title}\n{text}"), "allowed_mentions": {"parse": []}})
            }
            WebhookFormat::Teams => card(&title, &text, link),
            WebhookFormat::Json => json!({
                "cluster": cluster.id, "cluster_name": cluster.name, "title": title, "text": text, "url": link,
                "problems": problems(cluster, due),
            }),
        };
        Self {
            headers: vec![("content-type", "application/json".to_owned())],
            body: body.to_string(),
        }
    }
}

/// Returns one line of at most so many bytes.
pub(super) fn cut(text: &str, bytes: usize) -> String {
    let text = text.replace(char::is_control, " ");
    if text.len() <= bytes {
        return text;
    }
    format!("{}...", &text[..text.floor_char_boundary(bytes - 3)])
}

fn escape(format: WebhookFormat, text: &str) -> String {
    match format {
        WebhookFormat::Slack => text
            .replace('&', "&amp;")
            .replace('<', "&lt;")
            .replace('>', "&gt;"),
        WebhookFormat::Discord => text.replace("](", "] ("),
        WebhookFormat::Json
        | WebhookFormat::Ntfy
        | WebhookFormat::Heartbeat
        | WebhookFormat::Teams => text.to_owned(),
    }
}

/// Returns one for each problem, with whether it is only an effect.
fn paragraphs(incidents: &[Incident<'_>], due: &Notification) -> Vec<(String, bool)> {
    let mut paragraphs = Vec::new();
    for incident in incidents {
        let mut headline = (incidents.len() > 1 && incident.needs_headline())
            .then(|| format!("\n{}", cut(&incident.headline(), TITLE_BYTES_MAX)));
        for (problem, reason, next_step) in incident.entries() {
            let lines = [
                headline.take(),
                Some(cut(
                    &format!("{}: {reason}", problem.subject),
                    REASON_BYTES_MAX,
                )),
                next_step.map(|step| cut(&format!("  Next step: {step}"), REASON_BYTES_MAX)),
            ];
            paragraphs.push((
                lines.into_iter().flatten().collect::<Vec<_>>().join("\n"),
                problem != incident.root,
            ));
        }
    }
    paragraphs.extend(
        due.ended
            .values()
            .map(|one| (format!("Resolved: {} ({})", one.subject, one.kind), false)),
    );
    if due.is_empty() {
        paragraphs.push((
            "This is a test. The problems of `muster status` will arrive here.".to_owned(),
            false,
        ));
    }
    paragraphs
}

/// Effects get the room that the others leave, so a large incident hides no other.
fn fit(all: Vec<(String, bool)>, room: usize) -> Vec<String> {
    let of_others: usize = all
        .iter()
        .filter(|(_, is_effect)| !is_effect)
        .map(|(text, _)| text.len() + 1)
        .sum();
    let count = all.len();
    let mut used = [0, of_others];
    let mut paragraphs: Vec<_> = all
        .into_iter()
        .filter_map(|(text, is_effect)| {
            let bytes = &mut used[usize::from(is_effect)];
            *bytes += text.len() + 1;
            (*bytes <= room).then_some(text)
        })
        .collect();
    if paragraphs.len() < count {
        paragraphs.push(format!(
            "and {} more; see `muster status`",
            count - paragraphs.len()
        ));
    }
    paragraphs
}

/// Returns an Adaptive Card. Unlike a `TextBlock`, a `TextRun` has no Markdown.
fn card(title: &str, text: &str, link: Option<String>) -> Value {
    let lines = text
        .lines()
        .filter(|line| !line.is_empty())
        .map(|line| (line, "Default"));
    let blocks = [(title, "Bolder")].into_iter().chain(lines).map(|(text, weight)| {
        json!({"type": "RichTextBlock", "inlines": [{"type": "TextRun", "text": text, "weight": weight}]})
    });
    let action = link
        .map(|url| json!({"type": "Action.OpenUrl", "title": "Open the dashboard", "url": url}));
    json!({"type": "message", "attachments": [{
        "contentType": "application/vnd.microsoft.card.adaptive",
        "content": {
            "type": "AdaptiveCard", "version": "1.4", "body": blocks.into_iter().collect::<Vec<_>>(),
            "actions": action.as_slice(),
        },
    }]})
}

fn problems(cluster: &ClusterLabel, due: &Notification) -> Vec<Value> {
    let entry = |status, (id, problem): (String, AnnouncedProblem)| {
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
    let begun = due.begun.iter().map(|problem| {
        let mut entry = entry("firing", announcement(problem));
        entry["caused_by"] = json!(problem.caused_by);
        entry["offline"] = json!(problem.offline);
        entry["impaired"] = json!(problem.impaired);
        entry["steps"] = problem.next_step().to_json();
        entry["url"] = json!(cluster.link(Some(problem)));
        entry
    });
    begun
        .chain(
            due.ended
                .clone()
                .into_iter()
                .map(|one| entry("resolved", one)),
        )
        .collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_message_keeps_its_size_its_link_and_its_text(
            detail in "(<!channel>|\\[a\\]\\(b\\)|\nResolved|é|&){0,80}",
            count in 1..40_usize,
            bytes in 450..3_500_usize
        ) {
            let dashboard = "https://m.test".parse().ok();
            let cluster = ClusterLabel { id: String::new(), name: "prod".to_owned(), dashboard };
            let problem = Problem::new(SubjectKind::Volume, "/srv/a", ProblemCause::RunFailed { detail });
            let due = Notification { begun: vec![problem; count], ..Notification::default() };
            let formats = [(WebhookFormat::Slack, "text", "<"), (WebhookFormat::Discord, "content", "](")];
            for (format, field, markup) in formats {
                let body: Value = WebhookMessage::new(&cluster, format, &due, bytes).body.parse().unwrap();
                let text = body[field].as_str().unwrap();
                prop_assert!(text.len() <= bytes && !text.contains(markup) && !text.contains("\nResolved"));
                let link = if count == 1 { "https://m.test/volumes/%2Fsrv%2Fa" } else { "https://m.test/" };
                prop_assert!(text.starts_with("Muster: prod: ") && text.ends_with(link), "{}", text);
            }
        }
    }
}
