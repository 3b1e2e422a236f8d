//! Flags of the health check.

use std::time::Duration;

use muster_types::{
    container::ContainerSpec,
    health::{HealthCheck, HealthPolicy, HealthTiming, Probe},
    parse,
};

use crate::{error::Error, flags::whole};

/// The value of `--health-cmd`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// A line for the container's shell, or words that run without a shell, for images that have
    /// none.
    Own(Probe),
    /// `NONE`, as in a Dockerfile.
    Disabled,
    /// An empty text, which stands for the image's own check.
    ImagesOwn,
}

/// Parses the value. Also accepts the text after HEALTHCHECK in a Dockerfile, and a `test` from a
/// Compose file.
pub(super) fn command(text: &str) -> Result<Command, String> {
    let text = text.trim();
    match text.strip_prefix("CMD ").unwrap_or(text).trim_start() {
        "" => Ok(Command::ImagesOwn),
        "NONE" => Ok(Command::Disabled),
        words if words.starts_with('[') && !is_shell_test(words) => words_of(words),
        line => Ok(Command::Own(Probe::Command {
            argv: vec![line.to_owned()],
            shell: true,
        })),
    }
}

/// Returns whether the text is the shell's command `[` or `[[` with a condition. A malformed array such as `[ /check ]`
/// is none, because the shell would let it pass always.
fn is_shell_test(text: &str) -> bool {
    let mut words = text.split_whitespace();
    let is_condition = |word: &str| word.starts_with(['-', '=', '!']) || word.contains('$');
    matches!(words.next(), Some("[" | "[["))
        && words.clone().any(is_condition)
        && !words.any(|word| word.ends_with(','))
        && serde_json::from_str::<Vec<String>>(text).is_err()
}

fn words_of(array: &str) -> Result<Command, String> {
    let argv: Vec<String> = serde_json::from_str(array)
        .ok()
        .filter(|argv: &Vec<String>| !argv.is_empty())
        .ok_or(
            "it begins like a JSON array but is not a valid one; write it like [\"/app\", \
             \"check\"]",
        )?;
    match argv[0].as_str() {
        "NONE" => Ok(Command::Disabled),
        kind @ ("CMD" | "CMD-SHELL") => match Probe::from_test(&argv) {
            Some(probe) => Ok(Command::Own(probe)),
            None => Err(format!(
                "it names no command; write it like [\"{kind}\", \"/app check\"]"
            )),
        },
        _ => Ok(Command::Own(Probe::Command { argv, shell: false })),
    }
}

#[derive(clap::Args, Clone, Debug, Default, PartialEq, Eq)]
#[command(next_help_heading = "Health check")]
pub struct HealthFlags {
    /// Command that checks the container; exit code 0 means healthy
    ///
    /// The container's shell runs the command. A JSON array like ["/app", "check"] runs without a
    /// shell. An array from a Compose file, which begins with CMD or CMD-SHELL, works too. An empty
    /// value returns to the image's own check.
    #[arg(long, value_name = "COMMAND", value_parser = command, conflicts_with_all = ["health_http", "health_tcp"])]
    pub health_cmd: Option<Command>,
    /// HTTP check of a container port, like 8000/healthz; status 200 to 399 means healthy
    #[arg(long, value_name = "PORT[/PATH]", value_parser = parse::health_http, conflicts_with = "health_tcp")]
    pub health_http: Option<Probe>,
    /// TCP check of a container port; a successful connection means healthy
    #[arg(long, value_name = "PORT", value_parser = parse::health_tcp)]
    pub health_tcp: Option<Probe>,
    /// Time between checks (default 5s; Swarm: 30s)
    ///
    /// If the service has no check of its own, this flag and the three below change the timing of
    /// the image's check. 0 returns to the image's value.
    #[arg(long, value_name = "DURATION", value_parser = parse::duration)]
    pub health_interval: Option<Duration>,
    /// Maximum time for one check (default 5s; Swarm: 30s)
    #[arg(long, value_name = "DURATION", value_parser = parse::duration)]
    pub health_timeout: Option<Duration>,
    /// Failures in a row that make a task unhealthy (default 3)
    #[arg(long, value_name = "N", value_parser = whole(0..=u32::MAX))]
    pub health_retries: Option<u32>,
    /// Time after the start during which failures do not count (default 0s)
    #[arg(long, value_name = "DURATION", value_parser = parse::duration)]
    pub health_start_period: Option<Duration>,
    /// Turn off all health checks, including the image's own
    ///
    /// --no-healthcheck=false returns to the image's own check.
    #[arg(
        long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL",
        conflicts_with_all = ["health_cmd", "health_http", "health_tcp", "health_interval", "health_timeout",
            "health_retries", "health_start_period"],
    )]
    pub no_healthcheck: Option<bool>,
}

