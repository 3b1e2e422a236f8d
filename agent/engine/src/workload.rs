//! The last steps in the container's process, right before its command runs.

use std::{
    collections::HashMap,
    fs, io,
    io::Read,
    os::{
        fd::{AsFd, OwnedFd},
        unix::fs::PermissionsExt,
    },
    path::{Path, PathBuf},
    sync::Arc,
};

use libcontainer::{
    oci_spec::runtime::Spec,
    workload::{Executor, ExecutorError, ExecutorSetEnvsError, ExecutorValidationError, default},
};
use nix::{
    libc::sock_filter,
    poll::{PollFd, PollFlags, PollTimeout, poll},
    sys::signal::SigSet,
};
use rustix::{
    process::{Signal, set_parent_process_death_signal},
    termios::{Winsize, tcsetwinsize},
    thread::{CapabilitySet, capabilities, set_capabilities},
};

use crate::{Definition, Error, TerminalSize, apparmor, init::Reaper, seccomp, spec};

/// Begins the part of an error that is for users. `libcontainer` passes it on as text, with words of
/// its own around it.
const MARK: &str = "muster: ";

/// Exit code of a command that could not be executed, as in shells.
const EXIT_NOT_EXECUTED: i32 = 127;

#[derive(Clone)]
pub(crate) struct Workload {
    /// Empty for commands without restrictions.
    pub(crate) filter: Vec<sock_filter>,
    /// Kept only for the installation of the filter and the AppArmor profile.
    pub(crate) setup_capabilities: CapabilitySet,
    pub(crate) has_apparmor: bool,
    /// Stays in the container as the command's parent.
    pub(crate) reaper: Option<Reaper>,
    /// The process whose exit kills this one. `None` for commands in a container.
    pub(crate) shim: Option<Arc<OwnedFd>>,
    /// Size of the terminal that the command has as standard input.
    pub(crate) terminal: Option<TerminalSize>,
}

/// Returns an error with all of its causes.
pub(crate) fn causes(error: &dyn std::error::Error) -> String {
    let mut causes = vec![error.to_string()];
    let mut next = error.source();
    while let Some(cause) = next {
        let text = cause.to_string();
        if causes.last() != Some(&text) {
            causes.push(text);
        }
        next = cause.source();
    }
    causes.join(": ")
}

/// Returns the users' part of an error of `libcontainer`, or all of its causes.
pub(crate) fn error(error: &dyn std::error::Error) -> Error {
    let text = causes(error);
    match text.rfind(MARK) {
        Some(at) => Error::Rejected(
            text[at + MARK.len()..]
                .trim_end_matches(['"', ')'])
                .to_owned(),
        ),
        None => Error::Failed(format!("cannot start the container: {text}")),
    }
}

impl Workload {
    /// Returns a process without a system call filter or an AppArmor profile.
    pub(crate) fn unrestricted() -> Self {
        Self {
            filter: Vec::new(),
            setup_capabilities: CapabilitySet::empty(),
            has_apparmor: false,
            reaper: None,
            shim: None,
            terminal: None,
        }
    }

    /// Returns a process with the restrictions of the container.
    pub(crate) fn restricted(definition: &Definition) -> Self {
        Self {
            filter: if definition.host.lacks_seccomp {
                Vec::new()
            } else {
                seccomp::filter(&definition.capabilities)
            },
            setup_capabilities: spec::setup_capabilities(definition),
            has_apparmor: definition.host.has_apparmor,
            ..Self::unrestricted()
        }
    }

    /// Enters the AppArmor profile, installs the system call filter, and gives up the capabilities that this needed.
    fn restrict(&self) -> Result<(), String> {
        if self.has_apparmor {
            // A stacked label confines the process too. `muster doctor` reports a host that gives one.
            apparmor::enter().map_err(|error| format!("AppArmor profile: {error}"))?;
        }
        if !self.filter.is_empty() {
            seccomp::install(&self.filter)
                .map_err(|error| format!("system call filter: {error}"))?;
        }
        self.drop_setup_capabilities()
            .map_err(|error| format!("capabilities: {error}"))
    }

    fn drop_setup_capabilities(&self) -> io::Result<()> {
        let mut sets = capabilities(None)?;
        sets.effective.remove(self.setup_capabilities);
        sets.permitted.remove(self.setup_capabilities);
        Ok(set_capabilities(None, sets)?)
    }

    /// Lets the kernel kill this process when its shim exits.
    fn exit_with_shim(&self) -> io::Result<()> {
        let Some(shim) = &self.shim else {
            return Ok(());
        };
        set_parent_process_death_signal(Some(Signal::KILL))?;
        // There is no signal if the shim died before that line.
        let mut gone = [PollFd::new(shim.as_fd(), PollFlags::POLLIN)];
        match poll(&mut gone, PollTimeout::ZERO)? {
            0 => Ok(()),
            _ => Err(io::Error::other("the container's shim has exited")),
        }
    }
}

/// Gives the command every signal, with its default effect. The shim blocks some, Rust ignores SIGPIPE,
/// and both would be inherited by the command.
#[allow(unsafe_code)]
fn reset_signals() -> io::Result<()> {
    for number in 1..=64 {
        // SAFETY: removes handlers, which run no more in this process. Errors concern signals that
        // nobody can handle.
        unsafe { nix::libc::signal(number, nix::libc::SIG_DFL) };
    }
    Ok(SigSet::all().thread_unblock()?)
}

