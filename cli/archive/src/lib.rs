//! Finds the blobs of an image, for all its platforms, in an archive of `docker save` or in an OCI archive.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::File,
    io::{self, BufRead, BufReader, Read, Seek, SeekFrom},
    path::{Component, Path},
    sync::Arc,
};

use muster_proto::{digest::digest_of, v1};
use muster_types::{cluster_image::CHUNK_BYTES, pin::full_tag};
use serde_json::Value;

const FILES_MAX: usize = 100_000;
const DOCUMENT_BYTES_MAX: u64 = 8 << 20;
const DOCUMENTS_MAX: usize = 256;
/// Containerd notes under this prefix the registries that an image was pulled from or pushed to.
const SOURCE_ANNOTATION: &str = "containerd.io/distribution.source.";
/// Level 1 of zlib-rs makes data that is compressed already larger.
const COMPRESSION: flate2::Compression = flate2::Compression::new(2);
const GZIP: &[u8] = b"\x1f\x8b";
const ZSTD: &[u8] = b"\x28\xb5\x2f\xfd";

/// A file of an archive. All of them share one offset, so only one is read at a time.
#[derive(Clone, Debug)]
pub struct ArchivedFile {
    archive: Arc<File>,
    position: u64,
    pub size: u64,
}

#[derive(Debug, Default)]
pub struct LocalImage {
    pub variants: Vec<v1::ImageVariant>,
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
    config: String,
    layers: Vec<String>,
}

struct ArchiveIndex(BTreeMap<String, ArchivedFile>);

impl ArchivedFile {
    pub fn open(&self) -> io::Result<impl Read + use<>> {
        let mut file = Arc::clone(&self.archive);
        file.seek(SeekFrom::Start(self.position))?;
        Ok(file.take(self.size))
    }
}

/// Returns a file of an archive as a blob of the cluster, whatever its compression was.
pub fn as_blob<'a>(input: impl Read + 'a) -> io::Result<impl Read + 'a> {
    Ok(flate2::read::GzEncoder::new(
        decompressed(input)?,
        COMPRESSION,
    ))
}

fn decompressed<'a>(input: impl Read + 'a) -> io::Result<Box<dyn Read + 'a>> {
    let mut input = BufReader::with_capacity(CHUNK_BYTES, input);
    Ok(match input.fill_buf()? {
        start if start.starts_with(GZIP) => Box::new(flate2::bufread::MultiGzDecoder::new(input)),
        start if start.starts_with(ZSTD) => {
            Box::new(ruzstd::decoding::StreamingDecoder::new(input).map_err(io::Error::other)?)
        }
        _ => Box::new(input),
    })
}

/// Returns a plain file, which is a temporary copy if the input is compressed or a pipe.
fn seekable(mut file: File) -> io::Result<File> {
    let mut start = [0; 4];
    if std::os::unix::fs::FileExt::read_at(&file, &mut start, 0).is_err()
        || start.starts_with(GZIP)
        || start == ZSTD
    {
        let mut copy = tempfile::tempfile()?;
        io::copy(&mut decompressed(file)?, &mut copy)?;
        file = copy;
    }
    file.rewind().map(|()| file)
}

fn normal(path: &Path) -> String {
    let mut parts = Vec::new();
    for part in path.components() {
        match part {
            Component::Normal(name) => parts.push(name.to_string_lossy()),
            Component::ParentDir => _ = parts.pop(),
            _ => {}
        }
    }
    parts.join("/")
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
        let (mut entry, annotations) = (self.clone(), &member["annotations"]);
        let names = [
            "io.containerd.image.name",
            "org.opencontainers.image.ref.name",
        ];
        entry
            .names
            .extend(names.map(|key| string(&annotations[key])));
        entry.digests.push(string(&member["digest"]));
        let mut keys = annotations.as_object().into_iter().flatten();
        entry.is_in_registry |= keys.any(|(key, _)| key.starts_with(SOURCE_ANNOTATION));
        entry
    }
}

impl ArchiveIndex {
    fn read(file: File) -> io::Result<Self> {
        let (archive, mut files, mut links) =
            (Arc::new(seekable(file)?), BTreeMap::new(), Vec::new());
        let length = archive.metadata()?.len();
        for entry in tar::Archive::new(&*archive)
            .entries_with_seek()?
            .take(FILES_MAX)
        {
            // The library's message quotes the bytes.
            let entry = entry.map_err(|_| io::Error::other("it is damaged, or no tar file"))?;
            let (path, position, size) = (entry.path()?, entry.raw_file_position(), entry.size());
            match entry.link_name()? {
                _ if position.saturating_add(size) > length => {
                    return Err(io::Error::other("it is cut off"));
                }
                Some(target) if entry.header().entry_type().is_symlink() => {
                    links.push((normal(&path), normal(&path.with_file_name("").join(target))))
                }
                Some(target) => links.push((normal(&path), normal(&target))),
                None if entry.header().entry_type().is_dir() => {}
                None => {
                    _ = files.insert(
                        normal(&path),
                        ArchivedFile {
                            archive: Arc::clone(&archive),
                            position,
                            size,
                        },
                    )
                }
            }
        }
        for (link, target) in links {
            files.extend(files.get(&target).cloned().map(|file| (link, file)));
        }
        Ok(Self(files))
    }

