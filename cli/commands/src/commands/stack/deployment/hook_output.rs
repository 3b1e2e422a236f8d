//! Shows the output of each `before_update` while a deployment waits for it.

use std::{collections::BTreeSet, time::Duration};

use futures_util::{
    StreamExt,
    stream::{self, BoxStream, SelectAll},
};
use muster_proto::v1;
use tokio::time::timeout;

use crate::{connect::Daemon, format::text::one_line, out::Out};

/// Time for the last lines to arrive after the deployment has finished.
const REST_MAX: Duration = Duration::from_secs(2);

/// A stream that breaks is not opened again. The logs of the service have the rest.
pub(super) struct HookOutput<'a> {
    daemon: &'a Daemon,
    jobs: BTreeSet<String>,
    lines: SelectAll<BoxStream<'static, String>>,
}

impl<'a> HookOutput<'a> {
    pub(super) fn new(daemon: &'a Daemon) -> Self {
        Self {
            daemon,
            jobs: BTreeSet::new(),
            lines: SelectAll::new(),
        }
    }

    /// Begins to read the jobs that are new in these steps.
    pub(super) fn follow(&mut self, steps: &[v1::StackStep]) {
        for step in steps {
            if step.before_update_id.is_empty() || !self.jobs.insert(step.before_update_id.clone())
            {
                continue;
            }
            let mut control = self.daemon.control();
            let name = step.name.clone();
            let request = v1::ServiceLogsRequest {
                service_id: name.clone(),
                before_update_id: step.before_update_id.clone(),
                follow: true,
                ..Default::default()
            };
            let opened = async move {
                let lines = control.service_logs(request).await.ok();
                stream::iter(lines.map(tonic::Response::into_inner)).flatten()
            };
            let lines = stream::once(opened).flatten().filter_map(move |line| {
                let text = line.ok().map(|line| {
                    let text = String::from_utf8_lossy(&line.text);
                    format!("{name} | {}", one_line(text.trim_end()))
                });
                std::future::ready(text)
            });
            self.lines.push(lines.boxed());
        }
    }

    /// Waits for the next line, for ever if no job runs.
    pub(super) async fn next(&mut self) -> String {
        match self.lines.next().await {
            Some(line) => line,
            None => std::future::pending().await,
        }
    }

    pub(super) async fn finish(mut self, out: &mut Out) {
        let rest = async {
            while let Some(line) = self.lines.next().await {
                out.note(line);
            }
        };
        _ = timeout(REST_MAX, rest).await;
    }
}