impl HealthFlags {
    fn probe(&self) -> Option<Probe> {
        let command = match self.health_cmd.clone() {
            Some(Command::Own(probe)) => Some(probe),
            Some(Command::Disabled | Command::ImagesOwn) | None => None,
        };
        command
            .or_else(|| self.health_http.clone())
            .or_else(|| self.health_tcp.clone())
    }

    fn timing(&self) -> HealthTiming {
        HealthTiming {
            interval: self.health_interval,
            timeout: self.health_timeout,
            retries: self.health_retries,
            start_period: self.health_start_period,
        }
    }

    /// Returns the new policy if the flags turn the check off or go back to the image's own check.
    fn policy(&self) -> Option<HealthPolicy> {
        match (self.no_healthcheck, &self.health_cmd) {
            (Some(true), _) | (None, Some(Command::Disabled)) => Some(HealthPolicy::Disabled),
            (Some(false), _) | (None, Some(Command::ImagesOwn)) => Some(HealthPolicy::FromImage),
            (None, Some(Command::Own(_)) | None) => None,
        }
    }

    pub fn apply(&self, container: &mut ContainerSpec) -> Result<(), Error> {
        if let Some(policy) = self.policy() {
            container.health = policy;
            container.health_timing = HealthTiming::default();
        }
        if let Some(probe) = self.probe() {
            match &mut container.health {
                HealthPolicy::Check(check) => check.probe = probe,
                HealthPolicy::FromImage | HealthPolicy::Disabled => {
                    let mut check = HealthCheck::new(probe);
                    std::mem::take(&mut container.health_timing).apply(&mut check);
                    container.health = HealthPolicy::Check(check);
                }
            }
        }
        let timing = self.timing();
        match &mut container.health {
            HealthPolicy::Check(check) => timing.apply(check),
            HealthPolicy::FromImage => tune(&mut container.health_timing, timing),
            HealthPolicy::Disabled if timing.is_empty() => {}
            HealthPolicy::Disabled => {
                return Err(Error::Usage(
                    "the service has its health check turned off, so there is nothing to time; \
                     give --health-cmd, --health-http or --health-tcp too, or use \
                     --no-healthcheck=false first"
                        .to_owned(),
                ));
            }
        }
        Ok(())
    }
}

