//! The engine that runs the demo's containers, and the engine that gets the images of
//! `muster demo --image`.

use std::path::Path;

use anyhow::{anyhow, bail};
use bollard::Docker;
use muster_cli::{
    commands::standalone::demo::{Args, Engine as EngineChoice},
    connect::{Daemon, Host},
    error::Error,
};
use muster_proto::v1;
use tonic::Status;

use super::image;

/// Name of the embedded engine in the description of a host.
const EMBEDDED: &str = "embedded";
/// Size of the messages that carry an archive.
const PART_BYTES: usize = 256 << 10;

/// The engine of the demo's daemons.
#[derive(Clone, Debug)]
pub(super) enum Engine {
    Docker(Docker),
    /// Each daemon has its own.
    Embedded,
}

impl Engine {
    pub(super) async fn choose(args: &Args) -> anyhow::Result<Self> {
        let docker = match args.engine {
            EngineChoice::Embedded => None,
            EngineChoice::Auto | EngineChoice::Docker => Some(docker(&args.docker_socket).await),
        };
        match (docker, nix::unistd::geteuid().is_root()) {
            (Some(Ok(docker)), _) => Ok(Engine::Docker(docker)),
            (Some(Err(why)), _) if args.engine == EngineChoice::Docker => bail!(
                "{why}; install or start it, run as a user who may use it, or name its socket \
                 with --docker-socket"
            ),
            (Some(Err(_)) | None, true) => Ok(Engine::Embedded),
            (Some(Err(why)), false) => bail!(
                "the demo runs real containers, which needs root or Docker Engine; run it as \
                 root, or start Docker Engine ({why})"
            ),
            (None, false) => bail!("the embedded engine needs root; run the demo as root"),
        }
    }
}

async fn docker(socket: &Path) -> anyhow::Result<Docker> {
    image::connect(socket).await.map_err(|error| {
        let socket = socket.display();
        let why = error.into_reason();
        anyhow!("Docker Engine does not respond at {socket} ({why})")
    })
}

/// The place of images for a user who goes on by hand.
pub(super) enum ImageStore {
    Docker(Docker),
    /// A daemon that has the embedded engine.
    Daemon(Daemon),
}

impl ImageStore {
    pub(super) async fn choose(args: &Args, host: &Host) -> anyhow::Result<Self> {
        let daemon = match args.engine {
            EngineChoice::Docker => None,
            EngineChoice::Auto | EngineChoice::Embedded => Some(engine_of(host).await),
        };
        match daemon {
            Some(Ok((daemon, engine))) if engine == EMBEDDED => {
                return Ok(ImageStore::Daemon(daemon));
            }
            Some(Ok((_, engine))) if args.engine == EngineChoice::Embedded => bail!(
                "the daemon at {host} uses the engine {engine}; leave --engine out, or name \
                 another daemon with --host"
            ),
            Some(Err(why)) if args.engine == EngineChoice::Embedded => {
                bail!("the embedded engine is part of a daemon: {why}")
            }
            Some(_) | None => {}
        }
        let docker = docker(&args.docker_socket).await;
        docker.map(ImageStore::Docker).map_err(|why| match daemon {
            None | Some(Ok(_)) => anyhow!(
                "{why}; install or start it, run as a user who may use it, or name its socket \
                 with --docker-socket"
            ),
            Some(Err(_)) => anyhow!(
                "there is no engine for the images: no muster daemon responds at {host}, and \
                 {why}; start one with `muster daemon`, or name its socket with --host"
            ),
        })
    }

    /// Makes the image `NAME:TAG` and returns its id.
    pub(super) async fn make(&self, reference: &str) -> anyhow::Result<String> {
        match self {
            ImageStore::Docker(docker) => image::build(docker, reference).await,
            ImageStore::Daemon(daemon) => {
                let image = image::Image::new(reference)?;
                load(daemon, image.archive(reference)?).await?;
                Ok(image.id())
            }
        }
    }
}

async fn engine_of(host: &Host) -> Result<(Daemon, String), Error> {
    let daemon = Daemon::connect(host).await?;
    let info = daemon.local().info(v1::InfoRequest::default()).await?;
    Ok((daemon, info.into_inner().engine))
}

/// Loads an archive into the engine of a daemon.
async fn load(daemon: &Daemon, bytes: Vec<u8>) -> anyhow::Result<()> {
    let parts = bytes.chunks(PART_BYTES).map(|part| v1::LoadImagesRequest {
        bytes: part.to_owned(),
    });
    let archive = futures_util::stream::iter(parts.collect::<Vec<_>>());
    // An error's message already contains its cause.
    let rejected = |status: Status| anyhow!("{}", Error::from(status));
    let responses = daemon.images().load(archive).await;
    let mut responses = responses.map_err(rejected)?.into_inner();
    while let Some(_progress) = responses.message().await.map_err(rejected)? {}
    Ok(())
}
