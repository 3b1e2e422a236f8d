//! `muster job`: the jobs that have a schedule, and their runs.

use std::time::Duration;

use muster_proto::v1;
use muster_types::{
    runs::{JobSchedule, RunResult},
    service::ServiceSpec,
    show,
    time::Timestamp,
};

use crate::{
    commands::service::logs::{self, LogFlags},
    connect::Daemon,
    context::Context,
    error::Error,
    format::{
        list::{Column, List, ListFlags},
        progress::Progress,
        text::ago,
    },
    response,
};

const POLL_INTERVAL: Duration = Duration::from_millis(250);

#[derive(clap::Args, Clone, Debug)]
pub struct JobName {
    /// Name or id of the job
    #[arg(value_name = "SERVICE", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    service: String,
}

#[derive(Clone, Debug, clap::Subcommand)]
pub enum Command {
    /// Show the output of a run
    #[command(
        after_help = "Examples:\n  muster job logs report\n  muster job logs --run 41 report"
    )]
    Logs {
        /// Number of the run (default the last one with a task)
        #[arg(long, value_name = "N", value_parser = crate::flags::whole(1..=u32::MAX))]
        run: Option<u32>,
        #[command(flatten)]
        flags: LogFlags,
        #[command(flatten)]
        job: JobName,
    },
    /// List the schedules, with their next and last runs
    #[command(
        visible_alias = "list",
        after_help = "Examples:\n  muster job ls\n  muster job ls --format json"
    )]
    Ls(ListFlags),
    /// Start no further runs on the schedule
    #[command(after_help = "Examples:\n  muster job pause report\n  muster job pause shop_report")]
    Pause(JobName),
    /// Continue a schedule at its next time
    #[command(
        after_help = "Examples:\n  muster job resume report\n  muster job resume shop_report"
    )]
    Resume(JobName),
    /// List the last ten runs of a job
    #[command(
        after_help = "Examples:\n  muster job runs report\n  muster job runs --format json report"
    )]
    Runs {
        #[command(flatten)]
        shape: ListFlags,
        #[command(flatten)]
        job: JobName,
    },
    /// Start a run now, and wait for its result
    #[command(
        after_help = "Examples:\n  muster job start report\n  muster job start --detach report"
    )]
    Start {
        /// Do not wait
        #[arg(short, long)]
        detach: bool,
        #[command(flatten)]
        job: JobName,
    },
    /// Stop the run that is in progress
    ///
    /// Its tasks get their stop signal and grace period. The schedule continues. This also stops the
    /// job of a before_update, which fails its update, or of `service run --detach`.
    #[command(after_help = "Examples:\n  muster job stop report\n  muster job stop shop_report")]
    Stop(JobName),
}

const JOBS: &[Column] = &[
    Column::new("ID", "ID"),
    Column::new("Name", "NAME"),
    Column::new("Schedule", "SCHEDULE"),
    Column::new("Next", "NEXT RUN"),
    Column::new("Last", "LAST RUN"),
    Column::new("Result", "RESULT"),
    Column::on_request("NextAt", "NEXT AT"),
];
const RUNS: &[Column] = &[
    Column::new("Run", "RUN"),
    Column::new("Due", "DUE"),
    Column::new("Started", "STARTED"),
    Column::new("Duration", "DURATION"),
    Column::new("Result", "RESULT"),
    Column::new("Detail", "DETAIL"),
    Column::on_request("StartedAt", "STARTED AT"),
];

impl JobName {
    fn request(&self) -> v1::JobRequest {
        v1::JobRequest {
            service: self.service.clone(),
            detached: None,
        }
    }

    async fn read(&self, daemon: &Daemon) -> Result<v1::ScheduledJob, Error> {
        daemon
            .jobs()
            .list_jobs(self.request())
            .await?
            .into_inner()
            .jobs
            .pop()
            .ok_or_else(|| response::missing("the job"))
    }

    fn no_run(&self) -> Error {
        Error::Failed(format!(
            "no such run or none of its tasks is kept; `muster job runs {}` lists the runs",
            self.service
        ))
    }
}

