//! Live logs. The search runs here, and a flood is thinned out here, so a tab gets a bounded rate of lines.

use std::{collections::VecDeque, time::Duration};

use futures_util::FutureExt;
use maud::{Markup, html};
use muster_cli::{commands::service::logs::LogFilter, connect::Daemon, error::Error};
use muster_proto::v1;
use muster_types::time::Timestamp;
use serde_json::json;
use tokio::time::{Instant, sleep, timeout_at};

use crate::{ansi::TextStyle, outbox::Outbox, parts::section, view::View};

/// Lines in one message, and at the start.
const BATCH_LINES: u32 = 500;
const BATCH_INTERVAL: Duration = Duration::from_millis(200);
/// Lines of each task that a search without a time range reads.
const SEARCHED_LINES: u32 = 100_000;
const SUMMARY_LINES: u32 = 10;
const LINE_BYTES_MAX: usize = 4 << 10;
/// Maximum number of colours in one line.
const SPANS_MAX: usize = 32;
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// Renders the box that the lines go to. A summary has only the last ones, and no tools.
pub(crate) fn panel(view: &View<'_>, scope: v1::ServiceLogsRequest, is_summary: bool) -> Markup {
    let search = view.location.get("search");
    let shown = if is_summary {
        SUMMARY_LINES
    } else {
        BATCH_LINES
    };
    let [since, until] = ["since", "until"].map(|key| {
        view.location
            .get(key)
            .parse()
            .ok()
            .filter(|at| *at <= Timestamp::MAX.millis())
    });
    let key = format!(
        "logs {}{}{} {shown} {since:?} {until:?} {search}",
        scope.service_id, scope.task_id, scope.stack
    );
    let tail = tail_lines(shown, search, since.or(until).is_some());
    let request = v1::ServiceLogsRequest {
        follow: until.is_none_or(|end| end > view.now.millis()),
        since,
        timestamps: true,
        tail,
        ..scope
    };
    let reader = LogReader {
        key: key.clone(),
        request,
        filter: LogFilter::new(search, until.map(Timestamp::from_millis)),
        is_summary,
        outbox: view.outbox.clone(),
    };
    view.job::<()>(key.clone(), |daemon, _| reader.run(daemon).boxed());
    let tools = html! { @if !is_summary {
        input type="search" data-parameter="search" value=(search) placeholder="Search"
            maxlength="200" aria-label="Search the logs";
        @for (label, parameter, value) in [("From", "since", since), ("To", "until", until)] {
            label.muted { (label) " " input type="datetime-local" data-parameter=(parameter) data-millis=[value]; }
        }
        button #pause data-keep data-key=(key) aria-pressed="false" { "Pause" }
        button #download { "Download" }
    } };
    section(
        if is_summary { "Last log lines" } else { "Logs" },
        tools,
        html! {
            @if tail == Some(SEARCHED_LINES) {
                p.muted {
                    "The search covers the last " (SEARCHED_LINES) " lines of each task. "
                    "Set From to search older lines."
                }
            }
            div #log .console.tall[!is_summary] data-keep data-key=(key)
                data-lines=[is_summary.then_some(shown)] tabindex="0" aria-label="Log lines"
                data-empty=(if search.is_empty() { "No lines yet." } else { "No matching lines yet." }) {}
        },
    )
}

/// Returns how many past lines of each task are read. A time range is read whole; the batches bound the output.
fn tail_lines(shown: u32, search: &str, has_range: bool) -> Option<u32> {
    (!has_range).then_some(if search.is_empty() {
        shown
    } else {
        SEARCHED_LINES
    })
}

struct LogReader {
    key: String,
    request: v1::ServiceLogsRequest,
    filter: LogFilter,
    is_summary: bool,
    outbox: Outbox,
}

impl LogReader {
    async fn run(self, daemon: Daemon) {
        let mut shown = None;
        loop {
            let result = self.follow(&daemon).await;
            // The log of one task, or of a time in the past, has an end.
            if result.is_ok() && !(self.request.follow && self.request.task_id.is_empty()) {
                return;
            }
            if let Err(error) = result
                && !error.is_passing()
                && shown.replace(error.to_string()) != shown
            {
                self.send(html! { p.notice { (error) } }, false).await;
            }
            sleep(RETRY_DELAY).await;
        }
    }

