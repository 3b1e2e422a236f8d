//! The commands that do not talk to a running daemon: the daemon itself, the processes
//! beside it, and the demo.
//!
//! This crate has their flags and help pages. The `muster` binary implements them, so
//! the command line depends on neither manager nor agent.

pub mod daemon;
pub mod dashboard;
pub mod demo;
pub mod guard;
pub mod network_process;

use futures_util::future::BoxFuture;
use muster_proto::v1;

use crate::{commands::local::doctor::DaemonOptions, connect::Host, error::Error};

pub trait StandaloneCommands {
    /// Returns an archive with the demo app under this name, if the binary carries the app.
    fn demo_archive(&self, _name: &str) -> Option<Vec<u8>> {
        None
    }

    /// The dashboard's crate depends on this one.
    fn dashboard(
        &self,
        args: dashboard::Args,
        context: &mut crate::context::Context<'_>,
    ) -> Result<(), Error>;

    /// Returns the commit that the binary was built from, if it is known.
    fn commit(&self) -> Option<&'static str>;
    /// Returns false for the binary that is the command line only.
    fn has_daemon(&self) -> bool {
        true
    }
    fn daemon(&self, args: daemon::Args) -> Result<(), Error>;
    fn guard(&self, args: guard::Args) -> Result<(), Error>;
    /// Returns the number of tasks that were stopped.
    fn prepare_shutdown(&self, args: daemon::Args) -> Result<u32, Error>;
    fn network_process(&self, args: network_process::Args) -> Result<(), Error>;
    fn demo(&self, args: demo::Args, host: Host) -> Result<(), Error>;
    /// Checks a host on which no daemon runs. Returns `None` if the binary does not contain the daemon.
    fn examine(
        &self,
        _options: DaemonOptions,
        _request: v1::ExamineRequest,
    ) -> Option<BoxFuture<'static, Vec<v1::Finding>>> {
        None
    }
}
