//! Implements [`ImageStore`] for Docker Engine.
//!
//! The engine's images include those that have nothing to do with Muster. An image counts as used if any container
//! has it, except the container of a task that has finished.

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
        check_room, tags_or_id,
    },
};

/// Maximum time for work on whole images. The engine responds to some requests only on completion.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(3600);
/// Maximum time for a registry to describe an image. A person waits for it.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// Size of the chunks in which an archive is sent.
const CHUNK_BYTES: usize = 256 << 10;
/// Name that the engine lists for images without one.
const NO_NAME: &str = "<none>";
/// Words before the name or the id of a loaded image.
const LOADED_PREFIXES: [&str; 2] = ["Loaded image: ", "Loaded image ID: "];
/// Parts of the engine's errors about archives that contain no image. The first two are files that it expects.
const NO_IMAGE_ERRORS: [&str; 4] = [
    "manifest.json",
    "repositories",
    "invalid tar header",
    "unrecognized image format",
];
/// With the containerd store, the engine reports this error as ordinary output, after the image's name.
const UNPACK_ERROR_PREFIX: &str = "Error unpacking image";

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
                exposed_ports: config.exposed_ports.unwrap_or_default(),
                has_health_check: config
                    .healthcheck
                    .and_then(super::inspect::health)
                    .is_some(),
            });
        }
        // Docker Engine cannot read a configuration without pulling the image, so the embedded engine's registry
        // client does it. Nothing is ever pulled into this store.
        let store = embedded::open_images(self.options.dir.join("registry"));
        let store = store.map_err(|error| ExecutorError::Failed(error.to_string()))?;
        embedded::remote_declarations(&store, spec, login).await
    }

    async fn directories(&self) -> Result<Vec<PathBuf>> {
        let info = self.client().await?.info().await;
        Ok(containerd::image_directories(info.map_err(failure::of_engine)?).await)
    }

    async fn load(&self, archive: File, progress: Progress<'_>) -> Result<Vec<String>> {
        let client = self.client().await?.with_timeout(TRANSFER_TIMEOUT);
        progress("loading the archive into Docker Engine".to_owned());
        let options = ImportImageOptions::default();
        let mut responses = client.import_image_stream(options, read_chunks(archive), None);
        let mut names = Vec::new();
        while let Some(response) = responses.next().await {
            let response = response.map_err(|error| load_error(failure::of_engine(error)))?;
            if let Some(line) = &response.stream
                && line.starts_with(UNPACK_ERROR_PREFIX)
            {
                return Err(ExecutorError::Failed(format!(
                    "Docker Engine cannot use the image: {}; check that its disk has room",
                    failure::one_line(line.trim())
                )));
            }
            names.extend(loaded_name(&response));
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
        let client = self.client().await?.with_timeout(TRANSFER_TIMEOUT);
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
        let mut chunks = client.export_image(&held.name);
        while let Some(chunk) = chunks.next().await {
            let chunk = chunk.map_err(failure::of_engine)?;
            archive.write_all(&chunk).await.map_err(unwritable)?;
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
        let pulled = pulled.map_err(image_error)?;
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
        let response = timeout(RESPONSE_TIMEOUT, query).await.map_err(|_elapsed| {
            ResolveError::Unreachable(format!("no response in {} s", RESPONSE_TIMEOUT.as_secs()))
        })?;
        let description = response.map_err(|error| failure::of_registry(image, error))?;
        let descriptor = description.descriptor;
        let platforms = description
            .platforms
            .into_iter()
            .map(|platform| ImagePlatform {
                os: platform.os.unwrap_or_default(),
                architecture: platform.architecture.unwrap_or_default(),
                variant: platform.variant.unwrap_or_default(),
            });
        Ok(RemoteImage {
            digest: descriptor.digest.unwrap_or_default(),
            media_type: descriptor.media_type.unwrap_or_default(),
            size_bytes: u64::try_from(descriptor.size.unwrap_or_default()).unwrap_or_default(),
            platforms: platforms.collect(),
        })
    }

    async fn remove(&self, image: &str) -> Result<Vec<String>> {
        let client = self.client().await?.with_timeout(TRANSFER_TIMEOUT);
        let inspected = client.inspect_image(image).await.map_err(image_error)?;
        let id = inspected.id.unwrap_or_default();
        let tags = inspected.repo_tags.unwrap_or_default();
        let requested_tag = ImageReference::parse(image).tagged();
        // If `image` is none of the tags, it is an id or a digest, which stands for all names.
        let names = match tags.iter().find(|tag| is_same_tag(tag, &requested_tag)) {
            Some(tag) => vec![tag.clone()],
            None if tags.is_empty() => vec![id.clone()],
            None => tags.clone(),
        };
        // The engine would remove all names but the last, and only then reject the request.
        let removes_last_name = names.len() >= tags.len();
        if removes_last_name && used_image_ids(&client).await?.contains(&id) {
            return Err(ExecutorError::Rejected(format!(
                "a container uses image {image}; remove its service first, or see it with \
                 `docker ps --all`"
            )));
        }
        let mut removed = Vec::new();
        for name in &names {
            // Force is needed if containers of finished tasks still have the image. They never run again.
            let options = Some(RemoveImageOptions {
                force: true,
                ..RemoveImageOptions::default()
            });
            let response = client.remove_image(name, options, None).await;
            removed.extend(removed_names(response.map_err(image_error)?, &id));
        }
        Ok(removed)
    }

    async fn prune(&self, all: bool) -> Result<PruneResult> {
        let client = self.client().await?.with_timeout(TRANSFER_TIMEOUT);
        let before = images(&client).await?;
        let only_unnamed = (!all).to_string();
        let options = PruneImagesOptions {
            filters: Some(HashMap::from([("dangling".to_owned(), vec![only_unnamed])])),
        };
        let pruned = client.prune_images(Some(options)).await;
        let pruned = pruned.map_err(failure::of_engine)?;
        let items = pruned.images_deleted.unwrap_or_default();
        let deleted_ids: BTreeSet<String> =
            items.into_iter().filter_map(|item| item.deleted).collect();
        let deleted = before
            .into_iter()
            .filter(|image| deleted_ids.contains(&image.id));
        Ok(PruneResult {
            images: deleted
                .flat_map(|image| tags_or_id(image.tags, image.id))
                .collect(),
            bytes: u64::try_from(pruned.space_reclaimed.unwrap_or_default()).unwrap_or_default(),
        })
    }
}

async fn images(client: &Client) -> Result<Vec<ImageSummary>> {
    let listed = client.list_images(None::<ListImagesOptions>).await;
    let listed = listed.map_err(failure::of_engine)?;
    let used = used_image_ids(client).await?;
    let summaries = listed.into_iter().map(|image| ImageSummary {
        is_used: used.contains(&image.id),
        id: image.id,
        tags: without_placeholders(image.repo_tags),
        digests: without_placeholders(image.repo_digests),
        size_bytes: u64::try_from(image.size).unwrap_or_default(),
        created_ms: u64::try_from(image.created)
            .ok()
            .filter(|seconds| *seconds > 0)
            .map(|seconds| seconds.saturating_mul(1000)),
    });
    Ok(summaries.collect())
}

fn without_placeholders(mut names: Vec<String>) -> Vec<String> {
    names.retain(|name| !name.starts_with(NO_NAME));
    names
}

/// Returns the ids of the images that containers use, except those of tasks that have finished.
async fn used_image_ids(client: &Client) -> Result<BTreeSet<String>> {
    let options = ListContainersOptions {
        all: true,
        ..ListContainersOptions::default()
    };
    let listed = client.list_containers(Some(options)).await;
    let listed = listed.map_err(failure::of_engine)?;
    let in_use = listed
        .into_iter()
        .filter(|container| !is_finished_task(container));
    Ok(in_use.filter_map(|container| container.image_id).collect())
}

fn is_finished_task(container: &ContainerSummary) -> bool {
    super::ownership::is_listed_as_task(container)
        && container.state == Some(ContainerSummaryStateEnum::EXITED)
}

/// Returns the removed tags, and the image's `id` if the image itself was removed. The engine's response also lists
/// the image's digests and layers, which are left out.
fn removed_names(items: Vec<ImageDeleteResponseItem>, id: &str) -> Vec<String> {
    let mut names = Vec::new();
    for item in items {
        if let Some(name) = item.untagged
            && !name.contains('@')
        {
            names.push(name);
        } else if item.deleted.as_deref() == Some(id) {
            names.push(id.to_owned());
        }
    }
    names
}

/// Compares a tag as the engine lists it with one that a user wrote.
fn is_same_tag(listed: &str, written: &str) -> bool {
    let listed = ImageReference::parse(listed);
    let written = ImageReference::parse(written);
    written.digest.is_none() && listed.tag == written.tag && listed.is_of(written.name)
}

fn read_chunks(file: File) -> impl Stream<Item = io::Result<Bytes>> + Send + 'static {
    stream::try_unfold(file, async |mut file| {
        let mut chunk = BytesMut::with_capacity(CHUNK_BYTES);
        let length = file.read_buf(&mut chunk).await?;
        Ok((length > 0).then(|| (chunk.freeze(), file)))
    })
}