    async fn send(&self, lines: Markup, replaces: bool) {
        drop(
            self.outbox
                .send(
                    json!({"type": "log", "key": self.key, "html": lines.0, "replaces": replaces}),
                )
                .await,
        );
    }

    async fn follow(&self, daemon: &Daemon) -> Result<(), Error> {
        let mut stream = daemon
            .control()
            .service_logs(self.request.clone())
            .await?
            .into_inner();
        let mut is_first = true;
        let kept = if self.is_summary {
            SUMMARY_LINES
        } else {
            BATCH_LINES
        };
        while let Some(first) = stream.message().await? {
            let mut batch = VecDeque::new();
            let mut skipped = 0;
            let mut next = Some(first);
            let until = Instant::now() + BATCH_INTERVAL;
            let mut failure = None;
            while let Some(mut line) = next.take() {
                if self.filter.passes(&line) {
                    if line.text.len() > LINE_BYTES_MAX {
                        line.text = [&line.text[..LINE_BYTES_MAX], "…".as_bytes()].concat();
                    }
                    batch.push_back(line);
                    skipped += batch
                        .drain(..batch.len().saturating_sub(kept as usize))
                        .count();
                }
                if Instant::now() < until {
                    next = timeout_at(until, stream.message())
                        .await
                        .unwrap_or(Ok(None))
                        .unwrap_or_else(|error| {
                            failure = Some(error);
                            None
                        });
                }
            }
            let lines = html! {
                @if skipped > 0 && !self.is_summary {
                    p.notice { (skipped) " lines are left out; the search finds them" }
                }
                @for one in &batch { (line(one, &self.filter.search)) }
            };
            if !batch.is_empty() {
                self.send(lines, std::mem::take(&mut is_first)).await;
            }
            failure.map_or(Ok(()), Err)?;
        }
        Ok(())
    }
}

fn line(line: &v1::LogLine, search: &str) -> Markup {
    let text = String::from_utf8_lossy(&line.text);
    let mut style = TextStyle::default();
    let mut spans = Vec::new();
    for (part, is_escape) in console::AnsiCodeIterator::new(text.trim_end()) {
        if is_escape {
            style.apply(part);
        } else {
            let part = part.replace(|letter: char| letter.is_control() && letter != '\t', "");
            spans.push(if spans.len() < SPANS_MAX {
                style.span(marked(&part, search))
            } else {
                html! { (part) }
            });
        }
    }
    html! { p.notice[line.notice] {
        @if !line.notice { time datetime=(line.timestamp) {} " " b { (line.task_name) } " " }
        @for span in spans { (span) }
    } }
}

/// Marks the first match.
fn marked(text: &str, search: &str) -> Markup {
    match text
        .to_ascii_lowercase()
        .find(search)
        .filter(|_| !search.is_empty())
    {
        Some(at) => {
            html! { (&text[..at]) mark { (&text[at..at + search.len()]) } (&text[at + search.len()..]) }
        }
        None => html! { (text) },
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_time_range_is_searched_whole() {
        assert_eq!(tail_lines(10, "error", true), None);
        assert_eq!(tail_lines(10, "error", false), Some(SEARCHED_LINES));
        assert_eq!(tail_lines(10, "", false), Some(10));
    }

    proptest! {
        #[test]
        fn any_line_stays_text(
            text in "(\x1b\\[|38;|5;|[0-9]{1,3}|m|<img|\"|É|İ|\r|\x1b){0,30}",
            search in "[éi<m]{0,2}"
        ) {
            let html = line(
                &v1::LogLine {
                    task_name: "<img".to_owned(), text: text.into_bytes(), ..Default::default()
                },
                &search
            ).0;
            prop_assert!(!html.contains("<img") && !html.contains('\x1b'), "{}", html);
        }
    }
}
