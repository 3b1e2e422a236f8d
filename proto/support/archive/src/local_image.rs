//! Finds the blobs of an image, for all its platforms, in an archive of `docker save` or in an OCI archive.
//!
//! The command line uses this to push an image to the cluster, and the daemon to copy one from its engine. Only
//! manifests and configurations are read here. A layer is listed under the digest that the configuration states, and
//! the node that stores it verifies that digest.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::File,
    io::{self, BufReader, Read, Seek},
    os::unix::fs::FileExt,
    path::PathBuf,
    sync::Arc,
};

use muster_types::{
    cluster_image::{CHUNK_BYTES, ImageVariant},
    pin::full_tag,
    placement::Platform,
};
use serde_json::Value;

use crate::{
    ArchiveError, ArchiveFiles, DockerImage, Extent, NAME_ANNOTATIONS,
    compression::{is_compressed, plain},
};

/// Maximum number of indexes and manifests that are read in one archive.
const DOCUMENTS_MAX: usize = 256;
/// Containerd notes under this prefix the registries that an image was pulled from or pushed to.
const SOURCE_ANNOTATION: &str = "containerd.io/distribution.source.";

/// A file in an archive.
#[derive(Clone, Debug)]
pub struct ArchivedFile {
    archive: Arc<File>,
    position: u64,
    pub size: u64,
}

/// One image, collected from one or more archives.
#[derive(Clone, Debug, Default)]
pub struct LocalImage {
    /// One variant for each platform.
    pub variants: Vec<ImageVariant>,
    /// The layers and configurations of all variants, by the digests of their uncompressed content.
    pub blobs: BTreeMap<String, ArchivedFile>,
    /// The digests of its configurations, manifests and indexes. Image stores differ in which of them is the id.
    pub ids: BTreeSet<String>,
    /// The archive says that a registry has the image.
    pub is_in_registry: bool,
}

/// What the indexes on the way to a manifest say about its image, added up from the outermost index inwards.
#[derive(Clone, Default)]
struct IndexInfo {
    names: Vec<String>,
    digests: Vec<String>,
    is_in_registry: bool,
}

/// The image for one platform, with the paths of its files in the archive.
struct ListedImage {
    info: IndexInfo,
    config: PathBuf,
    layers: Vec<PathBuf>,
}

impl ArchivedFile {
    /// Returns a file that is in no archive.
    pub fn whole(file: File) -> io::Result<Self> {
        Ok(Self {
            size: file.metadata()?.len(),
            archive: Arc::new(file),
            position: 0,
        })
    }

    /// Returns a reader with a position of its own, so the files of one archive can be read at the same time.
    pub fn open(&self) -> io::Result<impl Read + use<>> {
        let reader = PositionedReader {
            file: Arc::clone(&self.archive),
            position: self.position,
        };
        Ok(reader.take(self.size))
    }
}

struct PositionedReader {
    file: Arc<File>,
    position: u64,
}

impl Read for PositionedReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.file.read_at(buffer, self.position)?;
        self.position += count as u64;
        Ok(count)
    }
}

fn decompressed<'a>(input: impl Read + 'a) -> io::Result<Box<dyn Read + 'a>> {
    plain(BufReader::with_capacity(CHUNK_BYTES, input))
}

/// Returns a seekable, uncompressed file. If the input is compressed or a pipe, that is a temporary copy.
fn seekable(mut file: File) -> io::Result<File> {
    let mut start = [0; 4];
    if file.read_at(&mut start, 0).is_err() || is_compressed(&start) {
        let mut copy = tempfile::tempfile()?;
        io::copy(&mut decompressed(file)?, &mut copy)?;
        file = copy;
    }
    file.rewind()?;
    Ok(file)
}

/// Returns a JSON string, or an empty one for any other value.
fn string(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

/// Returns the elements of a JSON array, or none for any other value.
fn items(value: &Value) -> std::slice::Iter<'_, Value> {
    value.as_array().map_or(&[][..], Vec::as_slice).iter()
}

impl IndexInfo {
    /// Returns this information together with that of one more entry of an index.
    fn with_entry(&self, entry: &Value) -> Self {
        let mut info = self.clone();
        let annotations = &entry["annotations"];
        info.names
            .extend(NAME_ANNOTATIONS.map(|key| string(&annotations[key])));
        info.digests.push(string(&entry["digest"]));
        if let Some(annotations) = annotations.as_object() {
            info.is_in_registry |= annotations
                .keys()
                .any(|key| key.starts_with(SOURCE_ANNOTATION));
        }
        info
    }
}