/// Returns the name that a response of `load` contains.
fn loaded_name(response: &BuildInfo) -> Option<String> {
    let text = response.stream.as_deref()?.trim();
    let name = LOADED_PREFIXES
        .iter()
        .find_map(|prefix| text.strip_prefix(prefix))?;
    Some(failure::one_line(name))
}

/// Turns the engine's failures that are the archive's fault into rejections that say what to do.
fn load_error(error: ExecutorError) -> ExecutorError {
    match error {
        ExecutorError::Failed(text) if NO_IMAGE_ERRORS.iter().any(|words| text.contains(words)) => {
            no_image(&text)
        }
        ExecutorError::Failed(text) if text.to_lowercase().contains("unexpected eof") => {
            ExecutorError::Rejected(format!(
                "the archive is cut off or damaged: {text}; copy it again"
            ))
        }
        error => error,
    }
}

fn no_image(reason: &str) -> ExecutorError {
    ExecutorError::Rejected(format!(
        "the archive contains no image that Docker Engine can load: {reason}; write one with \
         `docker save --output FILE NAME:TAG`"
    ))
}

fn image_error(error: bollard::errors::Error) -> ExecutorError {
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
            loaded_name(&BuildInfo {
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
        assert!(is_same_tag("web:1.0", "docker.io/library/web:1.0"));
        assert!(!is_same_tag("web:1.0", "web:2.0"));
        assert!(!is_same_tag("web:1.0", "other:1.0"));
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
        assert_eq!(removed_names(response, "sha256:01"), ["web:1", "sha256:01"]);
    }

    #[test]
    fn archives_without_an_image_differ_from_failures() {
        let missing =
            "open /var/lib/docker/tmp/docker-import-1/repositories: no such file or directory";
        let rejected = load_error(ExecutorError::Failed(missing.to_owned()));
        assert!(matches!(rejected, ExecutorError::Rejected(said) if said.contains("`docker save")));
        let busy = load_error(ExecutorError::Failed("no space left on device".to_owned()));
        assert!(matches!(busy, ExecutorError::Failed(_)));
    }
}
