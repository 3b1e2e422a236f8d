//! Finds the blobs of an image, for all its platforms, in an archive of `docker save` or in an OCI archive.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::File,
    io::{self, BufReader, Read, Seek, SeekFrom},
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

const DOCUMENTS_MAX: usize = 256;
/// Containerd notes under this prefix the registries that an image was pulled from or pushed to.
const SOURCE_ANNOTATION: &str = "containerd.io/distribution.source.";

/// A file of an archive. All of them share one offset, so only one is read at a time.
#[derive(Clone, Debug)]
pub struct ArchivedFile {
    archive: Arc<File>,
    position: u64,
    pub size: u64,
}

#[derive(Debug, Default)]
pub struct LocalImage {
    pub variants: Vec<ImageVariant>,
    pub blobs: BTreeMap<String, ArchivedFile>,
    /// The digests of its configurations, manifests and indexes. Image stores differ in which of them is the id.
    pub ids: BTreeSet<String>,
    /// The archive says that a registry has the image.
    pub is_in_registry: bool,
}

/// What the indexes of an archive say about an image.
#[derive(Clone, Default)]
struct IndexEntry {
    names: Vec<String>,
    digests: Vec<String>,
    is_in_registry: bool,
}

/// The paths of one platform's files.
struct ListedImage {
    entry: IndexEntry,
    config: PathBuf,
    layers: Vec<PathBuf>,
}

impl ArchivedFile {
    pub fn open(&self) -> io::Result<impl Read + use<>> {
        let mut file = Arc::clone(&self.archive);
        file.seek(SeekFrom::Start(self.position))?;
        Ok(file.take(self.size))
    }
}

fn decompressed<'a>(input: impl Read + 'a) -> io::Result<Box<dyn Read + 'a>> {
    plain(BufReader::with_capacity(CHUNK_BYTES, input))
}

/// Returns a plain file, which is a temporary copy if the input is compressed or a pipe.
fn seekable(mut file: File) -> io::Result<File> {
    let mut start = [0; 4];
    if file.read_at(&mut start, 0).is_err() || is_compressed(&start) {
        let mut copy = tempfile::tempfile()?;
        io::copy(&mut decompressed(file)?, &mut copy)?;
        file = copy;
    }
    file.rewind().map(|()| file)
}

fn string(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

fn items(value: &Value) -> std::slice::Iter<'_, Value> {
    value.as_array().map_or(&[][..], Vec::as_slice).iter()
}

impl IndexEntry {
    /// Returns the entry of an index's member.
    fn with(&self, member: &Value) -> Self {
        let mut entry = self.clone();
        let annotations = &member["annotations"];
        entry
            .names
            .extend(NAME_ANNOTATIONS.map(|key| string(&annotations[key])));
        entry.digests.push(string(&member["digest"]));
        let mut keys = annotations.as_object().into_iter().flatten();
        entry.is_in_registry |= keys.any(|(key, _)| key.starts_with(SOURCE_ANNOTATION));
        entry
    }
}

fn listed(files: &mut ArchiveFiles<Arc<File>>) -> Result<Vec<ListedImage>, ArchiveError> {
    // Docker's list has only one platform.
    if !files.has("index.json") {
        let rows: Vec<DockerImage> = files.list("manifest.json")?;
        let image = |row: DockerImage| ListedImage {
            entry: IndexEntry {
                names: row.repo_tags.unwrap_or_default(),
                ..IndexEntry::default()
            },
            config: row.config,
            layers: row.layers.unwrap_or_default(),
        };
        return Ok(rows.into_iter().map(image).collect());
    }
    let path = |descriptor: &Value| {
        PathBuf::from(format!(
            "blobs/{}",
            string(&descriptor["digest"]).replace(':', "/")
        ))
    };
    let mut open = vec![(PathBuf::from("index.json"), IndexEntry::default())];
    let mut images = Vec::new();
    let mut read = 0;
    while let Some((file, entry)) = open.pop() {
        read += 1;
        let document: Value = files.list(file)?;
        let members = items(&document["manifests"])
            .filter(|member| member["platform"]["os"] != "unknown" && files.has(path(member)));
        for member in members {
            if read + open.len() >= DOCUMENTS_MAX {
                let wrong =
                    format!("it has more than {DOCUMENTS_MAX} manifests; save only this image");
                return Err(ArchiveError::Invalid(wrong));
            }
            open.push((path(member), entry.with(member)));
        }
        // An index has no configuration.
        if document["config"].is_null() {
            continue;
        }
        let image = ListedImage {
            entry,
            config: path(&document["config"]),
            layers: items(&document["layers"]).map(path).collect(),
        };
        // An index also lists the platforms that were never pulled.
        if image
            .layers
            .iter()
            .chain([&image.config])
            .all(|file| files.has(file))
        {
            images.push(image);
        }
    }
    Ok(images)
}

fn digest_of(bytes: &[u8]) -> String {
    let digest = ring::digest::digest(&ring::digest::SHA256, bytes);
    let digits = digest.as_ref().iter().map(|byte| format!("{byte:02x}"));
    format!("sha256:{}", digits.into_iter().collect::<String>())
}

impl LocalImage {
    /// Returns the digests of its configurations, by which the cluster knows an image.
    #[must_use]
    pub fn configs(&self) -> Vec<String> {
        self.variants.iter().map(|one| one.config.clone()).collect()
    }

    /// Adds the platforms of the archive's only image, or of the one with this name.
    pub fn add(&mut self, archive: File, name: &str) -> Result<(), ArchiveError> {
        let invalid = |why: &str| ArchiveError::Invalid(why.to_owned());
        let archive = Arc::new(seekable(archive)?);
        if archive.metadata()?.len() < size_of::<tar::Header>() as u64 {
            return Err(invalid("it is empty, or no tar file"));
        }
        let mut files = ArchiveFiles::read(Arc::clone(&archive))?;
        let is_named = |image: &ListedImage| {
            image
                .entry
                .names
                .iter()
                .any(|own| full_tag(own) == full_tag(name))
        };
        let (named, others): (Vec<_>, _) = listed(&mut files)?.into_iter().partition(is_named);
        let images = if named.is_empty() { others } else { named };
        if images.is_empty() {
            return Err(invalid("it has no complete image"));
        }
        for image in images {
            let config = files.document(&image.config)?;
            let digest = digest_of(&config);
            let config: Value = serde_json::from_slice(&config)
                .map_err(|_| invalid("its configuration is no JSON"))?;
            self.ids
                .extend(image.entry.digests.into_iter().chain([digest.clone()]));
            self.is_in_registry |= image.entry.is_in_registry;
            let variant = ImageVariant {
                platform: Platform {
                    os: string(&config["os"]),
                    architecture: string(&config["architecture"]),
                },
                config: digest,
                layers: items(&config["rootfs"]["diff_ids"]).map(string).collect(),
            };
            if self.variants.contains(&variant) {
                continue;
            }
            if variant.layers.len() != image.layers.len() {
                return Err(invalid("its layers differ from those of its configuration"));
            }
            if self
                .variants
                .iter()
                .any(|other| other.platform == variant.platform)
            {
                return Err(invalid("there are several images for one platform"));
            }
            let layers = variant.layers.iter().zip(&image.layers);
            for (digest, path) in layers.chain([(&variant.config, &image.config)]) {
                let Extent { position, size } = files.place(path)?;
                let archive = Arc::clone(&archive);
                self.blobs.insert(
                    digest.clone(),
                    ArchivedFile {
                        archive,
                        position,
                        size,
                    },
                );
            }
            self.variants.push(variant);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
