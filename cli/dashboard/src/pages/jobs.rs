//! The list of jobs, and the runs and buttons of one with a schedule.

use std::time::Duration;

use maud::{Markup, html};
use muster_cli::commands::job;
use muster_proto::v1::{self, RunResult};
use muster_types::show;

use super::{services, tasks};
use crate::{
    actions::{ActionKind, button},
    parts::{self, Tone},
    table::{Cell, table},
    view::{Loaded, ON_CHANGE, View},
};

/// An empty id stands for all.
fn load(view: &View<'_>, id: &str) -> Loaded<Vec<v1::ScheduledJob>> {
    let request = v1::JobRequest {
        service: id.to_owned(),
        detached: None,
    };
    view.load(request, ON_CHANGE, |daemon, request| async move {
        let mut jobs = daemon.jobs().list_jobs(request).await?.into_inner().jobs;
        jobs.sort_by(|one, other| one.name.cmp(&other.name));
        Ok(jobs)
    })
}

fn result<'a>(run: &v1::RunRecord) -> Cell<'a> {
    let tone = match run.result() {
        RunResult::Running => Tone::Busy,
        RunResult::Succeeded => Tone::Good,
        RunResult::Failed | RunResult::TimedOut | RunResult::Missed => Tone::Bad,
        RunResult::Replaced | RunResult::Skipped | RunResult::Stopped | RunResult::Unspecified => {
            Tone::Idle
        }
    };
    Cell::status((tone, job::result(run)))
}

fn next_run(job: &v1::ScheduledJob) -> Markup {
    if job.is_paused {
        parts::status((Tone::Idle, "paused"))
    } else {
        job.next.map(parts::time).unwrap_or_default()
    }
}

fn buttons_of(view: &View<'_>, job: &v1::ScheduledJob) -> Markup {
    let is_running = job.runs.iter().any(|run| run.finished_at.is_none());
    html! {
        (button(view, if is_running { ActionKind::StopJob } else { ActionKind::StartJob }, &job.name, 0)) " "
        (button(view, if job.is_paused { ActionKind::ResumeJob } else { ActionKind::PauseJob }, &job.name, 0))
    }
}

pub(super) fn buttons(view: &View<'_>, service: &v1::ServiceOverview) -> Markup {
    html! { @for job in load(view, &service.id).get().into_iter().flatten() { (buttons_of(view, job)) } }
}

pub(super) fn list(view: &View<'_>) -> Markup {
    let scheduled = load(view, "").show(|jobs| {
        let rows = jobs.iter().map(|job| {
            vec![
                Cell::Link("services", &job.name),
                job.runs.last().map_or(Cell::text("no run yet"), result),
                Cell::Ago(job.runs.last().map(|run| run.started_at)),
                Cell::text(&job.schedule),
                Cell::Custom(job.next.unwrap_or(0), next_run(job)),
                Cell::Custom(0, buttons_of(view, job)),
            ]
        });
        let if_empty = "No schedules yet. `muster service create --schedule` makes one.";
        table(
            view,
            "Schedules",
            &["Name", "Result", "Last run", "Schedule", "Next run", ""],
            if_empty,
            rows.collect(),
        )
    });
    let others: Vec<_> = view
        .cluster
        .services
        .iter()
        .filter(|one| one.is_job && !one.has_schedule)
        .collect();
    html! {
        (parts::header("Jobs", None, "Services that run to their end", ""))
        (scheduled)
        @if !others.is_empty() { (services::table(view, "Other jobs", &others, None)) }
    }
}

pub(super) fn runs(view: &View<'_>, service: &v1::ServiceOverview) -> Markup {
    load(view, &service.id).show(|jobs| {
        let Some(job) = jobs.first() else {
            return Markup::default();
        };
        let rows = job.runs.iter().rev().map(|run| {
            let name = format!("Run {}", run.number);
            let end = run.finished_at.unwrap_or(view.now.millis());
            let seconds = end.saturating_sub(run.started_at) / 1_000;
            vec![
                match run.task_ids.last() {
                    Some(task) => Cell::Url(tasks::url(&job.name, task), name.into()),
                    None => Cell::text(name),
                },
                result(run),
                Cell::Time(Some(run.started_at)),
                Cell::Custom(seconds, html! { (show::duration(Duration::from_secs(seconds))) }),
                Cell::text(if run.due.is_some() { "schedule" } else { "by hand" }),
                Cell::Message((&run.detail).into()),
            ]
        });
        let columns = ["Number", "Result", "Started", "Duration", "Cause", "Detail"];
        html! {
            (parts::facts(&[("Schedule", parts::lines([&job.schedule])), ("Next run", next_run(job))]))
            (table(view, "Runs", &columns, "No run yet.", rows.collect()))
        }
    })
}
