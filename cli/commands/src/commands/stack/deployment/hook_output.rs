//! Shows the output of each `before_update` job while a deployment waits for it.
//!
//! The output is only a convenience, so no error in reading it fails the command. A log stream that breaks is not
//! opened again; the logs of the service have the rest.

use std::{collections::BTreeSet, time::Duration};

use futures_util::{
    StreamExt,
    stream::{self, BoxStream, SelectAll},
};
use muster_proto::v1;
use tokio::time::timeout;

use crate::{connect::Daemon, format::text::one_line, out::Out};

/// Time for the last lines to arrive after the deployment has finished.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// The merged output of all `before_update` jobs of one deployment.
pub(super) struct HookOutput<'a> {
    daemon: &'a Daemon,
    /// The ids of the jobs whose logs have been opened.
    followed_jobs: BTreeSet<String>,
    lines: SelectAll<BoxStream<'static, String>>,
}

impl<'a> HookOutput<'a> {
    pub(super) fn new(daemon: &'a Daemon) -> Self {
        Self {
            daemon,
            followed_jobs: BTreeSet::new(),
            lines: SelectAll::new(),
        }
    }

    /// Begins to read the jobs that are new in these steps.
    pub(super) fn follow(&mut self, steps: &[v1::StackStep]) {
        for step in steps {
            if step.before_update_id.is_empty() {
                continue;
            }
            let is_new = self.followed_jobs.insert(step.before_update_id.clone());
            if is_new {
                self.lines.push(job_lines(self.daemon, step));
            }
        }
    }

    /// Waits for the next line. Never returns if no job is running.
    pub(super) async fn next(&mut self) -> String {
        match self.lines.next().await {
            Some(line) => line,
            None => std::future::pending().await,
        }
    }

    /// Prints the remaining lines, for at most [`DRAIN_TIMEOUT`].
    pub(super) async fn finish(mut self, out: &mut Out) {
        let drain = async {
            while let Some(line) = self.lines.next().await {
                out.note(line);
            }
        };
        _ = timeout(DRAIN_TIMEOUT, drain).await;
    }
}

/// Returns the log lines of a step's job, each after the name of its service. The logs are requested when the stream is
/// first polled.
fn job_lines(daemon: &Daemon, step: &v1::StackStep) -> BoxStream<'static, String> {
    let mut control = daemon.control();
    let service = step.name.clone();
    let request = v1::ServiceLogsRequest {
        service_id: service.clone(),
        before_update_id: step.before_update_id.clone(),
        follow: true,
        ..Default::default()
    };
    let open_logs = async move {
        let response = control.service_logs(request).await.ok();
        stream::iter(response.map(tonic::Response::into_inner)).flatten()
    };
    stream::once(open_logs)
        .flatten()
        .filter_map(|line| std::future::ready(line.ok()))
        .map(move |line| {
            let text = String::from_utf8_lossy(&line.text);
            format!("{service} | {}", one_line(text.trim_end()))
        })
        .boxed()
}
