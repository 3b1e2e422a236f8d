//! The command line without the daemon, for laptops. It depends on no crate that needs Linux.

use std::process::ExitCode;

use muster_cli::{
    commands::standalone::{self, StandaloneCommands},
    connect::Host,
    environment::ProcessEnvironment,
    error::Error,
    out::Out,
};

fn main() -> ExitCode {
    let code = muster_cli::run(
        std::env::args_os(),
        &mut Out::process(),
        &ProcessEnvironment,
        &Client,
    );
    ExitCode::from(code)
}

/// Rejects the commands that need the daemon's code.
struct Client;

fn reject<T>(command: &str) -> Result<T, Error> {
    Err(Error::Failed(format!(
        "this binary is the command line only; run `muster {command}` on a Linux host with the package muster"
    )))
}

impl StandaloneCommands for Client {
    fn dashboard(
        &self,
        args: standalone::dashboard::Args,
        context: &mut muster_cli::context::Context<'_>,
    ) -> Result<(), Error> {
        muster_dashboard::open(&args, context)
    }

    fn commit(&self) -> Option<&'static str> {
        option_env!("MUSTER_COMMIT")
    }

    fn has_daemon(&self) -> bool {
        false
    }

    fn daemon(&self, _: standalone::daemon::Args) -> Result<(), Error> {
        reject("daemon")
    }

    fn guard(&self, _: standalone::guard::Args) -> Result<(), Error> {
        reject("guard")
    }

    fn prepare_shutdown(&self, _: standalone::daemon::Args) -> Result<u32, Error> {
        reject("prepare-shutdown")
    }

    fn network_process(&self, _: standalone::network_process::Args) -> Result<(), Error> {
        reject("network-process")
    }

    fn demo(&self, _: standalone::demo::Args, _: Host) -> Result<(), Error> {
        reject("demo")
    }
}
