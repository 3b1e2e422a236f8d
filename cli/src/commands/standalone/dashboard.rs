//! The flags of `muster dashboard`.

use crate::flags::whole;

/// Open the cluster in a browser, with your own rights
///
/// The printed link works once, within a minute. If the cluster has an access host, the link leads
/// there, and also works on a phone. Otherwise this command serves the pages on the loopback
/// address until you stop it.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster dashboard
  muster --context prod dashboard
  muster dashboard --no-open --port 8400")]
pub struct Args {
    /// Only print the link
    #[arg(long)]
    pub no_open: bool,
    /// Serve the pages here even if the cluster has an access host
    #[arg(long)]
    pub local: bool,
    /// Serve the pages here, at this port (default a free one)
    #[arg(long, value_parser = whole(1..=u16::MAX))]
    pub port: Option<u16>,
}
