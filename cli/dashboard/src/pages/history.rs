//! The newest events and audit records.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use futures_util::FutureExt;
use maud::{Markup, html};
use muster_cli::{commands::events::line, connect::Daemon, error::Error};
use muster_proto::v1::{self, AuditResult};
use tokio::time::{Instant, sleep, timeout_at};

use crate::{
    feed::RETRY_DELAY,
    parts::{self, Tone},
    table::{Cell, table},
    view::{ON_CHANGE, ResultSlot, View},
};

const ROWS_MAX: u32 = 1_000;

/// Each event with its caller and its details.
type RecentEvents = VecDeque<Arc<(v1::Event, String, String)>>;

async fn follow(daemon: &Daemon, slot: &ResultSlot) -> Result<(), Error> {
    let mut stream = daemon
        .events()
        .watch(v1::WatchEventsRequest {
            after: None,
            since: Some(0),
            until: None,
        })
        .await?
        .into_inner();
    let mut recent = RecentEvents::new();
    while let Some(first) = stream.message().await? {
        let mut batch = VecDeque::from(first.events);
        let until = Instant::now() + ON_CHANGE.start;
        while let Some(more) = timeout_at(until, stream.message())
            .await
            .unwrap_or(Ok(None))?
        {
            batch.extend(more.events);
            batch.drain(..batch.len().saturating_sub(ROWS_MAX as usize));
        }
        for mut event in batch {
            let by = event.attributes.remove("by").unwrap_or_default();
            let details = line::details(&event)
                .trim_start_matches([' ', ',', ':'])
                .to_owned();
            recent.push_front(Arc::new((event, by, details)));
        }
        recent.truncate(ROWS_MAX as usize);
        slot.set(Ok(recent.clone()));
    }
    Ok(())
}

fn subject(event: &v1::Event) -> Cell<'_> {
    let name = &event.name;
    match event.r#type.as_str() {
        "service" => Cell::Link("services", name),
        "stack" => Cell::Link("stacks", name),
        "node" => Cell::Link("nodes", name),
        "volume" => Cell::Link("volumes", name),
        "task" => Cell::Url(
            super::tasks::url(name.rsplit_once('.').map_or(name, |it| it.0), &event.id),
            name.into(),
        ),
        _ => Cell::text(name),
    }
}

pub(super) fn events(view: &View<'_>) -> Markup {
    let recent = view.job::<RecentEvents>("events".to_owned(), |daemon, slot| {
        async move {
            loop {
                if let Err(error) = follow(&daemon, &slot).await {
                    slot.set::<()>(Err(error));
                }
                sleep(RETRY_DELAY).await;
            }
        }
        .boxed()
    });
    let listed = recent.show(|recent| {
        let rows = recent.iter().map(Arc::as_ref).map(|(event, by, details)| {
            let tone = match event.action.as_str() {
                "fail" | "reject" | "down" | "deny" | "overdue" | "orphan" => Tone::Bad,
                "start" | "up" | "complete" => Tone::Good,
                _ => Tone::Idle,
            };
            vec![
                Cell::Time(Some(event.at)),
                Cell::text(&event.r#type),
                Cell::status((tone, &event.action)),
                subject(event),
                Cell::text(by),
                Cell::Message(details.into()),
            ]
        });
        table(
            view,
            "Newest events",
            &["Time", "Type", "Event", "Name", "By", "Details"],
            "Nothing has happened yet.",
            rows.collect(),
        )
    });
    html! {
        (parts::header(
            "Events",
            None,
            parts::message(
                "What has happened, and why. `muster events --since 24h` shows more."
            ),
            ""
        )) (listed)
    }
}

pub(super) fn audit(view: &View<'_>) -> Markup {
    let request = v1::ListAuditRequest {
        limit: ROWS_MAX,
        ..Default::default()
    };
    let listed = view.load(
        request,
        Duration::from_secs(2)..Duration::from_secs(60),
        |daemon, request| async move {
            Ok(daemon
                .audit()
                .list_audit(request)
                .await?
                .into_inner()
                .records)
        },
    );
    let listed = listed.show(|records| {
        let rows = records.iter().rev().map(|record| {
            let result = match record.result() {
                AuditResult::Ok => (Tone::Good, "ok"),
                AuditResult::Denied => (Tone::Bad, "denied"),
                AuditResult::Failed | AuditResult::Unspecified => (Tone::Idle, "failed"),
            };
            vec![
                Cell::Time(Some(record.at)),
                Cell::text(&record.by),
                Cell::text(&record.from),
                Cell::text(&record.action),
                Cell::text(&record.object),
                Cell::status(result),
                Cell::Message((&record.detail).into()),
            ]
        });
        table(
            view,
            "Newest records",
            &["Time", "By", "From", "Action", "Object", "Result", "Detail"],
            "Nobody has changed anything yet.",
            rows.collect(),
        )
    });
    html! {
        (parts::header(
            "Audit",
            None,
            parts::message(
                "Who has changed what. `muster audit --since 30d --filter by=NAME` shows more."
            ),
            ""
        )) (listed)
    }
}
