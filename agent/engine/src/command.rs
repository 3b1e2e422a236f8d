//! A command in a container, which a process of its own runs. The daemon gives it the command as a file
//! (usually in the container's directory), and its input and output as open files.

mod definition;
mod supervise;

use std::{
    fs::{self, File},
    io::ErrorKind,
    os::fd::{AsFd, OwnedFd},
    path::{Path, PathBuf},
    process::ExitCode,
    sync::Arc,
};

use libcontainer::{container::builder::ContainerBuilder, syscall::syscall::SyscallType};
use nix::unistd::{Pid, getpid};
use rustix::fs::{Mode, OFlags, ResolveFlags, openat2};

pub use self::definition::Command;
use self::supervise::Supervisor;
use crate::{
    Control, ControlRequest, Definition, Error, Result, ShimMessage, StartedContainer, containers,
    init::Reaper,
    shim::{self, OCI},
    spec, stdio,
    terminal::Console,
    users,
    workload::{self, Workload},
};

pub(crate) fn run(dir: &Path, file: &Path) -> ExitCode {
    nix::sys::stat::umask(shim::UMASK);
    let Ok(control) = std::io::stdin().as_fd().try_clone_to_owned() else {
        return ExitCode::FAILURE;
    };
    let control = Control::new(control);
    if let Err(error) = execute(dir, file, &control) {
        // The daemon may be gone.
        let _ = control.send(&ShimMessage::Failed(error), None);
    }
    ExitCode::SUCCESS
}

fn execute(dir: &Path, file: &Path, control: &Control) -> Result<()> {
    let failed = |error: std::io::Error| Error::failed("cannot run the command", error);
    let gone = || Error::Failed("the container does not run".to_owned());
    let command: Command = containers::read(file).map_err(failed)?.ok_or_else(gone)?;
    let _ = fs::remove_file(file);
    let definition = containers::read(&dir.join("definition.json")).map_err(failed)?;
    let definition: Definition = definition.ok_or_else(gone)?;
    let started = containers::read(&dir.join("started.json")).map_err(failed)?;
    let started: StartedContainer = started.ok_or_else(gone)?;
    let Some((ControlRequest::Begin, input)) = control.receive().map_err(failed)? else {
        return Err(Error::Failed("the daemon gave the command up".to_owned()));
    };
    let output = supervise::hold_output();
    let (exit, writer) = std::io::pipe().map_err(failed)?;
    let reaper = Reaper::Command(Arc::new(writer.into()));
    let (pid, terminal) = start(dir, file, &command, &definition, &started, input, reaper)?;
    let exit = File::from(OwnedFd::from(exit));
    let supervisor = Supervisor::new(control, &command, pid, exit, output).map_err(failed)?;
    let carried = terminal.as_ref().map(|terminal| terminal.as_fd());
    let _ = control.send(&ShimMessage::Started, carried);
    drop(terminal);
    supervisor.run().map_err(failed)
}

/// Returns the process of the command's reaper, and the command's terminal.
fn start(
    dir: &Path,
    command_file: &Path,
    command: &Command,
    definition: &Definition,
    started: &StartedContainer,
    input: Option<OwnedFd>,
    reaper: Reaper,
) -> Result<(Pid, Option<OwnedFd>)> {
    let failed = |error: std::io::Error| Error::failed("cannot run the command", error);
    let root = PathBuf::from(format!("/proc/{}/root", started.process));
    let user = command.user.as_ref().unwrap_or(&definition.user);
    let ids = users::find(&root, user, &definition.groups)?;
    check_workdir(
        &root,
        command.workdir.as_ref().unwrap_or(&definition.workdir),
    )?;
    let scratch = command_file.parent().unwrap_or(dir);
    let own = CommandDir::make(dir, scratch, &definition.id).map_err(failed)?;
    let file = own.0.join("process.json");
    let process = spec::command(command, definition, &ids)
        .map_err(|error| Error::failed("cannot run the command", error))?;
    containers::write_json(&file, &process).map_err(failed)?;
    let base = if command.is_privileged {
        Workload::unrestricted()
    } else {
        Workload::restricted(definition)
    };
    let workload = Workload {
        reaper: Some(reaper),
        terminal: command.terminal,
        ..base
    };
    let mut builder = ContainerBuilder::new(definition.id.clone(), SyscallType::default())
        .with_root_path(&own.0)
        .map_err(|error| workload::error(&error))?
        .with_executor(workload);
    let console = match command.terminal {
        Some(_) => Some(Console::listen(&own.0).map_err(failed)?),
        None => {
            let input = match input {
                Some(input) => input,
                None => File::open("/dev/null").map_err(failed)?.into(),
            };
            for stream in [
                input.as_fd(),
                std::io::stdout().as_fd(),
                std::io::stderr().as_fd(),
            ] {
                stdio::give_pipe(stream, &ids).map_err(failed)?;
            }
            builder = builder.with_stdin(input);
            None
        }
    };
    if let Some(console) = &console {
        builder = builder.with_console_socket(Some(console.path.clone()));
    }
    let built = builder
        .as_tenant()
        .with_process(Some(file))
        .with_detach(true)
        .build();
    let pid = built.map_err(|error| workload::error(&error))?.as_raw();
    let terminal = console.map(Console::accept).transpose().map_err(failed)?;
    if let Some(terminal) = &terminal {
        // A quick command may have exited.
        let _ = stdio::give_terminal(terminal, pid, &ids);
    }
    Ok((Pid::from_raw(pid), terminal))
}

fn check_workdir(root: &Path, workdir: &str) -> Result<()> {
    let workdir = spec::workdir(workdir);
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let open = |root| {
        Ok(openat2(
            root,
            workdir,
            flags,
            Mode::empty(),
            ResolveFlags::IN_ROOT,
        )?)
    };
    match File::open(root)
        .and_then(open)
        .map_err(|error| error.kind())
    {
        Err(ErrorKind::NotFound | ErrorKind::NotADirectory) => Err(Error::Rejected(format!(
            "the container has no directory {workdir} to run the command in"
        ))),
        _ if !workdir.starts_with('/') => Err(Error::Rejected(format!(
            "the working directory {workdir} does not begin with /"
        ))),
        // Below `/proc`, for example, only the container's own process can check this.
        Ok(_) | Err(_) => Ok(()),
    }
}

/// A directory for the files of one command. `libcontainer` would leave some of them in the container's own
/// directory.
struct CommandDir(PathBuf);

impl CommandDir {
    fn make(dir: &Path, scratch: &Path, id: &str) -> std::io::Result<Self> {
        let own = Self(scratch.join(format!("command-{}", getpid())));
        let _ = fs::remove_dir_all(&own.0);
        let state = own.0.join(id);
        fs::create_dir_all(&state)?;
        for entry in fs::read_dir(dir.join(OCI).join(id))? {
            let entry = entry?;
            if entry.file_type()?.is_file() {
                fs::copy(entry.path(), state.join(entry.file_name()))?;
            }
        }
        Ok(own)
    }
}

impl Drop for CommandDir {
    fn drop(&mut self) {
        // It goes with the container otherwise.
        let _ = fs::remove_dir_all(&self.0);
    }
}