impl ListedImage {
    fn has_name(&self, name: &str) -> bool {
        self.info
            .names
            .iter()
            .any(|listed_name| full_tag(listed_name) == full_tag(name))
    }
}

fn list_images(files: &mut ArchiveFiles<Arc<File>>) -> Result<Vec<ListedImage>, ArchiveError> {
    // An archive may have both lists. Docker's has only one platform of an image, so the OCI index is preferred.
    if files.has("index.json") {
        list_oci_images(files)
    } else {
        list_docker_images(files)
    }
}

fn list_docker_images(
    files: &mut ArchiveFiles<Arc<File>>,
) -> Result<Vec<ListedImage>, ArchiveError> {
    let entries: Vec<DockerImage> = files.list("manifest.json")?;
    let mut images = Vec::new();
    for entry in entries {
        images.push(ListedImage {
            info: IndexInfo {
                names: entry.repo_tags.unwrap_or_default(),
                ..IndexInfo::default()
            },
            config: entry.config,
            layers: entry.layers.unwrap_or_default(),
        });
    }
    Ok(images)
}

/// Walks the nested indexes of an OCI archive, and returns the images whose files are all in the archive. An index also
/// lists the platforms that were never pulled.
fn list_oci_images(files: &mut ArchiveFiles<Arc<File>>) -> Result<Vec<ListedImage>, ArchiveError> {
    let mut pending = vec![(PathBuf::from("index.json"), IndexInfo::default())];
    let mut images = Vec::new();
    let mut documents_read = 0;
    while let Some((path, info)) = pending.pop() {
        documents_read += 1;
        let document: Value = files.list(path)?;
        for entry in items(&document["manifests"]) {
            // Builders list attestations under the platform `unknown/unknown`.
            if entry["platform"]["os"] == "unknown" || !files.has(blob_path(entry)) {
                continue;
            }
            if documents_read + pending.len() >= DOCUMENTS_MAX {
                let reason =
                    format!("it has more than {DOCUMENTS_MAX} manifests; save only this image");
                return Err(ArchiveError::Invalid(reason));
            }
            pending.push((blob_path(entry), info.with_entry(entry)));
        }
        // An index has no configuration.
        if document["config"].is_null() {
            continue;
        }
        let config = blob_path(&document["config"]);
        let layers: Vec<PathBuf> = items(&document["layers"]).map(blob_path).collect();
        if files.has(&config) && layers.iter().all(|layer| files.has(layer)) {
            images.push(ListedImage {
                info,
                config,
                layers,
            });
        }
    }
    Ok(images)
}

/// Returns the path in an OCI archive of the blob that a descriptor refers to.
fn blob_path(descriptor: &Value) -> PathBuf {
    let digest = string(&descriptor["digest"]);
    PathBuf::from(format!("blobs/{}", digest.replace(':', "/")))
}

fn invalid(reason: &str) -> ArchiveError {
    ArchiveError::Invalid(reason.to_owned())
}

fn digest_of(bytes: &[u8]) -> String {
    let digest = ring::digest::digest(&ring::digest::SHA256, bytes);
    let digits = digest.as_ref().iter().map(|byte| format!("{byte:02x}"));
    format!("sha256:{}", digits.collect::<String>())
}

impl LocalImage {
    /// Returns the digests of its configurations, by which the cluster knows an image.
    #[must_use]
    pub fn configs(&self) -> Vec<String> {
        self.variants
            .iter()
            .map(|variant| variant.config.clone())
            .collect()
    }

    /// Adds the platforms of the archive's only image, or of the one with this name.
    pub fn add(&mut self, archive: File, name: &str) -> Result<(), ArchiveError> {
        let archive = Arc::new(seekable(archive)?);
        if archive.metadata()?.len() < size_of::<tar::Header>() as u64 {
            return Err(invalid("it is empty, or no tar file"));
        }
        let mut files = ArchiveFiles::read(Arc::clone(&archive))?;
        let mut images = list_images(&mut files)?;
        if images.iter().any(|image| image.has_name(name)) {
            images.retain(|image| image.has_name(name));
        }
        if images.is_empty() {
            return Err(invalid("it has no complete image"));
        }
        for image in images {
            self.add_variant(&archive, &mut files, image)?;
        }
        Ok(())
    }

