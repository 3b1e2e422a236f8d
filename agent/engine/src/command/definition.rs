//! The definition of a command. The daemon writes it to a file, and the command's process reads it.

use std::{path::Path, time::Duration};

use serde::{Deserialize, Serialize};

use crate::{TerminalSize, containers};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Command {
    pub args: Vec<String>,
    /// Additional entries `KEY=value`.
    pub env: Vec<String>,
    /// `None` stands for those of the container.
    pub user: Option<String>,
    pub workdir: Option<String>,
    pub terminal: Option<TerminalSize>,
    /// Outlasts the daemon's interest.
    pub is_detached: bool,
    /// All capabilities, and no restrictions of system calls.
    pub is_privileged: bool,
    /// All processes of the command are killed after this time. Until then it runs without the daemon, too.
    pub timeout: Option<Duration>,
}

impl Command {
    /// Writes the command for the container in `dir` into `scratch`. Returns the arguments of the process that runs
    /// it. Its standard input is a [`Control`](crate::Control).
    pub fn write(
        &self,
        dir: &Path,
        scratch: &Path,
        number: u64,
    ) -> std::io::Result<[std::ffi::OsString; 4]> {
        let file = scratch.join(format!("command-{number:016x}"));
        containers::write_json(&file, self)?;
        Ok([
            crate::PROCESS.into(),
            crate::COMMAND.into(),
            dir.into(),
            file.into(),
        ])
    }
}
