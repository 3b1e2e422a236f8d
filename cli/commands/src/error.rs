//! The ways in which a command fails, and their exit codes. Every text has one sentence about what
//! happened and one about what to do next. Debug formatting is never printed.

use std::{error::Error as StdError, io};

use tonic::{Code, Status};

#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The command line contradicts itself or requests something impossible.
    #[error("{0}")]
    Usage(String),
    /// The command was valid but could not be carried out.
    #[error("{0}")]
    Failed(String),
    /// Ctrl-C has ended a wait, so its outcome is unknown. The command goes on with no other object.
    #[error("{0}")]
    Interrupted(String),
    /// The daemon rejected the request.
    #[error("{}", sentence(.0))]
    Rejected(#[source] Box<Status>),
    /// The error was already printed. Only the exit code remains.
    #[error("the reason is printed above")]
    AlreadyReported,
    /// A command in a container has exited with this exit code.
    #[error("the command exited with code {0}")]
    Exit(u8),
    /// The reader of the output has closed it, such as `head`.
    #[error("the reader of the output has closed it")]
    BrokenPipe,
}

impl Error {
    pub const EXIT_FAILED: u8 = 1;
    pub const EXIT_USAGE: u8 = 2;

    #[must_use]
    pub fn exit_code(&self) -> u8 {
        match self {
            Error::Usage(_) => Self::EXIT_USAGE,
            Error::Failed(_)
            | Error::Interrupted(_)
            | Error::Rejected(_)
            | Error::AlreadyReported => Self::EXIT_FAILED,
            Error::Exit(code) => *code,
            Error::BrokenPipe => 0,
        }
    }

    /// Returns the message to print, if any.
    #[must_use]
    pub fn shown(&self) -> Option<String> {
        match self {
            Error::Usage(_) | Error::Failed(_) | Error::Interrupted(_) | Error::Rejected(_) => {
                Some(format!("muster: {self}"))
            }
            Error::AlreadyReported | Error::Exit(_) | Error::BrokenPipe => None,
        }
    }

    /// Returns true if the error is temporary, for example because the daemon restarts or the
    /// managers elect a leader. Requests that change nothing can then be repeated.
    #[must_use]
    pub fn is_passing(&self) -> bool {
        match self {
            Error::Rejected(status) => status.code() == Code::Unavailable || is_transport(status),
            Error::Failed(_)
            | Error::Usage(_)
            | Error::Interrupted(_)
            | Error::AlreadyReported
            | Error::Exit(_)
            | Error::BrokenPipe => false,
        }
    }

    /// Returns the gRPC code if the daemon responded.
    #[must_use]
    pub fn code(&self) -> Option<Code> {
        match self {
            Error::Rejected(status) => Some(status.code()),
            Error::Usage(_)
            | Error::Failed(_)
            | Error::Interrupted(_)
            | Error::AlreadyReported
            | Error::Exit(_)
            | Error::BrokenPipe => None,
        }
    }
}

/// Returns the sentence to show for a status. Statuses from the daemon contain one, and those that
/// tonic creates itself do not.
fn sentence(status: &Status) -> String {
    if let Some(why) = cause::<NoManager>(status) {
        return why.to_string();
    }
    let text = status.message();
    match status.code() {
        Code::Unimplemented => "the daemon or the leader runs an older muster that does not know \
                                this command; upgrade it, and try again"
            .to_owned(),
        Code::Cancelled | Code::DeadlineExceeded
            if text.contains("Timeout expired") || text.is_empty() =>
        {
            "the daemon did not respond in time; check its log, and verify with `muster info` that \
             there is a leader"
                .to_owned()
        }
        _ if is_transport(status) => "lost the connection to the muster daemon; check that it \
                                      still runs, then try again"
            .to_owned(),
        _ if text.is_empty() => {
            format!(
                "the daemon rejected the request without a reason ({}); check its log",
                status.code()
            )
        }
        _ => text.to_owned(),
    }
}

/// Returns true if the connection broke, and false if the daemon responded.
#[must_use]
fn is_transport(status: &Status) -> bool {
    let text = status.message();
    std::error::Error::source(status).is_some()
        || text.contains("h2 protocol error")
        || text.contains("transport error")
        || text.contains("error reading a body")
}

impl From<Status> for Error {
    fn from(status: Status) -> Self {
        Error::Rejected(Box::new(status))
    }
}

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::BrokenPipe => Error::BrokenPipe,
            _ => Error::Failed(format!(
                "cannot write the output: {error}; check the file or device that it goes to"
            )),
        }
    }
}

/// The reason for each manager that was tried.
#[derive(Debug, thiserror::Error)]
#[error("{}{}", if .0.len() > 1 { "no manager can be reached:\n  " } else { "" }, .0.join("\n  "))]
pub(crate) struct NoManager(pub(crate) Vec<String>);

/// Returns the first error of this type in the chain of sources.
pub(crate) fn cause<'a, T: StdError + 'static>(
    error: &'a (dyn StdError + 'static),
) -> Option<&'a T> {
    std::iter::successors(Some(error), |&error| error.source())
        .find_map(|error| error.downcast_ref())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_daemons_sentence_is_shown_as_it_is() {
        let error = Error::from(Status::not_found(
            "no service web; `muster service ls` lists them",
        ));
        assert_eq!(
            error.shown().unwrap(),
            "muster: no service web; `muster service ls` lists them"
        );
        assert_eq!(error.exit_code(), 1);
    }

    #[test]
    fn errors_of_tonic_are_explained() {
        let shown = |status: Status| Error::from(status).to_string();
        assert!(shown(Status::cancelled("Timeout expired")).contains("did not respond in time"));
        assert!(shown(Status::unknown("transport error")).contains("lost the connection"));
        assert!(
            shown(Status::aborted("h2 protocol error: http2 error"))
                .contains("lost the connection")
        );
        assert!(shown(Status::unimplemented("")).contains("upgrade it"));
        assert!(shown(Status::internal("")).contains("without a reason"));
    }

    #[test]
    fn a_broken_pipe_is_silent() {
        let error = Error::from(io::Error::from(io::ErrorKind::BrokenPipe));
        assert_eq!((error.exit_code(), error.shown()), (0, None));
    }
}