    /// Adds the platforms of another image.
    pub fn merge(&mut self, other: Self) -> Result<(), ArchiveError> {
        for variant in other.variants {
            self.insert_variant(variant)?;
        }
        self.blobs.extend(other.blobs);
        self.ids.extend(other.ids);
        self.is_in_registry |= other.is_in_registry;
        Ok(())
    }

    fn insert_variant(&mut self, variant: ImageVariant) -> Result<(), ArchiveError> {
        if self.variants.contains(&variant) {
            return Ok(());
        }
        if self
            .variants
            .iter()
            .any(|existing| existing.platform == variant.platform)
        {
            return Err(invalid("there are several images for one platform"));
        }
        self.variants.push(variant);
        Ok(())
    }

    /// Adds the image for one platform. An archive may list the same image several times, which is no error.
    fn add_variant(
        &mut self,
        archive: &Arc<File>,
        files: &mut ArchiveFiles<Arc<File>>,
        image: ListedImage,
    ) -> Result<(), ArchiveError> {
        let config_bytes = files.document(&image.config)?;
        let config_digest = digest_of(&config_bytes);
        let config: Value = serde_json::from_slice(&config_bytes)
            .map_err(|_| invalid("its configuration is no JSON"))?;
        self.ids.extend(image.info.digests);
        self.ids.insert(config_digest.clone());
        self.is_in_registry |= image.info.is_in_registry;
        let variant = ImageVariant {
            platform: Platform {
                os: string(&config["os"]),
                architecture: string(&config["architecture"]),
            },
            config: config_digest,
            layers: items(&config["rootfs"]["diff_ids"]).map(string).collect(),
        };
        if self.variants.contains(&variant) {
            return Ok(());
        }
        if variant.layers.len() != image.layers.len() {
            return Err(invalid("its layers differ from those of its configuration"));
        }
        let layers = variant.layers.iter().zip(&image.layers);
        for (digest, path) in layers.chain([(&variant.config, &image.config)]) {
            let Extent { position, size } = files.place(path)?;
            let file = ArchivedFile {
                archive: Arc::clone(archive),
                position,
                size,
            };
            self.blobs.insert(digest.clone(), file);
        }
        self.insert_variant(variant)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn readers_of_one_archive_keep_their_own_positions() {
        let archive = tempfile::tempfile().unwrap();
        archive.write_all_at(b"layer", 0).unwrap();
        let file = ArchivedFile::whole(archive).unwrap();
        let readers = [file.open().unwrap(), file.open().unwrap()];
        for reader in readers {
            assert_eq!(io::read_to_string(reader).unwrap(), "layer");
        }
    }

    /// Each tool has built `app:1` from `FROM scratch`, `COPY v /v` and `CMD ["/v"]`, and has exported it.
    #[test]
    fn the_archive_of_each_tool_is_read() {
        for (tool, architectures, is_in_registry) in [
            ("buildah", "amd64", false),
            ("buildah-platforms", "amd64 arm64", false),
            ("docker-20.10", "amd64", false),
            ("docker-28", "amd64", false),
            ("docker-28-containerd", "amd64", false),
            ("docker-28-containerd-platforms", "amd64 arm64", false),
            ("docker-28-containerd-pulled", "amd64", true),
        ] {
            let path = format!("{}/samples/{tool}.tar.gz", env!("CARGO_MANIFEST_DIR"));
            let mut image = LocalImage::default();
            let added = image.add(File::open(path).unwrap(), "app:1");
            added.unwrap_or_else(|error| panic!("{tool}: {error}"));
            let found: BTreeSet<_> = image
                .variants
                .iter()
                .map(|one| &*one.platform.architecture)
                .collect();
            assert_eq!(found, architectures.split(' ').collect(), "{tool}");
            assert_eq!(image.is_in_registry, is_in_registry, "{tool}");
            for (digest, file) in &image.blobs {
                let mut content = Vec::new();
                let mut reader = decompressed(file.open().unwrap()).unwrap();
                reader.read_to_end(&mut content).unwrap();
                assert_eq!(&digest_of(&content), digest, "{tool}");
            }
        }
    }
}
