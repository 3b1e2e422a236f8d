//! Flags of the readiness check, the primary check and the disruption budget.

use std::time::Duration;

use muster_types::{
    health::{HealthTiming, Probe},
    members::CheckKind,
    parse,
    service::{REPLICAS_MAX, ServiceSpec},
};

use super::health;
use crate::{
    error::Error,
    flags::{apart, whole},
};

fn command(text: &str) -> Result<Probe, String> {
    match health::command(text)? {
        health::Command::Own(probe) => Ok(probe),
        health::Command::Disabled | health::Command::ImagesOwn => Err(
            "it names no command; --no-ready-check and --no-primary-check remove a check"
                .to_owned(),
        ),
    }
}

#[derive(clap::Args, Clone, Debug, Default, PartialEq, Eq)]
#[command(next_help_heading = "Readiness and members")]
pub struct MemberFlags {
    /// Command that exits with 0 while the task is ready for traffic; written like --health-cmd
    #[arg(long, value_name = "COMMAND", value_parser = command, group = "ready")]
    pub ready_cmd: Option<Probe>,
    /// The same as an HTTP check, like 8008/readiness
    #[arg(long, value_name = "PORT[/PATH]", value_parser = parse::health_http, group = "ready")]
    pub ready_http: Option<Probe>,
    /// The same as a TCP check
    #[arg(long, value_name = "PORT", value_parser = parse::health_tcp, group = "ready")]
    pub ready_tcp: Option<Probe>,
    /// Time between readiness checks (default 1s)
    #[arg(long, value_name = "DURATION", value_parser = parse::duration)]
    pub ready_interval: Option<Duration>,
    /// Maximum time for one readiness check (default 3s)
    #[arg(long, value_name = "DURATION", value_parser = parse::duration)]
    pub ready_timeout: Option<Duration>,
    /// Failures in a row after which the task is no longer ready for traffic (default 3)
    #[arg(long, value_name = "N", value_parser = whole(0..=u32::MAX))]
    pub ready_retries: Option<u32>,
    /// Remove the readiness check
    #[arg(long)]
    pub no_ready_check: bool,
    /// Command that exits with 0 while the task is the primary; written like --health-cmd
    #[arg(long, value_name = "COMMAND", value_parser = command, group = "primary")]
    pub primary_cmd: Option<Probe>,
    /// The same as an HTTP check, like 8008/primary
    #[arg(long, value_name = "PORT[/PATH]", value_parser = parse::health_http, group = "primary")]
    pub primary_http: Option<Probe>,
    /// The same as a TCP check
    #[arg(long, value_name = "PORT", value_parser = parse::health_tcp, group = "primary")]
    pub primary_tcp: Option<Probe>,
    /// Time between primary checks (default 500ms)
    #[arg(long, value_name = "DURATION", value_parser = parse::duration)]
    pub primary_interval: Option<Duration>,
    /// Maximum time for one primary check (default 3s)
    #[arg(long, value_name = "DURATION", value_parser = parse::duration)]
    pub primary_timeout: Option<Duration>,
    /// Failures in a row after which the task is no longer the primary (default 2)
    #[arg(long, value_name = "N", value_parser = whole(0..=u32::MAX))]
    pub primary_retries: Option<u32>,
    /// Remove the primary check
    #[arg(long)]
    pub no_primary_check: bool,
    /// Stop no ready task while this many others are not ready (default 1 with a volume for each replica)
    ///
    /// Updates, rollbacks, drains, moves and backups wait for it.
    #[arg(long, value_name = "N", value_parser = whole(0..=REPLICAS_MAX))]
    pub max_unavailable: Option<u32>,
}

impl MemberFlags {
    pub fn apply(&self, spec: &mut ServiceSpec) -> Result<(), Error> {
        spec.update.max_unavailable = self.max_unavailable.or(spec.update.max_unavailable);
        for kind in CheckKind::ALL {
            let (probes, (interval, timeout, retries), removes) = match kind {
                CheckKind::Ready => (
                    [&self.ready_cmd, &self.ready_http, &self.ready_tcp],
                    (self.ready_interval, self.ready_timeout, self.ready_retries),
                    self.no_ready_check,
                ),
                CheckKind::Primary => (
                    [&self.primary_cmd, &self.primary_http, &self.primary_tcp],
                    (
                        self.primary_interval,
                        self.primary_timeout,
                        self.primary_retries,
                    ),
                    self.no_primary_check,
                ),
            };
            let key = kind.key();
            for (way, probe) in ["cmd", "http", "tcp"].into_iter().zip(probes) {
                apart(
                    (&format!("--no-{key}-check"), removes),
                    &[(&format!("--{key}-{way}"), probe.is_some())],
                )?;
            }
            let check = spec.task.container.checks.get_mut(kind);
            check.take_if(|_| removes);
            if let Some(probe) = probes.into_iter().flatten().next() {
                check.get_or_insert_with(|| kind.check(probe.clone())).probe = probe.clone();
            }
            let timing = HealthTiming {
                interval,
                timeout,
                retries,
                start_period: None,
            };
            if let Some(check) = check {
                timing.apply(check);
            } else if !timing.is_empty() {
                let noun = kind.noun();
                return Err(Error::Usage(format!(
                    "the service has no {noun} check to time; give --{key}-cmd, --{key}-http or --{key}-tcp too"
                )));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use clap::{Args, FromArgMatches};

    use super::*;

    #[test]
    fn each_flag_sets_only_its_own_check() {
        let ways = [
            ("cmd", "true", command("true").unwrap()),
            ("http", "80/up", parse::health_http("80/up").unwrap()),
            ("tcp", "80", parse::health_tcp("80").unwrap()),
        ];
        for kind in CheckKind::ALL {
            for (way, value, probe) in &ways {
                let line = ["test", &format!("--{}-{way}", kind.key()), value];
                let parser = MemberFlags::augment_args(clap::Command::new("test"));
                let flags = MemberFlags::from_arg_matches(&parser.get_matches_from(line)).unwrap();
                let mut spec = ServiceSpec::new("db", "db:1");
                let mut expected = spec.clone();
                *expected.task.container.checks.get_mut(kind) = Some(kind.check(probe.clone()));
                flags.apply(&mut spec).unwrap();
                assert_eq!(spec, expected, "{line:?}");
            }
        }
    }
}
