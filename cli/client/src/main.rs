//! The command line without the daemon, for laptops. It depends on no crate that needs Linux.

use std::process::ExitCode;

use muster_cli::{
    connect::Host,
    error::Error,
    out::Out,
    programs::{self, Programs},
    surroundings::Process,
};

fn main() -> ExitCode {
    let code = muster_cli::run(std::env::args_os(), &mut Out::process(), &Process, &Client);
    ExitCode::from(code)
}

/// Refuses the commands that need the daemon's code.
struct Client;

fn refuse<T>(command: &str) -> Result<T, Error> {
    Err(Error::Failed(format!(
        "this program is the command line only; run `muster {command}` on a Linux host with the package muster"
    )))
}

impl Programs for Client {
    fn commit(&self) -> Option<&'static str> {
        option_env!("MUSTER_COMMIT")
    }

    fn daemon(&self, _: programs::daemon::Args) -> Result<(), Error> {
        refuse("daemon")
    }

    fn guard(&self, _: programs::guard::Args) -> Result<(), Error> {
        refuse("guard")
    }

    fn prepare_shutdown(&self, _: programs::daemon::Args) -> Result<u32, Error> {
        refuse("prepare-shutdown")
    }

    fn network_process(&self, _: programs::network_process::Args) -> Result<(), Error> {
        refuse("network-process")
    }

    fn demo(&self, _: programs::demo::Args, _: Host) -> Result<(), Error> {
        refuse("demo")
    }
}
