//! Evidence that a failed task left, as lines for `service ps`, `service inspect --pretty` and the
//! end of a wait.

use muster_types::task::{Evidence, TaskStatus};

use super::text::one_line;

/// An exit code that a failure's message does not name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UnnamedCode(i32);

impl UnnamedCode {
    /// Returns the exit code of a failure with an error, unless the exit itself is that error.
    #[must_use]
    pub fn of_error(
        error: &str,
        exit_code: Option<i32>,
        evidence: Option<&Evidence>,
    ) -> Option<Self> {
        let code = Self(exit_code?);
        (evidence?.has_cause() && !error.starts_with(&exit(code))).then_some(code)
    }

    /// Returns the exit code of a task, unless its error names it.
    #[must_use]
    pub fn of_task(status: &TaskStatus) -> Option<Self> {
        match status.error.as_deref() {
            None | Some("") => status.exit_code.map(Self),
            Some(error) => Self::of_error(error, status.exit_code, status.evidence.as_deref()),
        }
    }
}

/// Returns the error, followed by the exit code.
#[must_use]
pub fn error(error: &str, exit_code: Option<UnnamedCode>) -> String {
    match exit_code {
        None => error.to_owned(),
        Some(code) if error.is_empty() => exit(code),
        Some(code) => format!("{error} ({})", exit(code)),
    }
}

/// Returns the exit code and the other evidence.
#[must_use]
pub fn lines(exit_code: Option<UnnamedCode>, evidence: Option<&Evidence>) -> Vec<String> {
    let rest = evidence.into_iter().flat_map(left);
    exit_code.map(exit).into_iter().chain(rest).collect()
}

/// Returns all evidence except the exit code. The error of an unhealthy task already contains the
/// output of its health check.
#[must_use]
pub fn left(evidence: &Evidence) -> Vec<String> {
    let Evidence {
        log_tail,
        health: _,
        oom_killed,
    } = evidence;
    let mut lines = Vec::new();
    if *oom_killed {
        lines.push("ran out of memory; raise --limit-memory, or deploy.resources.limits.memory in the Compose \
             file".to_owned());
    }
    if !log_tail.is_empty() {
        lines.push("last output:".to_owned());
        lines.extend(
            log_tail
                .iter()
                .map(|line| format!("  | {}", one_line(line.trim_end()))),
        );
    }
    lines
}

fn exit(UnnamedCode(code): UnnamedCode) -> String {
    format!("exit code {code}")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(text: &str, code: i32, health: Option<&str>, oom_killed: bool) -> String {
        let evidence = Evidence {
            log_tail: Vec::new(),
            health: health.map(str::to_owned),
            oom_killed,
        };
        error(
            text,
            UnnamedCode::of_error(text, Some(code), Some(&evidence)),
        )
    }

    #[test]
    fn an_exit_code_is_printed_once_for_any_error_message() {
        assert_eq!(message("exit code 3", 3, None, false), "exit code 3");
        assert_eq!(message("status 3", 3, None, false), "status 3");
        assert_eq!(
            message("killed: out of memory", 1, None, true),
            "killed: out of memory (exit code 1)"
        );
        assert_eq!(
            message("out of memory", 137, None, true),
            "out of memory (exit code 137)"
        );
        assert_eq!(
            message("unhealthy: exit code 1", 1, Some("exit code 1"), false),
            "unhealthy: exit code 1 (exit code 1)"
        );
        let of_child = "exit code 1; one of its processes ran out of memory";
        assert_eq!(message(of_child, 1, None, true), of_child);
        assert_eq!(error("", Some(UnnamedCode(1))), "exit code 1");
        assert_eq!(UnnamedCode::of_error("", None, None), None);
    }

    #[test]
    fn output_of_a_container_moves_no_cursor() {
        let evidence = Evidence {
            log_tail: vec!["\u{1b}[2Jgone\r".to_owned()],
            health: Some("HTTP 503\nbusy\n".to_owned()),
            oom_killed: false,
        };
        assert_eq!(
            lines(Some(UnnamedCode(1)), Some(&evidence)),
            ["exit code 1", "last output:", "  |  [2Jgone"]
        );
    }
}
