//! Prompts the user at the terminal, even if the command's input and output are redirected.
//!
//! Secrets are typed without echo. The terminal gets its previous settings back however the input
//! stops, because Ctrl-C is read like any other key.

use std::{
    fs::{File, OpenOptions},
    io::{self, Read, Write},
    os::fd::AsFd,
};

use console::Term;
use muster_proto::v1;
use nix::sys::termios::{LocalFlags, SetArg, Termios, cfmakeraw, tcgetattr, tcsetattr};

use crate::{environment::CommandEnvironment, error::Error};

/// The terminal of this process, regardless of its stdin and stdout.
const TERMINAL: &str = "/dev/tty";
/// Maximum length of a reply, which is more than anybody types.
const REPLY_BYTES_MAX: usize = 4 << 10;

const INTERRUPT: u8 = 0x03;
const END_OF_INPUT: u8 = 0x04;
const BACKSPACE: u8 = 0x08;
const ERASE_LINE: u8 = 0x15;
const DELETE: u8 = 0x7f;

/// Visibility of the typed text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Echo {
    Shown,
    Hidden,
}

/// Prints the prompt and returns the typed line, or `None` if there is no terminal.
pub fn prompt(question: &str, echo: Echo) -> io::Result<Option<String>> {
    let Ok(mut terminal) = OpenOptions::new().read(true).write(true).open(TERMINAL) else {
        return Ok(None);
    };
    write!(terminal, "{question}")?;
    terminal.flush()?;
    let quiet = NoEchoGuard::set(&terminal, echo)?;
    let reply = read_line(&mut &terminal);
    drop(quiet);
    writeln!(terminal)?;
    reply.map(Some)
}

/// Makes the terminal deliver each key immediately and without echo, until this value is dropped.
struct NoEchoGuard<'a> {
    terminal: &'a File,
    before: Termios,
}

impl<'a> NoEchoGuard<'a> {
    fn set(terminal: &'a File, echo: Echo) -> io::Result<Option<Self>> {
        match echo {
            Echo::Shown => return Ok(None),
            Echo::Hidden => {}
        }
        let before = tcgetattr(terminal.as_fd())?;
        let mut quiet = before.clone();
        quiet
            .local_flags
            .remove(LocalFlags::ECHO | LocalFlags::ICANON | LocalFlags::ISIG);
        tcsetattr(terminal.as_fd(), SetArg::TCSAFLUSH, &quiet)?;
        Ok(Some(Self { terminal, before }))
    }
}

impl Drop for NoEchoGuard<'_> {
    fn drop(&mut self) {
        if let Err(error) = tcsetattr(self.terminal.as_fd(), SetArg::TCSAFLUSH, &self.before) {
            tracing::debug!("the terminal's echo stays off: {error}");
        }
    }
}

/// Passes each key of the standard input on as it is, until this value is dropped. The terminal then
/// gets its settings back.
#[derive(Debug)]
pub struct RawModeGuard {
    before: Termios,
}

impl RawModeGuard {
    pub fn set() -> Result<Self, Error> {
        let rejected = |error: nix::Error| {
            Error::Failed(format!(
                "cannot change the settings of the terminal: {}; leave --tty out",
                error.desc()
            ))
        };
        let before = tcgetattr(io::stdin()).map_err(rejected)?;
        let mut raw = before.clone();
        cfmakeraw(&mut raw);
        tcsetattr(io::stdin(), SetArg::TCSANOW, &raw).map_err(rejected)?;
        Ok(Self { before })
    }
}

/// Returns the present size of the terminal behind stdout.
#[must_use]
pub fn size() -> v1::TerminalSize {
    let (rows, columns) = Term::stdout().size();
    v1::TerminalSize {
        rows: rows.into(),
        columns: columns.into(),
    }
}

impl Drop for RawModeGuard {
    fn drop(&mut self) {
        if let Err(error) = tcsetattr(io::stdin(), SetArg::TCSADRAIN, &self.before) {
            tracing::debug!("the terminal keeps its settings: {error}");
        }
    }
}

fn read_line(keys: &mut impl Read) -> io::Result<String> {
    let mut line = Vec::new();
    let mut key = [0];
    while line.len() < REPLY_BYTES_MAX {
        if keys.read(&mut key)? == 0 {
            break;
        }
        match key[0] {
            b'\n' | b'\r' | END_OF_INPUT => break,
            INTERRUPT => return Err(io::ErrorKind::Interrupted.into()),
            ERASE_LINE => line.clear(),
            BACKSPACE | DELETE => erase_last(&mut line),
            other => line.push(other),
        }
    }
    String::from_utf8(line)
        .map_err(|_| io::Error::new(io::ErrorKind::InvalidData, "the input is not UTF-8"))
}

/// Removes the last character, which may have several bytes.
fn erase_last(line: &mut Vec<u8>) {
    while line
        .pop()
        .is_some_and(|byte| byte & 0b1100_0000 == 0b1000_0000)
    {}
}

pub(crate) fn is_yes(reply: &str) -> bool {
    ["y", "yes"].contains(&reply.trim().to_lowercase().as_str())
}

/// Prompts for confirmation before a prune. `objects` names what `--force` would remove.
pub(crate) fn confirm(
    question: &str,
    objects: &str,
    environment: &dyn CommandEnvironment,
) -> Result<(), Error> {
    match environment.prompt(question, Echo::Shown) {
        Ok(Some(reply)) if is_yes(&reply) => Ok(()),
        Ok(Some(_)) => Err(Error::Failed(
            "not confirmed, nothing was removed".to_owned(),
        )),
        Ok(None) => Err(Error::Usage(format!(
            "there is no terminal to confirm on; repeat with --force to remove {objects}"
        ))),
        Err(error) => Err(Error::Failed(format!(
            "cannot read the reply: {error}; use --force instead"
        ))),
    }
}

/// The same for a command with `--yes`.
pub(crate) fn confirm_change(
    question: &str,
    condition: &str,
    environment: &dyn CommandEnvironment,
) -> Result<(), Error> {
    match environment.prompt(question, Echo::Shown) {
        Ok(Some(reply)) if is_yes(&reply) => Ok(()),
        Ok(Some(_)) => Err(Error::Failed(
            "not confirmed, nothing was changed".to_owned(),
        )),
        Ok(None) => Err(Error::Usage(format!(
            "there is no terminal to confirm on; repeat with --yes if {condition}"
        ))),
        Err(error) => Err(Error::Failed(format!(
            "cannot read the reply: {error}; use --yes instead"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn typed(keys: &[u8]) -> io::Result<String> {
        read_line(&mut &*keys)
    }

    #[test]
    fn keys_make_a_line() {
        assert_eq!(typed(b"secret\rmore").unwrap(), "secret");
        assert_eq!(
            typed("oops\x15gr\u{fc}\u{df}x\x7f\x7fn\n".as_bytes()).unwrap(),
            "gr\u{fc}n"
        );
        assert_eq!(typed(b"\x7fa\x04").unwrap(), "a");
        assert_eq!(
            typed(b"ab\x03").unwrap_err().kind(),
            io::ErrorKind::Interrupted
        );
        assert_eq!(
            typed(b"\xff\n").unwrap_err().kind(),
            io::ErrorKind::InvalidData
        );
    }
}