/// Changes the timing of the image's own check. Zero resets a value to the image's, as in Docker.
fn tune(timing: &mut HealthTiming, change: HealthTiming) {
    fn part<T: Copy + Default + PartialEq>(part: &mut Option<T>, change: Option<T>) {
        if let Some(value) = change {
            *part = (value != T::default()).then_some(value);
        }
    }
    part(&mut timing.interval, change.interval);
    part(&mut timing.timeout, change.timeout);
    part(&mut timing.retries, change.retries);
    part(&mut timing.start_period, change.start_period);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn probed(probe: Probe) -> HealthFlags {
        HealthFlags {
            health_cmd: Some(Command::Own(probe)),
            ..HealthFlags::default()
        }
    }

    #[test]
    fn a_test_of_the_shell_is_no_array() {
        let is_shell = |text| match command(text) {
            Ok(Command::Own(Probe::Command { shell, .. })) => Some(shell),
            _ => None,
        };
        for (text, expected) in [
            ("[ -e /tmp/ready ]", Some(true)),
            (r#"[ "$(cat /state)" = up ] || exit 1"#, Some(true)),
            ("[[ -e /tmp/ready ]]", Some(true)),
            (r#"[ "/app", "check" ]"#, Some(false)),
            (r#"[ "$(pgrep app)" ] || exit 1"#, Some(true)),
            (r#"[ "/app -v" ]"#, Some(false)),
            ("[ /app/check ]", None),
            ("[ curl, -f, http://localhost ]", None),
            (r#"[ "/app", check ]"#, None),
            ("[ '/app', 'check' ]", None),
            ("[ ]", None),
            ("[/app]", None),
        ] {
            assert_eq!(is_shell(text), expected, "{text}");
        }
    }

    #[test]
    fn timing_alone_is_for_the_images_check_and_can_be_taken_back() {
        let mut container = ContainerSpec::new("app:1");
        let minute = Duration::from_secs(60);
        let timing = |start_period, retries| HealthFlags {
            health_start_period: Some(start_period),
            health_retries: Some(retries),
            ..HealthFlags::default()
        };
        timing(minute, 9).apply(&mut container).unwrap();
        let expected = HealthTiming {
            retries: Some(9),
            start_period: Some(minute),
            ..HealthTiming::default()
        };
        assert_eq!(
            (&container.health, container.health_timing),
            (&HealthPolicy::FromImage, expected)
        );
        timing(minute, 0).apply(&mut container).unwrap();
        assert_eq!(
            container.health_timing,
            HealthTiming {
                retries: None,
                ..expected
            }
        );

        // A check of the service's own takes over the timing.
        let probe = Probe::Command {
            argv: vec!["check".to_owned()],
            shell: true,
        };
        probed(probe.clone()).apply(&mut container).unwrap();
        let check = HealthCheck {
            start_period: minute,
            ..HealthCheck::new(probe)
        };
        assert_eq!(
            (&container.health, container.health_timing.is_empty()),
            (&HealthPolicy::Check(check), true)
        );

        for reset in [
            HealthFlags {
                health_cmd: Some(Command::ImagesOwn),
                ..HealthFlags::default()
            },
            HealthFlags {
                no_healthcheck: Some(false),
                ..HealthFlags::default()
            },
        ] {
            timing(minute, 9).apply(&mut container).unwrap();
            reset.apply(&mut container).unwrap();
            assert_eq!(container, ContainerSpec::new("app:1"));
        }
    }

    #[test]
    fn timing_needs_a_check() {
        let mut container = ContainerSpec {
            health: HealthPolicy::Disabled,
            ..ContainerSpec::new("app:1")
        };
        let timing = HealthFlags {
            health_retries: Some(9),
            ..HealthFlags::default()
        };
        assert_eq!(timing.apply(&mut container).unwrap_err().exit_code(), 2);
        let mut container = ContainerSpec::new("app:1");
        let none = HealthFlags {
            health_cmd: Some(Command::Disabled),
            ..timing
        };
        assert_eq!(none.apply(&mut container).unwrap_err().exit_code(), 2);
    }

    #[test]
    fn a_command_is_a_line_for_a_shell_or_an_array_of_words() {
        let probe = |argv: &[&str], shell| {
            Ok(Command::Own(Probe::Command {
                argv: argv.iter().map(|word| (*word).to_owned()).collect(),
                shell,
            }))
        };
        assert_eq!(
            command("curl -f localhost"),
            probe(&["curl -f localhost"], true)
        );
        assert_eq!(
            command(r#" ["/app", "check"]"#),
            probe(&["/app", "check"], false)
        );
        assert_eq!(command("  "), Ok(Command::ImagesOwn));
        for bad in ["[", "[]", "[1]", r#"["a""#] {
            assert!(command(bad).unwrap_err().contains("JSON array"), "{bad}");
        }
    }

    #[test]
    fn a_command_may_be_copied_from_a_compose_file_or_a_dockerfile() {
        let probe = |argv: &[&str], shell| {
            Ok(Command::Own(Probe::Command {
                argv: argv.iter().map(|word| (*word).to_owned()).collect(),
                shell,
            }))
        };
        assert_eq!(
            command(r#"["CMD", "/demo-app", "check"]"#),
            probe(&["/demo-app", "check"], false)
        );
        assert_eq!(
            command(r#"["CMD-SHELL", "curl -f localhost"]"#),
            probe(&["curl -f localhost"], true)
        );
        assert_eq!(
            command("CMD curl -f localhost"),
            probe(&["curl -f localhost"], true)
        );
        assert_eq!(
            command(r#"CMD ["/demo-app", "check"]"#),
            probe(&["/demo-app", "check"], false)
        );
        assert_eq!(command(r#"["NONE"]"#), Ok(Command::Disabled));
        assert_eq!(command("NONE"), Ok(Command::Disabled));
        assert!(
            command(r#"["CMD"]"#)
                .unwrap_err()
                .contains("names no command")
        );
    }
}
