//! Pushes the images that a service names, if this machine has built them and some node or a backup store lacks them.

use std::collections::BTreeSet;

use muster_archive::LocalImage;
use muster_proto::v1::{self, locate_images_response::Location};
use muster_types::{pin::full_tag, registry::Registry};
use tonic::Code;

use super::{
    builder::{ImageBuilder, ImageOrigin},
    export_cache::ExportCache,
    push,
};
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
    let names: BTreeSet<_> = names
        .into_iter()
        .filter(is_local)
        .map(str::to_owned)
        .collect();
    let builders = ImageBuilder::installed(context.environment);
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
    for (name, mut known) in located {
        // The copies in the nodes' engines are lost with the hosts.
        let common_id = if known.has_store {
            known.common_id.take()
        } else {
            known.common_id.clone()
        };
        let common_id = common_id.filter(|_| known.configs.is_empty());
        // This host is a node, so it has the same image as the others.
        let is_node = common_id
            .as_ref()
            .is_some_and(|id| id.is_empty() || context.host.socket().is_some());
        if is_node && !known.has_store {
            continue;
        }
        for builder in &builders {
            let Some(id) = builder.id(&name).await else {
                continue;
            };
            match share(builder, (&name, &id), &known, daemon, context).await {
                // The nodes need no push, so its failure must not keep a release from them.
                Err(_) if is_node || common_id.as_ref() == Some(&id) => {
                    context.out.note(format_args!(
                        "image {name} is not pushed; the nodes have it, and backups copy it from a \
                         manager"
                    ));
                }
                shared => shared?,
            }
            break;
        }
    }
    Ok(())
}

/// Fails unless the cluster has the images, so no node pulls them. Pushes those that this machine has built. One that
/// it has pulled would take its name from the registry for all stacks, which is for `image push` to decide.
pub(crate) async fn require(
    names: Vec<String>,
    daemon: &Daemon,
    context: &mut Context<'_>,
) -> Result<(), Error> {
    if names.is_empty() {
        return Ok(());
    }
    for (name, mut known) in locate(daemon, names.clone()).await? {
        // A node that joins later would pull it.
        known.common_id = None;
        for builder in ImageBuilder::installed(context.environment) {
            if let Some(id) = builder.id(&name).await {
                share(&builder, (&name, &id), &known, daemon, context).await?;
                break;
            }
        }
    }
    let located = locate(daemon, names).await?;
    let missing = located.iter().filter(|(_, known)| known.configs.is_empty());
    let lines: Vec<_> = missing.map(|(name, _)| {
        format!(
            "image {name} has pull_policy: never, and is not among the cluster's images; build it here, or run \
             `muster image push {name}`"
        )
    }).collect();
    if lines.is_empty() {
        return Ok(());
    }
    Err(Error::Failed(format!(
        "nothing was deployed: {}",
        lines.join("\n")
    )))
}

/// Pushes the builder's image if it differs from the cluster's, was built here, and is the newer one.
async fn share(
    builder: &ImageBuilder,
    (name, id): (&str, &str),
    known: &Location,
    daemon: &Daemon,
    context: &mut Context<'_>,
) -> Result<(), Error> {
    if has(known, &[id.to_owned()]) {
        return Ok(());
    }
    // Last week's build on this machine must not replace a colleague's push.
    let is_newer =
        known.configs.is_empty() || builder.built_at(name).await > pushed_at(daemon, name).await?;
    let mut image = LocalImage::default();
    let (configs, is_built) = match builder.origin(name, id).await {
        ImageOrigin::Built => (vec![id.to_owned()], true),
        ImageOrigin::Registry => (vec![id.to_owned()], false),
        ImageOrigin::Unknown => {
            let cache = ExportCache::new(context.environment);
            // An image that would be pushed is exported in any case.
            match cache
                .get(id)
                .filter(|seen| seen.is_in_registry || !is_newer || has(known, &seen.configs))
            {
                Some(seen) => (seen.configs, !seen.is_in_registry),
                None => {
                    context.out.note(format_args!(
                        "inspecting image {name}, which {} has on this machine",
                        builder.name
                    ));
                    match builder.save(name, &mut image).await {
                        // The nodes may well get it from its registry.
                        Err(error) if known.configs.is_empty() || !is_newer => {
                            context.out.warn(&[format!(
                                "image {name} is not shared with the cluster: {error}"
                            )]);
                            return Ok(());
                        }
                        saved => saved?,
                    }
                    cache.insert(id, &image);
                    (image.configs(), !image.is_in_registry)
                }
            }
        }
    };
    if has(known, &configs) {
        return Ok(());
    }
    // An image for fewer platforms would not run on some nodes.
    if is_built && is_newer && configs.len() >= known.configs.len() {
        context.out.note(format_args!(
            "sharing image {name}, which {} has on this machine",
            builder.name
        ));
        if image.variants.is_empty() {
            builder.save(name, &mut image).await?;
        }
        push::send(name, &image, daemon, context.out).await?;
    } else if !known.configs.is_empty() {
        context.out.warn(&[format!(
            "the cluster's image {name} is used, and may differ from the one on this machine; \
             `muster image push {name}` replaces it"
        )]);
    }
    Ok(())
}

/// Returns whether the cluster or each of its nodes has the image with these ids, one for each platform.
fn has(known: &Location, ids: &[String]) -> bool {
    if known.configs.is_empty() {
        known.common_id.as_ref().is_some_and(|id| ids.contains(id))
    } else {
        ids.iter().all(|id| known.configs.contains(id))
    }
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