pub async fn run(command: Command, context: &mut Context<'_>) -> Result<(), Error> {
    let daemon = context.connect().await?;
    let now = context.environment.now();
    match command {
        Command::Ls(shape) => {
            let mut jobs = daemon
                .jobs()
                .list_jobs(v1::JobRequest::default())
                .await?
                .into_inner()
                .jobs;
            jobs.sort_by(|one, other| one.name.cmp(&other.name));
            shape.print(&job_list(&jobs, now), context.out)
        }
        Command::Runs { shape, job } => {
            let mut runs = job.read(&daemon).await?.runs;
            runs.reverse();
            shape.print(&run_list(&runs, now), context.out)
        }
        Command::Pause(job) => {
            daemon.jobs().pause_job(job.request()).await?;
            context.out.line(job.service)
        }
        Command::Stop(job) => {
            daemon.jobs().stop_job(job.request()).await?;
            context.out.line(job.service)
        }
        Command::Resume(job) => {
            daemon.jobs().resume_job(job.request()).await?;
            context.out.line(job.service)
        }
        Command::Start { detach, job } => {
            let number = daemon
                .jobs()
                .start_job(job.request())
                .await?
                .into_inner()
                .number;
            context.out.line(number)?;
            context.out.flush()?;
            if detach {
                Ok(())
            } else {
                wait(&daemon, &job, number, context).await
            }
        }
        Command::Logs { run, flags, job } => {
            flags.check()?;
            let found = job.read(&daemon).await?;
            let record = found.runs.into_iter().rfind(|one| {
                !one.task_ids.is_empty() && run.is_none_or(|number| one.number == u64::from(number))
            });
            let task_ids = record.ok_or_else(|| job.no_run())?.task_ids;
            let scopes = task_ids.into_iter().map(|task_id| v1::ServiceLogsRequest {
                service_id: found.id.clone(),
                task_id,
                ..Default::default()
            });
            logs::print_each(scopes.collect(), &flags, &daemon, context).await
        }
    }
}

async fn wait(
    daemon: &Daemon,
    job: &JobName,
    number: u64,
    context: &mut Context<'_>,
) -> Result<(), Error> {
    let mut progress = Progress::default();
    loop {
        let run = job
            .read(daemon)
            .await?
            .runs
            .into_iter()
            .find(|run| run.number == number)
            .ok_or_else(|| job.no_run())?;
        let line = format!(
            "run {number} {}{}{}",
            result(&run),
            if run.detail.is_empty() { "" } else { ": " },
            run.detail
        );
        if run.finished_at.is_some() {
            progress.end(context.out);
            if run.result() != v1::RunResult::Succeeded {
                return Err(Error::Failed(format!(
                    "{line}; read `muster job logs {}`",
                    job.service
                )));
            }
            context.out.note(line);
            return Ok(());
        }
        progress.show(&line, context.out);
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

#[must_use]
pub fn result(run: &v1::RunRecord) -> String {
    RunResult::try_from(run.result())
        .map(|result| result.to_string())
        .unwrap_or_default()
}

fn job_list(jobs: &[v1::ScheduledJob], now: Timestamp) -> List {
    let rows = jobs.iter().map(|job| job_row(job, now));
    let next_starts = jobs.iter().map(|job| job.next.filter(|_| !job.is_paused));
    let last_starts = jobs
        .iter()
        .map(|job| job.runs.last().map(|run| run.started_at));
    List::new(JOBS, rows.collect())
        .with_unix_times("Next", next_starts)
        .with_unix_times("Last", last_starts)
}

fn run_list(runs: &[v1::RunRecord], now: Timestamp) -> List {
    let rows = runs.iter().map(|run| run_row(run, now));
    List::new(RUNS, rows.collect())
        .with_unix_times("Started", runs.iter().map(|run| Some(run.started_at)))
        .with_durations("Duration", runs.iter().map(|run| Some(run_time(run, now))))
}

fn run_time(run: &v1::RunRecord, now: Timestamp) -> Duration {
    let end = run.finished_at.map_or(now, Timestamp::from_millis);
    end.since(Timestamp::from_millis(run.started_at))
}

fn job_row(job: &v1::ScheduledJob, now: Timestamp) -> Vec<String> {
    let next = job.next.map(Timestamp::from_millis);
    let last = job.runs.last();
    vec![
        crate::commands::image::ls::short(&job.id),
        job.name.clone(),
        job.schedule.clone(),
        match next {
            _ if job.is_paused => "paused".to_owned(),
            None => "-".to_owned(),
            Some(next) if next <= now => "due".to_owned(),
            Some(next) => format!("in {}", show::age(next.since(now)).to_lowercase()),
        },
        last.map_or("-".to_owned(), |run| {
            ago(Timestamp::from_millis(run.started_at), now)
        }),
        last.map(result).unwrap_or_default(),
        next.map(|next| next.to_string()).unwrap_or_default(),
    ]
}

fn run_row(run: &v1::RunRecord, now: Timestamp) -> Vec<String> {
    let started = Timestamp::from_millis(run.started_at);
    vec![
        run.number.to_string(),
        run.due.map_or("by hand".to_owned(), |due| {
            Timestamp::from_millis(due).to_string()
        }),
        ago(started, now),
        show::duration(Duration::from_secs(run_time(run, now).as_secs())),
        result(run),
        run.detail.clone(),
        started.to_string(),
    ]
}

/// Lets the user check a new schedule.
pub(crate) fn note_next_times(spec: &ServiceSpec, context: &mut Context<'_>) {
    if let Some(JobSchedule { schedule, .. }) = spec.runs.schedule() {
        let times = std::iter::successors(Some(context.environment.now()), |time| {
            schedule.next_after(*time)
        });
        context.out.note(format_args!(
            "next runs: {}",
            times
                .skip(1)
                .take(3)
                .map(|time| time.to_string())
                .collect::<Vec<_>>()
                .join(", ")
        ));
    }
}
