//! `muster image ls` lists the images of this host's engine, or the cluster's images.
//!
//! The list of this host's images has the columns and the placeholders of `docker image ls`.

use std::collections::BTreeSet;

use muster_proto::v1;
use muster_types::{show, time::Timestamp};

use crate::{
    connect::Daemon,
    context::Context,
    error::Error,
    format::{
        list::{Column, List, ListFlags},
        text::{SHORT_ID_LEN, ago},
    },
};

/// List the images of this host
///
/// An image with several names has a line for each.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster image ls
  muster image ls --format '{{.Repository}}:{{.Tag}} {{.Size}}'")]
pub struct Args {
    #[command(flatten)]
    pub shape: ListFlags,
    /// Show full ids
    #[arg(long)]
    pub no_trunc: bool,

    /// List the images that were pushed to the cluster
    #[arg(long)]
    pub cluster: bool,
}

const COLUMNS: &[Column] = &[
    Column::new("ID", "IMAGE ID"),
    Column::new("Repository", "REPOSITORY"),
    Column::new("Tag", "TAG"),
    Column::new("CreatedSince", "CREATED"),
    Column::new("Size", "SIZE"),
    Column::on_request("Digest", "DIGEST"),
    Column::on_request("CreatedAt", "CREATED AT"),
    Column::on_request("InUse", "IN USE"),
];

/// Docker's text for a name or a tag that an image does not have.
const NO_NAME: &str = "<none>";
const DIGEST_PREFIX: &str = "sha256:";

pub async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    let daemon = context.connect().await?;
    if args.cluster {
        list_cluster_images(&args, &daemon, context).await
    } else {
        list_host_images(&args, &daemon, context).await
    }
}

async fn list_cluster_images(
    args: &Args,
    daemon: &Daemon,
    context: &mut Context<'_>,
) -> Result<(), Error> {
    let request = v1::ImageNames::default();
    let response = daemon.cluster_images().list_cluster_images(request).await?;
    let now = context.environment.now();
    let images = response.into_inner().images;
    let rows = images
        .iter()
        .map(|image| cluster_row(image, args.no_trunc, now));
    let list = List::new(CLUSTER_COLUMNS, rows.collect())
        .with_unix_times("Pushed", images.iter().map(|image| Some(image.pushed_at)))
        .with_bytes("Size", images.iter().map(|image| Some(image.size_bytes)));
    args.shape.print(&list, context.out)
}

async fn list_host_images(
    args: &Args,
    daemon: &Daemon,
    context: &mut Context<'_>,
) -> Result<(), Error> {
    let mut images = daemon.host_images().await?;
    // The newest image comes first.
    images.sort_by(|left, right| {
        let by_age = right.created_at.cmp(&left.created_at);
        by_age.then_with(|| left.id.cmp(&right.id))
    });
    let now = context.environment.now();
    let mut rows = Vec::new();
    let mut listed = Vec::new();
    let mut listed_ids = BTreeSet::new();
    for image in &images {
        for name in image_names(image) {
            // Scripts pass the ids on to other commands, so each id is printed once.
            if args.shape.quiet && !listed_ids.insert(&image.id) {
                continue;
            }
            rows.push(host_row(image, name, args.no_trunc, now));
            listed.push(image);
        }
    }
    let list = List::new(COLUMNS, rows)
        .with_unix_times("CreatedSince", listed.iter().map(|image| image.created_at))
        .with_bytes("Size", listed.iter().map(|image| Some(image.size_bytes)));
    args.shape.print(&list, context.out)
}

/// The repository, tag and digest in one row of the list.
struct ImageName<'a> {
    repository: &'a str,
    tag: &'a str,
    digest: &'a str,
}

/// Returns one name for each tag of the image. An image without tags gets a single name, from its first digest.
fn image_names(image: &v1::Image) -> Vec<ImageName<'_>> {
    // Each pair is a repository, and the image's digest in that repository.
    let digests: Vec<(&str, &str)> = image
        .digests
        .iter()
        .filter_map(|name| name.split_once('@'))
        .collect();
    if image.tags.is_empty() {
        let (repository, digest) = digests.first().copied().unwrap_or((NO_NAME, NO_NAME));
        return vec![ImageName {
            repository,
            tag: NO_NAME,
            digest,
        }];
    }
    let mut names = Vec::new();
    for tagged_name in &image.tags {
        let (repository, tag) = tagged_name
            .rsplit_once(':')
            .unwrap_or((tagged_name, NO_NAME));
        let digest = digests
            .iter()
            .find(|(digest_repository, _)| *digest_repository == repository)
            .map_or(NO_NAME, |(_, digest)| digest);
        names.push(ImageName {
            repository,
            tag,
            digest,
        });
    }
    names
}

fn host_row(
    image: &v1::Image,
    name: ImageName<'_>,
    has_full_id: bool,
    now: Timestamp,
) -> Vec<String> {
    let id = if has_full_id {
        image.id.clone()
    } else {
        short(&image.id)
    };
    let created = image.created_at.map(Timestamp::from_millis);
    vec![
        id,
        name.repository.to_owned(),
        name.tag.to_owned(),
        created.map_or_else(|| "N/A".to_owned(), |created| ago(created, now)),
        show::bytes(image.size_bytes),
        name.digest.to_owned(),
        created.map_or_else(String::new, |created| created.to_string()),
        image.used.to_string(),
    ]
}

/// Returns the first digits of an id or a digest, as tables show it.
pub(crate) fn short(id: &str) -> String {
    let digits = id.strip_prefix(DIGEST_PREFIX).unwrap_or(id);
    digits.chars().take(SHORT_ID_LEN).collect()
}

const CLUSTER_COLUMNS: &[Column] = &[
    Column::new("Name", "NAME"),
    Column::new("Digest", "DIGEST"),
    Column::new("Pushed", "PUSHED"),
    Column::new("Size", "SIZE"),
    Column::new("Platforms", "PLATFORMS"),
    Column::new("Holders", "HOLDERS"),
    Column::new("Services", "SERVICES"),
];

fn cluster_row(image: &v1::ClusterImage, has_full_digest: bool, now: Timestamp) -> Vec<String> {
    let platforms: Vec<_> = image
        .variants
        .iter()
        .map(|variant| format!("{}/{}", variant.os, variant.architecture))
        .collect();
    let mut holders: Vec<_> = image
        .holders
        .iter()
        .map(|holder| holder.name.as_str())
        .collect();
    holders.sort();
    let digest = if has_full_digest {
        image.digest.clone()
    } else {
        short(&image.digest)
    };
    vec![
        image.name.clone(),
        digest,
        ago(Timestamp::from_millis(image.pushed_at), now),
        show::bytes(image.size_bytes),
        platforms.join(","),
        holders.join(","),
        image.services.join(","),
    ]
}
