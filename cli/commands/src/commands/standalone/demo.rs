//! The flags of `muster demo`.

use std::path::PathBuf;

use clap::ValueEnum;

use crate::{
    error::Error,
    flags::{self, whole},
};

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Engine {
    /// Docker Engine where its socket responds, else embedded
    Auto,
    /// the engine in this binary; needs root
    Embedded,
    /// Docker Engine, through its socket
    Docker,
}

/// Try Muster in a temporary cluster on this machine
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = "Examples:
  muster demo                          run the whole demo, in about half a minute
  muster demo --keep                   leave the cluster running afterwards
  muster demo --image myapp:1.0.0 --image myapp:2.0.0
                                       only make images of the demo app, to follow the README by \
                        hand

The demo starts three daemons at loopback addresses of this machine, in a temporary directory, and \
                        forms a cluster of them:
three managers that also run services. It makes its own image (no registry, no network), creates a \
                        service with 3
replicas and a published port that reaches a second service by name, sends requests to that port \
                        of every node, scales it to 5 and updates it to a second
version under continuous requests. Then it kills the leader's daemon, prints how long no write was \
                        accepted, and starts
it again, with the same containers. It needs root or Docker Engine. It exits with 1 if a request \
                        failed, except for requests
in flight through the node that died.")]
pub struct Args {
    /// Leave the cluster running, and print how to use and remove it
    #[arg(long)]
    pub keep: bool,

    /// Only make an image of the demo app with this name (repeatable)
    ///
    /// The app responds with the image's tag as its version. The image goes to the engine of the daemon
    /// that --host or MUSTER_HOST names, or to Docker Engine.
    #[arg(long = "image", value_name = "NAME:TAG")]
    pub images: Vec<String>,

    /// Port to publish the service on [default: 8000, or the next that is free]
    #[arg(long, value_name = "PORT", value_parser = whole(1..=u16::MAX))]
    pub port: Option<u16>,

    /// Engine that runs the containers
    #[arg(long, value_enum, default_value = "auto")]
    pub engine: Engine,

    /// Socket of Docker Engine
    #[arg(long, value_name = "PATH", default_value = "/var/run/docker.sock")]
    pub docker_socket: PathBuf,
}

impl Args {
    pub fn check(&self) -> Result<(), Error> {
        flags::apart(
            ("--keep", self.keep),
            &[("--image", !self.images.is_empty())],
        )
    }
}
