//! The embedded container engine: containers without Docker Engine.
//!
//! Each container has a small process of its own, its **shim**, which this crate starts from the
//! running process's own binary. The shim creates the container with `libcontainer`, writes its output into
//! the log, and records how it exited. Containers therefore keep running while the daemon is stopped,
//! upgraded or dead, and no exit code is lost.
//!
//! A container is a directory. [`Definition`] says what it is made of, and the other files say how far it
//! has come ([`Containers`]). Daemon and shim share nothing else, so they may have different
//! versions. The kernel removes mounts, network interfaces and namespaces with their last process.
//!
//! Deliberately absent: images, tasks, and anything asynchronous.

pub mod apparmor;
mod cgroup;
mod command;
mod containers;
mod control;
mod definition;
mod detach;
mod devices;
mod filesystem;
pub mod host;
mod init;
mod interact;
mod ipc;
mod log;
mod network;
mod own_binary;
mod ports;
mod processes;
mod rlimits;
mod root;
mod seccomp;
mod shim;
mod spec;
mod stdio;
mod sysctls;
mod terminal;
mod users;
mod volume;
mod workload;

use std::{
    ffi::OsString,
    path::{Path, PathBuf},
    process::ExitCode,
};

pub use self::{
    cgroup::remove_parent,
    command::Command,
    containers::{ContainerTimes, Containers, Exit, LossReason, StartedContainer, State},
    control::{Control, ControlRequest, ShimMessage},
    definition::{
        Definition, DeviceNode, HostAccess, Interface, Limits, LogLimits, Mount, MountSource,
        Network, PortReservation, Protocol, Rlimit,
    },
    detach::detach,
    log::{Line, Reader, newest_log},
    own_binary::OwnBinary,
    processes::signal_command,
    shim::ShimReport,
    spec::capabilities,
    terminal::TerminalSize,
};

/// First argument of the processes that the engine starts from its own binary.
pub const PROCESS: &str = "container-process";

const RUN: &str = "run";
const CHECK: &str = "check";
const COMMAND: &str = "command";
/// `deploy/muster.service` has this word too.
const APPARMOR: &str = "apparmor";

/// Error of the engine.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, serde::Serialize, serde::Deserialize)]
pub enum Error {
    /// The container can never run here as it is defined.
    #[error("{0}")]
    #[serde(rename = "Refused")]
    Rejected(String),
    /// A retry may succeed.
    #[error("{0}")]
    Failed(String),
}

impl Error {
    fn failed(what: impl std::fmt::Display, error: impl std::fmt::Display) -> Self {
        Error::Failed(format!("{what}: {error}"))
    }
}

pub type Result<T> = std::result::Result<T, Error>;

/// Runs a process of the engine. `args` follow [`PROCESS`].
pub fn main(args: impl Iterator<Item = OsString>) -> ExitCode {
    let args: Vec<OsString> = args.collect();
    match args.as_slice() {
        [word, dir] if word == RUN => shim::run(Path::new(dir)),
        [word] if word == APPARMOR => match apparmor::prepare_for_docker() {
            Ok(()) => ExitCode::SUCCESS,
            Err(error) => {
                eprintln!("muster: cannot load the AppArmor profile: {error}");
                ExitCode::FAILURE
            }
        },
        [word, dir] if word == CHECK => shim::check(Path::new(dir)),
        [word, dir, file] if word == COMMAND => command::run(Path::new(dir), &PathBuf::from(file)),
        _ => {
            eprintln!("muster {PROCESS} is started by the daemon only");
            ExitCode::FAILURE
        }
    }
}
