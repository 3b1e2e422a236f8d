//! The engine's images, for users who load, list and remove them on this host.

use std::{
    collections::{BTreeSet, HashMap},
    io,
    path::PathBuf,
    time::Duration,
};

use async_trait::async_trait;
use bollard::{
    Docker as Client,
    models::{BuildInfo, ContainerSummary, ContainerSummaryStateEnum, ImageDeleteResponseItem},
    query_parameters::{
        ImportImageOptions, ListContainersOptions, ListImagesOptions, PruneImagesOptions,
        RemoveImageOptions,
    },
};
use bytes::{Bytes, BytesMut};
use futures_util::{Stream, StreamExt, stream};
use muster_proto::v1::ImageDeclarations;
use muster_types::{container::ContainerSpec, pin::ResolveError, registry::RegistryCredentials};
use tokio::{
    fs::File,
    io::{AsyncReadExt, AsyncWriteExt},
    time::timeout,
};

use super::{Docker, RegistryAccess, auth, containerd, failure, image, reference::ImageReference};
use crate::executor::{
    ExecutorError, Result, embedded,
    images::{
        ImageExport, ImagePlatform, ImageStore, ImageSummary, Progress, PruneResult, RemoteImage,
        check_room,
    },
};

/// Maximum time for work on whole images. The engine responds to some requests only on completion.
const WORK_MAX: Duration = Duration::from_secs(3600);
/// Maximum time for a registry to describe an image. A person waits for it.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// Size of the parts in which an archive is sent.
const PART_BYTES: usize = 256 << 10;
/// Name that the engine lists for images without one.
const NO_NAME: &str = "<none>";
/// Words before the name or the id of a loaded image.
const LOADED: [&str; 2] = ["Loaded image: ", "Loaded image ID: "];
/// Errors about archives that contain no image. The engine expects these files.
const NO_IMAGE: [&str; 4] = [
    "manifest.json",
    "repositories",
    "invalid tar header",
    "unrecognized image format",
];
/// With the containerd store, the engine reports this error as ordinary output, after the image's name.
const NOT_UNPACKED: &str = "Error unpacking image";

#[async_trait]
impl ImageStore for Docker {
    async fn images(&self) -> Result<Vec<ImageSummary>> {
        images(&self.client().await?).await
    }

    async fn held(&self, spec: &ContainerSpec) -> Result<Option<String>> {
        let held = image::held(&self.client().await?, spec).await?;
        Ok(held.and_then(|local| local.inspected.id))
    }

    async fn declarations(
        &self,
        spec: &ContainerSpec,
        login: Option<&RegistryCredentials>,
    ) -> Result<ImageDeclarations> {
        if let Some(held) = image::held(&self.client().await?, spec).await? {
            let config = held.inspected.config.unwrap_or_default();
            return Ok(ImageDeclarations {
                volumes: config.volumes.unwrap_or_default(),
                has_health_check: config
                    .healthcheck
                    .and_then(super::inspect::health)
                    .is_some(),
            });
        }
        // The engine reads no configuration without a pull. This store stays empty.
        let store = embedded::open_images(self.options.dir.join("registry"));
        let store = store.map_err(|error| ExecutorError::Failed(error.to_string()))?;
        embedded::remote_declarations(&store, spec, login).await
    }

    async fn directories(&self) -> Result<Vec<PathBuf>> {
        let info = self.client().await?.info().await;
        Ok(containerd::image_directories(info.map_err(failure::of_engine)?).await)
    }

    async fn load(&self, archive: File, progress: Progress<'_>) -> Result<Vec<String>> {
        let client = self.client().await?.with_timeout(WORK_MAX);
        progress("loading the archive into Docker Engine".to_owned());
        let options = ImportImageOptions::default();
        let mut responses = client.import_image_stream(options, parts(archive), None);
        let mut names = Vec::new();
        while let Some(response) = responses.next().await {
            let response = response.map_err(|error| of_load(failure::of_engine(error)))?;
            if let Some(line) = response
                .stream
                .as_ref()
                .filter(|line| line.starts_with(NOT_UNPACKED))
            {
                return Err(ExecutorError::Failed(format!(
                    "Docker Engine cannot use the image: {}; check that its disk has room",
                    failure::one_line(line.trim())
                )));
            }
            names.extend(loaded(&response));
        }
        if names.is_empty() {
            Err(no_image("it names none"))
        } else {
            Ok(names)
        }
    }

    async fn export(
        &self,
        spec: &ContainerSpec,
        archive: std::fs::File,
        room: u64,
    ) -> Result<ImageExport> {
        let client = self.client().await?.with_timeout(WORK_MAX);
        let Some(held) = image::held(&client, spec).await? else {
            return Ok(ImageExport::Absent);
        };
        if image::is_in_registry(&client, spec, &held).await {
            return Ok(ImageExport::InRegistry);
        }
        check_room(held.inspected.size.unwrap_or_default().unsigned_abs(), room)?;
        let unwritable =
            |error| ExecutorError::Failed(format!("cannot write its archive: {error}"));
        let mut archive = File::from(archive);
        let mut parts = client.export_image(&held.name);
        while let Some(part) = parts.next().await {
            let part = part.map_err(failure::of_engine)?;
            archive.write_all(&part).await.map_err(unwritable)?;
        }
        archive.flush().await.map_err(unwritable)?;
        Ok(ImageExport::Written)
    }

