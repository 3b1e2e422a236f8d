//! The commands that clients have described for containers of the embedded engine, and their states.

use std::{
    collections::VecDeque,
    sync::{Arc, Mutex, MutexGuard},
};

use http::StatusCode;
use muster_proto::v1;
use muster_types::lock::MutexExt;
use serde::Deserialize;
use tokio::sync::mpsc;

use crate::error::ApiError;

/// Maximum number of commands whose state is kept for clients.
const COMMANDS_MAX: usize = 1000;

/// Label with the id of a container's task.
const TASK: &str = "com.docker.swarm.task.id";

/// Command that a client wants to run, without the settings that Muster has no use for.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct ExecDescription {
    pub(super) attach_stdin: bool,
    pub(super) attach_stdout: bool,
    pub(super) attach_stderr: bool,
    pub(super) tty: bool,
    pub(super) cmd: Option<Vec<String>>,
    pub(super) env: Option<Vec<String>>,
    pub(super) working_dir: String,
    pub(super) user: String,
    pub(super) privileged: bool,
    /// Rows and columns.
    pub(super) console_size: Option<[u32; 2]>,
}

#[derive(Clone, Debug)]
pub(super) enum State {
    Created,
    /// Takes new sizes of the terminal.
    Running(mpsc::Sender<v1::TerminalSize>),
    Exited(i32),
}

#[derive(Clone, Debug)]
pub(super) struct Command {
    pub(super) id: String,
    pub(super) container: String,
    pub(super) task: String,
    pub(super) description: ExecDescription,
    pub(super) state: State,
}

/// Commands of all clients, oldest first.
#[derive(Clone, Debug, Default)]
pub(super) struct Commands(Arc<Mutex<VecDeque<Command>>>);

impl Commands {
    fn lock(&self) -> MutexGuard<'_, VecDeque<Command>> {
        self.0.locked()
    }

    pub(super) fn add(
        &self,
        container: v1::HostContainer,
        description: ExecDescription,
    ) -> Result<String, ApiError> {
        let id = format!(
            "{:032x}{:032x}",
            rand::random::<u128>(),
            rand::random::<u128>()
        );
        let mut commands = self.lock();
        if commands.len() >= COMMANDS_MAX {
            let idle = |command: &Command| !matches!(command.state, State::Running(_));
            let Some(oldest) = commands.iter().position(idle) else {
                return Err(ApiError::new(
                    StatusCode::SERVICE_UNAVAILABLE,
                    format!("{COMMANDS_MAX} commands run already; stop one of them"),
                ));
            };
            commands.remove(oldest);
        }
        let task = container.labels.get(TASK).cloned().unwrap_or_default();
        commands.push_back(Command {
            id: id.clone(),
            container: container.id,
            task,
            description,
            state: State::Created,
        });
        Ok(id)
    }

    pub(super) fn with<T>(
        &self,
        id: &str,
        work: impl FnOnce(&mut Command) -> T,
    ) -> Result<T, ApiError> {
        let mut commands = self.lock();
        let found = commands.iter_mut().find(|command| command.id == id);
        found.map(work).ok_or_else(|| {
            ApiError::new(
                StatusCode::NOT_FOUND,
                format!("No such exec instance: {id}"),
            )
        })
    }

    /// Marks a command as running. Each can run only once.
    pub(super) fn begin(
        &self,
        id: &str,
        sizes: mpsc::Sender<v1::TerminalSize>,
    ) -> Result<Command, ApiError> {
        self.with(id, |command| match command.state {
            State::Created => {
                command.state = State::Running(sizes);
                Ok(command.clone())
            }
            State::Running(_) => Err(ApiError::new(
                StatusCode::CONFLICT,
                format!("exec command {id} is already running"),
            )),
            State::Exited(_) => Err(ApiError::new(
                StatusCode::CONFLICT,
                format!("exec command {id} has already run"),
            )),
        })?
    }
}
