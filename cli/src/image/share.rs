//! Pushes the images that a service names, if this machine has built them and some node lacks them.

use std::collections::BTreeSet;

use muster_proto::v1::{self, locate_images_response::Location};
use muster_types::{pin::full_tag, registry::Registry};
use tonic::Code;

use super::{archive::LocalImage, builder::ImageBuilder, push};
use crate::{connect::Daemon, context::Context, error::Error};

pub(crate) async fn locate(
    daemon: &Daemon,
    names: Vec<String>,
) -> Result<Vec<(String, Location)>, Error> {
    let found = daemon
        .cluster_images()
        .locate_images(v1::ImageNames {
            names: names.clone(),
        })
        .await?;
    Ok(names
        .into_iter()
        .zip(found.into_inner().locations)
        .collect())
}

pub(crate) async fn local_images<'a>(
    names: impl IntoIterator<Item = &'a str>,
    daemon: &Daemon,
    context: &mut Context<'_>,
) -> Result<(), Error> {
    // A name with a registry must keep following that registry.
    let is_local = |name: &&str| {
        !name.contains('@')
            && (name.starts_with("localhost/")
                || Registry::of_image(name) == Registry::docker_hub())
    };
    let (names, builders): (BTreeSet<_>, _) = (
        names
            .into_iter()
            .filter(is_local)
            .map(str::to_owned)
            .collect(),
        ImageBuilder::installed(context.environment),
    );
    if names.is_empty() || builders.is_empty() {
        return Ok(());
    }
    let located = match locate(daemon, names.into_iter().collect()).await {
        Err(older)
            if matches!(
                older.code(),
                Some(Code::Unimplemented | Code::PermissionDenied)
            ) =>
        {
            return Ok(());
        }
        located => located?,
    };
    for (name, Location { configs, common_id }) in located {
        let common_id = common_id.filter(|_| configs.is_empty());
        // This host is a node, so it has the same image as the others.
        if common_id
            .as_ref()
            .is_some_and(|id| id.is_empty() || context.host.socket().is_some())
        {
            continue;
        }
        for builder in &builders {
            let Some(id) = builder.id(&name).await else {
                continue;
            };
            if configs.contains(&id) || common_id == Some(id) {
                break;
            }
            // Last week's build on this machine must not replace a colleague's push.
            let is_newer = configs.is_empty()
                || configs.len() == 1
                    && builder.created_at(&name).await > pushed_at(daemon, &name).await?;
            if is_newer && builder.has_built(&name).await {
                context.out.note(format_args!(
                    "sharing image {name}, which {} has on this machine",
                    builder.name
                ));
                let mut image = LocalImage::default();
                builder.save(&name, &mut image).await?;
                push::send(&name, &image, daemon, context.out).await?;
            } else if !configs.is_empty() {
                context.out.warn(&[format!("the cluster's image {name} is used, and may differ from the one on this machine; `muster image push {name}` replaces it")]);
            }
            break;
        }
    }
    Ok(())
}

async fn pushed_at(daemon: &Daemon, name: &str) -> Result<Option<u64>, Error> {
    let listed = daemon
        .cluster_images()
        .list_cluster_images(v1::ImageNames::default())
        .await?
        .into_inner()
        .images;
    Ok(listed
        .iter()
        .find(|image| full_tag(&image.name) == full_tag(name))
        .map(|image| image.pushed_at))
}
