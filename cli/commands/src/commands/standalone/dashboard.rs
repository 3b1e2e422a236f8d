//! The flags of `muster dashboard`.

use std::time::Duration;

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
  muster dashboard --qr --expires 7d /services/shop_web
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
    /// Draw the link as a QR code for a phone, and open no browser
    #[arg(long)]
    pub qr: bool,
    /// Length of the session, from 1m to 30d (default 12h)
    #[arg(long, value_name = "DURATION", value_parser = muster_types::access::session_length)]
    pub expires: Option<Duration>,
    /// Page to open: a path such as /services/web, or the link of a notification
    #[arg(default_value = "/")]
    pub page: String,
}
