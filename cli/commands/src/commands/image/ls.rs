//! `muster image ls`.

use std::collections::BTreeSet;

use muster_proto::v1;
use muster_types::{show, time::Timestamp};

use crate::{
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
const NONE: &str = "<none>";
const DIGEST: &str = "sha256:";

pub async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    let daemon = context.connect().await?;
    if args.cluster {
        let images = daemon
            .cluster_images()
            .list_cluster_images(v1::ImageNames::default())
            .await?
            .into_inner()
            .images;
        let rows = images
            .into_iter()
            .map(|image| cluster_row(image, args.no_trunc, context.environment.now()));
        return args
            .shape
            .print(&List::new(CLUSTER_COLUMNS, rows.collect()), context.out);
    }
    let mut images = daemon.listed_images().await?;
    images.sort_by(|a, b| (b.created_at, &a.id).cmp(&(a.created_at, &b.id)));
    let now = context.environment.now();
    let rows = images.iter().flat_map(|image| {
        let names = names(image);
        names
            .into_iter()
            .map(move |name| row(image, name, args.no_trunc, now))
    });
    let mut rows: Vec<Vec<String>> = rows.collect();
    if args.shape.quiet {
        // Scripts pass the ids on to other commands.
        let mut seen = BTreeSet::new();
        rows.retain(|row| seen.insert(row[0].clone()));
    }
    args.shape.print(&List::new(COLUMNS, rows), context.out)
}

/// Repository, tag and digest of one line.
struct ImageName<'a> {
    repository: &'a str,
    tag: &'a str,
    digest: &'a str,
}

fn names(image: &v1::Image) -> Vec<ImageName<'_>> {
    let digests: Vec<(&str, &str)> = image
        .digests
        .iter()
        .filter_map(|name| name.split_once('@'))
        .collect();
    let digest_of = |repository| {
        let found = digests.iter().find(|(name, _)| *name == repository);
        found.map_or(NONE, |(_, digest)| digest)
    };
    let tagged = image.tags.iter().map(|name| {
        let (repository, tag) = name.rsplit_once(':').unwrap_or((name, NONE));
        ImageName {
            repository,
            tag,
            digest: digest_of(repository),
        }
    });
    let tagged: Vec<ImageName<'_>> = tagged.collect();
    if !tagged.is_empty() {
        return tagged;
    }
    let (repository, digest) = digests.first().copied().unwrap_or((NONE, NONE));
    vec![ImageName {
        repository,
        tag: NONE,
        digest,
    }]
}

fn row(image: &v1::Image, name: ImageName<'_>, is_full: bool, now: Timestamp) -> Vec<String> {
    let id = if is_full {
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

/// Returns an id as tables show it.
pub(crate) fn short(id: &str) -> String {
    let digits = id.strip_prefix(DIGEST).unwrap_or(id);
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

fn cluster_row(image: v1::ClusterImage, is_full: bool, now: Timestamp) -> Vec<String> {
    let platforms = image
        .variants
        .iter()
        .map(|one| format!("{}/{}", one.os, one.architecture));
    let mut holders: Vec<_> = image
        .holders
        .into_iter()
        .map(|holder| holder.name)
        .collect();
    holders.sort();
    vec![
        image.name,
        if is_full {
            image.digest
        } else {
            short(&image.digest)
        },
        ago(Timestamp::from_millis(image.pushed_at), now),
        show::bytes(image.size_bytes),
        platforms.into_iter().collect::<Vec<_>>().join(","),
        holders.join(","),
        image.services.join(","),
    ]
}