    async fn pull(
        &self,
        image: &str,
        login: Option<&RegistryCredentials>,
        progress: Progress<'_>,
    ) -> Result<String> {
        let client = self.client().await?;
        let reference = ImageReference::parse(image);
        let version = reference.digest.unwrap_or(reference.tag_or_default());
        let access = login.map_or(RegistryAccess::Anonymous, RegistryAccess::As);
        let source = (reference.name, version);
        image::pull(&client, image, source, &[access], progress).await?;
        let pulled = client.inspect_image(&reference.tagged()).await;
        let pulled = pulled.map_err(of_image)?;
        Ok(pulled.id.unwrap_or_default())
    }

    async fn describe(
        &self,
        image: &str,
        login: Option<&RegistryCredentials>,
    ) -> std::result::Result<RemoteImage, ResolveError> {
        let client = self.client().await;
        let client = client.map_err(|error| ResolveError::Unknown(error.to_string()))?;
        let query = client.inspect_registry_image(image, login.map(auth::credentials));
        let found = timeout(RESPONSE_TIMEOUT, query).await.map_err(|_elapsed| {
            ResolveError::Unreachable(format!("no response in {} s", RESPONSE_TIMEOUT.as_secs()))
        })?;
        let found = found.map_err(|error| failure::of_registry(image, error))?;
        let described = found.descriptor;
        let platforms = found.platforms;
        let platforms = platforms.into_iter().map(|platform| ImagePlatform {
            os: platform.os.unwrap_or_default(),
            architecture: platform.architecture.unwrap_or_default(),
            variant: platform.variant.unwrap_or_default(),
        });
        Ok(RemoteImage {
            digest: described.digest.unwrap_or_default(),
            media_type: described.media_type.unwrap_or_default(),
            size_bytes: u64::try_from(described.size.unwrap_or_default()).unwrap_or_default(),
            platforms: platforms.collect(),
        })
    }

    async fn remove(&self, image: &str) -> Result<Vec<String>> {
        let client = self.client().await?.with_timeout(WORK_MAX);
        let found = client.inspect_image(image).await.map_err(of_image)?;
        let id = found.id.unwrap_or_default();
        let tags = found.repo_tags.unwrap_or_default();
        let named = ImageReference::parse(image).tagged();
        let is_same = |tag: &String| is_same(tag, &named);
        let names = match tags.iter().find(|tag| is_same(tag)) {
            Some(tag) => vec![tag.clone()],
            None if tags.is_empty() => vec![id.clone()],
            None => tags.clone(),
        };
        // The engine would remove all but the last name before it rejects.
        if names.len() >= tags.len() && containers(&client).await?.contains(&id) {
            return Err(ExecutorError::Rejected(format!(
                "a container uses image {image}; remove its service first, or see it with \
                 `docker ps --all`"
            )));
        }
        let mut removed = Vec::new();
        for name in &names {
            // Only containers of finished tasks are left, which never run again.
            let options = Some(RemoveImageOptions {
                force: true,
                ..RemoveImageOptions::default()
            });
            let response = client.remove_image(name, options, None).await;
            removed.extend(shown(response.map_err(of_image)?, &id));
        }
        Ok(removed)
    }

    async fn prune(&self, all: bool) -> Result<PruneResult> {
        let client = self.client().await?.with_timeout(WORK_MAX);
        let before = images(&client).await?;
        let only_unnamed = (!all).to_string();
        let options = PruneImagesOptions {
            filters: Some(HashMap::from([("dangling".to_owned(), vec![only_unnamed])])),
        };
        let pruned = client.prune_images(Some(options)).await;
        let pruned = pruned.map_err(failure::of_engine)?;
        let deleted = pruned.images_deleted.unwrap_or_default();
        let deleted: BTreeSet<String> = deleted.into_iter().filter_map(|one| one.deleted).collect();
        let gone = before.into_iter().filter(|one| deleted.contains(&one.id));
        Ok(PruneResult {
            images: gone
                .flat_map(|one| {
                    if one.tags.is_empty() {
                        vec![one.id]
                    } else {
                        one.tags
                    }
                })
                .collect(),
            bytes: u64::try_from(pruned.space_reclaimed.unwrap_or_default()).unwrap_or_default(),
        })
    }
}

async fn images(client: &Client) -> Result<Vec<ImageSummary>> {
    let listed = client.list_images(None::<ListImagesOptions>).await;
    let listed = listed.map_err(failure::of_engine)?;
    let used = containers(client).await?;
    let named = |mut names: Vec<String>| {
        names.retain(|name| !name.starts_with(NO_NAME));
        names
    };
    let summaries = listed.into_iter().map(|image| ImageSummary {
        is_used: used.contains(&image.id),
        id: image.id,
        tags: named(image.repo_tags),
        digests: named(image.repo_digests),
        size_bytes: u64::try_from(image.size).unwrap_or_default(),
        created_ms: u64::try_from(image.created)
            .ok()
            .filter(|seconds| *seconds > 0)
            .map(|seconds| seconds.saturating_mul(1000)),
    });
    Ok(summaries.collect())
}