/// Finds the executable as `execvp` does.
fn find(executable: &str, paths: &str) -> Result<PathBuf, String> {
    let candidates: Vec<PathBuf> = if executable.contains('/') {
        vec![executable.into()]
    } else {
        paths
            .split(':')
            .map(|dir| Path::new(dir).join(executable))
            .collect()
    };
    let mut problem = if executable.contains('/') {
        format!("the image has no executable {executable}")
    } else {
        format!("the image has no executable {executable} in {paths}")
    };
    for candidate in candidates {
        let Ok(found) = fs::metadata(&candidate) else {
            continue;
        };
        if found.is_file() && found.permissions().mode() & 0o111 != 0 {
            return Ok(candidate);
        }
        problem = format!("{} is not executable", candidate.display());
    }
    Err(problem)
}

/// Checks that a script's interpreter exists. The kernel would report the script itself as missing.
fn check_interpreter(executable: &Path) -> Result<(), String> {
    /// The kernel reads no more of the first line.
    const LINE_BYTES_MAX: u64 = 256;
    let mut head = Vec::new();
    // A file can be executable without being readable.
    let _ = fs::File::open(executable)
        .and_then(|file| file.take(LINE_BYTES_MAX).read_to_end(&mut head));
    let head = String::from_utf8_lossy(&head);
    let line = head
        .strip_prefix("#!")
        .and_then(|rest| rest.split('\n').next());
    let interpreter = line.and_then(|line| line.split([' ', '\t']).find(|word| !word.is_empty()));
    let Some(interpreter) = interpreter.filter(|path| !Path::new(path).exists()) else {
        return Ok(());
    };
    let executable = executable.display();
    Err(if interpreter.ends_with('\r') {
        format!(
            "the script {executable} has CRLF line endings, so its interpreter is not found; save it with LF"
        )
    } else {
        format!(
            "the image has no executable {interpreter}, which the script {executable} names as its interpreter"
        )
    })
}

impl Executor for Workload {
    /// Runs after the change of user, which clears the death signal, and before the wait for the start.
    /// A container that is never started would otherwise wait for ever.
    fn validate(&self, spec: &Spec) -> Result<(), ExecutorValidationError> {
        let reject = |why: String| ExecutorValidationError::ArgValidationError(why);
        self.restrict().map_err(reject)?;
        self.exit_with_shim()
            .map_err(|error| reject(error.to_string()))?;
        let process = spec.process().as_ref();
        let args = process.and_then(|process| process.args().as_ref());
        let Some(executable) = args.and_then(|args| args.first()) else {
            return Err(reject(format!(
                "{MARK}the image has no command; name one for the service"
            )));
        };
        let env = process.and_then(|process| process.env().as_ref());
        let paths = env
            .into_iter()
            .flatten()
            .find_map(|entry| entry.strip_prefix("PATH="));
        find(executable, paths.unwrap_or_default())
            .and_then(|found| check_interpreter(&found))
            .map_err(|why| reject(format!("{MARK}{why}")))
    }

    fn setup_envs(&self, envs: HashMap<String, String>) -> Result<(), ExecutorSetEnvsError> {
        default::get_executor().setup_envs(envs)
    }

    fn exec(&self, spec: &Spec) -> Result<(), ExecutorError> {
        let failed =
            |what: &str, error: io::Error| ExecutorError::Other(format!("{what}: {error}"));
        if let Some(size) = self.terminal {
            let size = Winsize {
                ws_row: size.rows,
                ws_col: size.columns,
                ws_xpixel: 0,
                ws_ypixel: 0,
            };
            tcsetwinsize(io::stdin(), size).map_err(|error| failed("terminal", error.into()))?;
        }

        reset_signals().map_err(|error| failed("signals", error))?;
        if let Some(reaper) = &self.reaper {
            reaper
                .fork()
                .map_err(|error| failed("cannot start another process", error))?;
        }
        let error = default::get_executor().exec(spec);
        // Nobody listens to `libcontainer` any more. This goes to the container's log.
        let args = spec
            .process()
            .as_ref()
            .and_then(|process| process.args().as_ref());
        let executable = args.and_then(|args| args.first());
        let mut cause = error.err().map(|error| causes(&error)).unwrap_or_default();
        // The file itself was found before.
        if nix::errno::Errno::last() == nix::errno::Errno::ENOENT {
            "the image lacks its dynamic loader; build it for the image's C library"
                .clone_into(&mut cause);
        }
        eprintln!(
            "cannot run the executable {}: {cause}",
            executable.map_or("", String::as_str)
        );
        std::process::exit(EXIT_NOT_EXECUTED)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_executable_is_named() {
        assert_eq!(find("sh", "/nowhere:/bin").unwrap(), Path::new("/bin/sh"));
        assert_eq!(find("/bin/sh", "").unwrap(), Path::new("/bin/sh"));
        let missing = find("nothing", "/bin").unwrap_err();
        assert_eq!(missing, "the image has no executable nothing in /bin");
        let dir = find("/etc", "").unwrap_err();
        assert_eq!(dir, "/etc is not executable");
    }
}
