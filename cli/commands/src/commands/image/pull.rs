//! `muster image pull` makes this host's engine pull an image, shows the progress, and prints the image's id.
//!
//! Credentials from `--with-registry-auth` are sent with this one request, and the cluster does not store them.

use muster_proto::v1::{self, pull_image_response::Message};
use muster_types::{
    parse::{self, ImageReference, ParseError},
    registry::Registry,
};

use crate::{
    commands::registry::auth_flag::docker_credentials,
    context::Context,
    error::Error,
    format::{progress::Progress, text::one_line},
};

/// Pull an image to this host
///
/// Nodes pull the images of their tasks themselves, so this is only needed to have one early. On a
/// manager, the pull uses the cluster's credentials for the registry.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster image pull nginx:1.29
  muster image pull --with-registry-auth ghcr.io/anna/web:1.0")]
pub struct Args {
    /// Pull with your docker login for the image's registry
    ///
    /// The credentials come from the configuration of the docker command on this host. Only this
    /// pull uses them.
    #[arg(long)]
    pub with_registry_auth: bool,
    /// Name of the image
    #[arg(value_name = "IMAGE", value_parser = parse_image)]
    pub image: String,
}

fn parse_image(text: &str) -> Result<String, ParseError> {
    parse::image(text).map(|image: ImageReference| image.to_string())
}

pub async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    let login = if args.with_registry_auth {
        let registry = Registry::of_image(&args.image);
        Some(docker_credentials(&registry, context)?)
    } else {
        None
    };
    let daemon = context.connect().await?;
    let request = v1::PullImageRequest {
        image: args.image,
        login: login.as_ref().map(Into::into),
    };
    let mut responses = daemon.images().pull(request).await?.into_inner();
    let mut progress = Progress::default();
    let outcome = loop {
        match responses.message().await {
            Ok(Some(response)) => match response.message {
                Some(Message::Progress(text)) => progress.show(&text, context.out),
                Some(Message::Id(id)) => break Ok(id),
                None => {}
            },
            Ok(None) => break Err(daemon_stopped()),
            Err(status) => break Err(status.into()),
        }
    };
    progress.end(context.out);
    context.out.line(one_line(&outcome?))
}

/// Returns the error for a stream that closed before its last response.
pub(super) fn daemon_stopped() -> Error {
    Error::Failed(
        "the daemon stopped before it finished; repeat the command once it runs again".to_owned(),
    )
}
