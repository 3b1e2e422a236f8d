//! The only place that commands write to. Results go to stdout. Progress, warnings and errors go to
//! stderr, so `id=$(muster service create …)` gets only the id.

pub mod audience;
pub mod live;

use std::{
    fmt,
    io::{self, IsTerminal, Write},
    sync::{Arc, Mutex},
};

use console::Term;
use muster_types::lock::MutexExt;

use crate::{
    error::Error,
    out::{
        audience::Audience,
        live::{LiveDisplay, TerminalSize},
    },
};

/// Kind of stderr, which decides how progress is shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Screen {
    /// A terminal, which shows moving bars.
    Terminal,
    /// A file, a pipe or a CI log, which gets one line for each change.
    Lines,
}

pub struct Out {
    stdout: Box<dyn Write + Send>,
    stderr: Box<dyn Write + Send>,
    pub screen: Screen,
    pub audience: Audience,
    /// Returns the size of the terminal behind stderr, which may change.
    size: fn() -> TerminalSize,
    live: LiveDisplay,
}

impl fmt::Debug for Out {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Out")
            .field("screen", &self.screen)
            .finish_non_exhaustive()
    }
}

impl Out {
    /// Writes to stdout and stderr of this process.
    #[must_use]
    pub fn process() -> Self {
        // A terminal that cannot move its cursor gets lines, like a file.
        let moves = io::stderr().is_terminal() && !console::is_dumb();
        let screen = if moves {
            Screen::Terminal
        } else {
            Screen::Lines
        };
        let stdout = Box::new(io::stdout());
        let stderr = Box::new(io::stderr());
        Self {
            stdout,
            stderr,
            screen,
            audience: Audience::default(),
            size: terminal_size,
            live: LiveDisplay::default(),
        }
    }

    /// Writes to memory, for tests. Also returns what stdout and stderr receive.
    #[must_use]
    pub fn captured() -> (Self, CapturedOutput, CapturedOutput) {
        let stdout = CapturedOutput::default();
        let stderr = CapturedOutput::default();
        let to_stdout = Box::new(stdout.clone());
        let to_stderr = Box::new(stderr.clone());
        let screen = Screen::Lines;
        let size = || TerminalSize {
            rows: 24,
            columns: 80,
        };
        (
            Self {
                stdout: to_stdout,
                stderr: to_stderr,
                screen,
                audience: Audience::default(),
                size,
                live: LiveDisplay::default(),
            },
            stdout,
            stderr,
        )
    }

    /// Prints a line of the result.
    pub fn line(&mut self, text: impl fmt::Display) -> Result<(), Error> {
        writeln!(self.stdout, "{text}").map_err(Error::from)
    }

    /// Prints bytes of the result unchanged.
    pub fn bytes(&mut self, bytes: &[u8]) -> Result<(), Error> {
        self.stdout.write_all(bytes).map_err(Error::from)
    }

    pub fn flush(&mut self) -> Result<(), Error> {
        self.stdout.flush().map_err(Error::from)
    }

    /// Prints bytes to stderr.
    pub fn note_bytes(&mut self, bytes: &[u8]) -> Result<(), Error> {
        self.stderr.write_all(bytes).map_err(Error::from)
    }

    /// Prints a line to stderr, above the live lines. A closed stderr is no reason to fail.
    pub fn note(&mut self, text: impl fmt::Display) {
        let text = self.addressed(&text.to_string());
        drop(write!(
            self.stderr,
            "{}{text}\n{}",
            self.live.erase(),
            self.live.draw()
        ));
    }

    /// Prints an error, unless it has no message.
    pub fn error(&mut self, error: &Error) {
        if let Some(message) = self.audience.error_message(error) {
            self.note(message);
        }
    }

    /// Adds the user's options to the commands that a message quotes. [`Self::note`] does that by itself.
    #[must_use]
    pub fn addressed(&self, message: &str) -> String {
        self.audience.addressed(message)
    }

    /// Returns the number of columns that live lines may have.
    #[must_use]
    pub fn columns(&self) -> usize {
        (self.size)().columns
    }

    /// Shows these lines below all others, in place of the previous live lines. Only for terminals.
    pub fn show_live(&mut self, lines: &[String]) {
        let drawn = self.live.replace(lines, (self.size)());
        drop(
            self.stderr
                .write_all(drawn.as_bytes())
                .and_then(|()| self.stderr.flush()),
        );
    }

    /// Puts these lines in place of the live lines and leaves them there. Later output follows
    /// below.
    pub fn leave_live(&mut self, lines: &[String]) {
        if !self.live.is_empty() {
            self.show_live(lines);
            self.live.leave();
        }
    }

    pub fn warn(&mut self, warnings: &[String]) {
        for warning in warnings {
            self.note(format_args!("warning: {warning}"));
        }
    }
}

fn terminal_size() -> TerminalSize {
    let (rows, columns) = Term::stderr().size();
    TerminalSize {
        rows: rows.into(),
        columns: columns.into(),
    }
}

/// Output that an [`Out`] in memory received.
#[derive(Clone, Debug, Default)]
pub struct CapturedOutput(Arc<Mutex<Vec<u8>>>);

impl CapturedOutput {
    #[must_use]
    pub fn text(&self) -> String {
        let bytes = self.0.locked();
        String::from_utf8_lossy(&bytes).into_owned()
    }
}

impl Write for CapturedOutput {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.locked().extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