    fn file(&self, path: &str) -> io::Result<&ArchivedFile> {
        self.0
            .get(&normal(Path::new(path)))
            .ok_or_else(|| io::Error::other(format!("it lacks the file {path:?}")))
    }

    /// Returns the document and its digest.
    fn document(&self, path: &str) -> io::Result<(Value, String)> {
        let mut bytes = Vec::new();
        self.file(path)?
            .open()?
            .take(DOCUMENT_BYTES_MAX)
            .read_to_end(&mut bytes)?;
        Ok((
            serde_json::from_slice(&bytes)?,
            format!("sha256:{}", digest_of(&bytes)),
        ))
    }

    fn images(&self) -> io::Result<Vec<ListedImage>> {
        // Docker's list has only one platform.
        if self.file("index.json").is_err() {
            let row = |row: &Value| ListedImage {
                entry: IndexEntry {
                    names: items(&row["RepoTags"]).map(string).collect(),
                    ..IndexEntry::default()
                },
                config: string(&row["Config"]),
                layers: items(&row["Layers"]).map(string).collect(),
            };
            return Ok(items(&self.document("manifest.json")?.0)
                .take(DOCUMENTS_MAX)
                .map(row)
                .collect());
        }
        let path = |descriptor: &Value| {
            format!("blobs/{}", string(&descriptor["digest"]).replace(':', "/"))
        };
        let (mut open, mut images) = (
            vec![("index.json".to_owned(), IndexEntry::default())],
            Vec::new(),
        );
        for _ in 0..DOCUMENTS_MAX {
            let Some((file, entry)) = open.pop() else {
                break;
            };
            let document = self.document(&file)?.0;
            for member in items(&document["manifests"])
                .take(DOCUMENTS_MAX)
                .filter(|member| {
                    member["platform"]["os"] != "unknown" && self.file(&path(member)).is_ok()
                })
            {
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
                .all(|file| self.file(file).is_ok())
            {
                images.push(image);
            }
        }
        Ok(images)
    }
}

impl LocalImage {
    /// Returns the digests of its configurations, by which the cluster knows an image.
    #[must_use]
    pub fn configs(&self) -> Vec<String> {
        self.variants.iter().map(|one| one.config.clone()).collect()
    }

    /// Adds the platforms of the archive's only image, or of the one with this name.
    pub fn add(&mut self, archive: File, name: &str) -> io::Result<()> {
        let index = ArchiveIndex::read(archive)?;
        let (named, others): (Vec<_>, _) = index.images()?.into_iter().partition(|image| {
            image
                .entry
                .names
                .iter()
                .any(|own| full_tag(own) == full_tag(name))
        });
        let images = if named.is_empty() { others } else { named };
        if images.is_empty() {
            return Err(io::Error::other("it has no complete image"));
        }
        for image in images {
            let (config, digest) = index.document(&image.config)?;
            self.ids
                .extend(image.entry.digests.into_iter().chain([digest.clone()]));
            self.is_in_registry |= image.entry.is_in_registry;
            let variant = v1::ImageVariant {
                os: string(&config["os"]),
                architecture: string(&config["architecture"]),
                config: digest,
                layers: items(&config["rootfs"]["diff_ids"]).map(string).collect(),
            };
            if self.variants.contains(&variant) {
                continue;
            }
            if variant.layers.len() != image.layers.len() {
                return Err(io::Error::other(
                    "its layers differ from those of its configuration",
                ));
            }
            if self.variants.iter().any(|other| {
                (&other.os, &other.architecture) == (&variant.os, &variant.architecture)
            }) {
                return Err(io::Error::other(
                    "there are several images for one platform",
                ));
            }
            for (digest, path) in variant
                .layers
                .iter()
                .zip(&image.layers)
                .chain([(&variant.config, &image.config)])
            {
                self.blobs.insert(digest.clone(), index.file(path)?.clone());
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
            let found = BTreeSet::from_iter(image.variants.iter().map(|one| &*one.architecture));
            assert_eq!(found, architectures.split(' ').collect(), "{tool}");
            assert_eq!(image.is_in_registry, is_in_registry, "{tool}");
            for (digest, file) in &image.blobs {
                let mut content = Vec::new();
                let mut reader = decompressed(file.open().unwrap()).unwrap();
                reader.read_to_end(&mut content).unwrap();
                assert_eq!(&format!("sha256:{}", digest_of(&content)), digest, "{tool}");
            }
        }
    }
}