/// Returns the ids of the images that containers use, except those of tasks that have finished.
async fn containers(client: &Client) -> Result<BTreeSet<String>> {
    let options = ListContainersOptions {
        all: true,
        ..ListContainersOptions::default()
    };
    let listed = client.list_containers(Some(options)).await;
    let listed = listed.map_err(failure::of_engine)?;
    let is_over = |one: &ContainerSummary| {
        super::ownership::is_listed_as_task(one)
            && one.state == Some(ContainerSummaryStateEnum::EXITED)
    };
    let used = listed.into_iter().filter(|one| !is_over(one));
    Ok(used.filter_map(|one| one.image_id).collect())
}

/// Returns the names and the image among the responses of a removal. The engine also lists the
/// image's digests and layers.
fn shown(removed: Vec<ImageDeleteResponseItem>, id: &str) -> Vec<String> {
    let names = removed.into_iter().filter_map(|one| {
        let name = one.untagged.filter(|name| !name.contains('@'));
        name.or_else(|| one.deleted.filter(|deleted| deleted == id))
    });
    names.collect()
}

/// Compares a tag as the engine lists it with one that a user wrote.
fn is_same(listed: &str, written: &str) -> bool {
    let listed = ImageReference::parse(listed);
    let written = ImageReference::parse(written);
    written.digest.is_none() && listed.tag == written.tag && listed.is_of(written.name)
}

fn parts(file: File) -> impl Stream<Item = io::Result<Bytes>> + Send + 'static {
    stream::try_unfold(file, async |mut file| {
        let mut part = BytesMut::with_capacity(PART_BYTES);
        let length = file.read_buf(&mut part).await?;
        Ok((length > 0).then(|| (part.freeze(), file)))
    })
}

/// Returns the name that a response of `load` contains.
fn loaded(response: &BuildInfo) -> Option<String> {
    let text = response.stream.as_deref()?.trim();
    let name = LOADED.iter().find_map(|words| text.strip_prefix(words))?;
    Some(failure::one_line(name))
}

fn of_load(error: ExecutorError) -> ExecutorError {
    match error {
        ExecutorError::Failed(text) if NO_IMAGE.iter().any(|words| text.contains(words)) => {
            no_image(&text)
        }
        ExecutorError::Failed(text) if text.to_lowercase().contains("unexpected eof") => {
            ExecutorError::Rejected(format!(
                "the archive is cut off or damaged: {text}; copy it again"
            ))
        }
        other => other,
    }
}

fn no_image(why: &str) -> ExecutorError {
    ExecutorError::Rejected(format!(
        "the archive contains no image that Docker Engine can load: {why}; write one with \
         `docker save --output FILE NAME:TAG`"
    ))
}

fn of_image(error: bollard::errors::Error) -> ExecutorError {
    if failure::is_not_found(&error) {
        ExecutorError::Gone
    } else {
        failure::of_engine(error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_read_from_the_engines_responses() {
        let said = |text: &str| {
            loaded(&BuildInfo {
                stream: Some(text.to_owned()),
                ..BuildInfo::default()
            })
        };
        assert_eq!(said("Loaded image: web:1.0\n").as_deref(), Some("web:1.0"));
        assert_eq!(
            said("Loaded image ID: sha256:ab\n").as_deref(),
            Some("sha256:ab")
        );
        assert_eq!(said("The image web:1.0 already exists\n"), None);
    }

    #[test]
    fn a_name_is_recognised_in_its_long_and_short_form() {
        assert!(is_same("web:1.0", "docker.io/library/web:1.0"));
        assert!(!is_same("web:1.0", "web:2.0"));
        assert!(!is_same("web:1.0", "other:1.0"));
    }

    #[test]
    fn a_removal_shows_names_and_the_image() {
        let untagged = |name: &str| ImageDeleteResponseItem {
            untagged: Some(name.to_owned()),
            deleted: None,
        };
        let deleted = |id: &str| ImageDeleteResponseItem {
            untagged: None,
            deleted: Some(id.to_owned()),
        };
        let response = vec![
            untagged("web:1"),
            untagged("web@sha256:aa"),
            deleted("sha256:01"),
            deleted("sha256:02"),
        ];
        assert_eq!(shown(response, "sha256:01"), ["web:1", "sha256:01"]);
    }

    #[test]
    fn archives_without_an_image_differ_from_failures() {
        let missing =
            "open /var/lib/docker/tmp/docker-import-1/repositories: no such file or directory";
        let rejected = of_load(ExecutorError::Failed(missing.to_owned()));
        assert!(matches!(rejected, ExecutorError::Rejected(said) if said.contains("`docker save")));
        let busy = of_load(ExecutorError::Failed("no space left on device".to_owned()));
        assert!(matches!(busy, ExecutorError::Failed(_)));
    }
}
