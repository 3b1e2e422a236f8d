//! Archives of images in the formats that other tools write.

use std::{
    fs::File,
    io::{Seek, SeekFrom, Write},
};

use muster_lab::require;
use proptest::prelude::*;
use serde_json::{Value, json};
use tar::EntryType;

use super::{
    image::{ImageParts, Layer, gzip, zstd},
    open, silent,
};
use crate::{LoadError, archive::contents, digest};

/// Writes an archive that no other process sees.
pub(super) fn file(bytes: &[u8]) -> File {
    let mut file = tempfile::tempfile().expect("a file");
    file.write_all(bytes).expect("written");
    file.seek(SeekFrom::Start(0)).expect("a position");
    file
}

/// Returns the newest format of `docker save`, which is an OCI archive too.
pub(super) fn docker(images: &[(&str, &ImageParts)]) -> Vec<u8> {
    let mut archive = Layer::new();
    let path = |blob: &[u8]| format!("blobs/sha256/{}", &digest::of(blob)[7..]);
    let mut rows = Vec::new();
    for (tag, image) in images {
        for blob in image.layers.iter().chain([&image.config, &image.manifest]) {
            archive = archive.file(&path(blob), blob);
        }
        let layers: Vec<String> = image.layers.iter().map(|layer| path(layer)).collect();
        let tags = if tag.is_empty() {
            Value::Null
        } else {
            json!([tag])
        };
        rows.push(json!({"Config": path(&image.config), "RepoTags": tags, "Layers": layers}));
    }
    let rows = Value::from(rows).to_string();
    archive.file("manifest.json", rows.as_bytes()).bytes()
}

fn oci(image: &ImageParts, annotations: &Value) -> Vec<u8> {
    let member =
        json!({"digest": digest::of(&image.manifest), "size": 1, "annotations": annotations});
    let index = json!({"schemaVersion": 2, "manifests": [member]}).to_string();
    let mut archive = Layer::new().file("index.json", index.as_bytes());
    for blob in image.layers.iter().chain([&image.config, &image.manifest]) {
        archive = archive.file(&format!("blobs/sha256/{}", &digest::of(blob)[7..]), blob);
    }
    archive.bytes()
}

fn image(content: &str) -> ImageParts {
    let base = Layer::new().file("base", b"base").bytes();
    ImageParts::new(&[base, Layer::new().file("top", content.as_bytes()).bytes()])
}

#[tokio::test]
async fn archives_of_docker_hold_several_images() {
    require!(require::root());
    let one = image("one");
    let two = image("two");
    let archive = docker(&[("web:1", &one), ("", &two)]);
    for bytes in [gzip(&archive), archive] {
        let home = tempfile::tempdir().expect("a directory");
        let store = open(home.path());
        let loaded = store.load(file(&bytes), &silent).await.expect("images");
        assert_eq!(loaded[0].id, one.id());
        assert_eq!(loaded[0].tags, ["web:1"]);
        assert_eq!(loaded[1].id, two.id());
        assert!(loaded[1].tags.is_empty() && loaded[1].digests.is_empty());
        assert_eq!(
            store.find("docker.io/library/web:1").as_ref(),
            Some(&loaded[0])
        );
        assert_eq!(store.images().expect("a list").len(), 2);
    }
}

#[tokio::test]
async fn old_archives_link_to_repeated_layers() {
    require!(require::root());
    let layer = Layer::new().file("a", b"a").bytes();
    let id = digest::of(&layer);
    let config = json!({"rootfs": {"diff_ids": [id, id]}}).to_string();
    let rows = json!([{"Config": "c.json", "RepoTags": ["web:1"], "Layers": ["1/layer.tar", "2/layer.tar"]}]);
    let archive = Layer::new()
        .dir("1/", 0o755)
        .file("1/layer.tar", &layer)
        .link(EntryType::Symlink, "2/layer.tar", "../1/layer.tar")
        .file("c.json", config.as_bytes())
        .file("manifest.json", rows.to_string().as_bytes());
    let home = tempfile::tempdir().expect("a directory");
    let store = open(home.path());
    let loaded = store
        .load(file(&archive.bytes()), &silent)
        .await
        .expect("an image");
    // Overlayfs rejects the same directory twice.
    assert_ne!(loaded[0].layers[0], loaded[0].layers[1]);
}

#[tokio::test]
async fn oci_archives_name_images_in_annotations() {
    require!(require::root());
    for (annotations, tags) in [
        (
            json!({"io.containerd.image.name": "docker.io/library/web:1", "org.opencontainers.image.ref.name": "1"}),
            vec!["web:1"],
        ),
        (
            json!({"org.opencontainers.image.ref.name": "localhost/web:2"}),
            vec!["localhost/web:2"],
        ),
        (
            json!({"org.opencontainers.image.ref.name": "latest"}),
            vec![],
        ),
        (Value::Null, vec![]),
    ] {
        let home = tempfile::tempdir().expect("a directory");
        let store = open(home.path());
        let archive = oci(&image("one"), &annotations);
        let loaded = store.load(file(&archive), &silent).await.expect("an image");
        assert_eq!(loaded[0].tags, tags);
    }
}

#[tokio::test]
async fn bad_archives_say_what_is_missing() {
    let rows = |text: &str| Layer::new().file("manifest.json", text.as_bytes()).bytes();
    for (bytes, words) in [
        (b"text".repeat(1_000), "no tar file"),
        (Layer::new().file("a", b"").bytes(), "no images"),
        (rows("[]"), "no images"),
        (rows("{"), "cannot be read"),
        (
            rows(r#"[{"Config":"../../etc/passwd"}]"#),
            "\"/etc/passwd\" is missing",
        ),
    ] {
        let home = tempfile::tempdir().expect("a directory");
        let store = open(home.path());
        let error = store.load(file(&bytes), &silent).await.expect_err(words);
        assert!(matches!(error, LoadError::Archive(_)), "{error:?}");
        assert!(error.to_string().contains(words), "{words}: {error}");
    }
}

#[tokio::test]
async fn an_archive_that_is_cut_off_anywhere_is_named() {
    let archive = docker(&[("web:1", &image("one"))]);
    let gzip = gzip(&archive);
    let zstd = zstd(&archive);
    // The archive ends with two blocks of zeros, which nobody needs.
    let ends = (0..archive.len() - 1024).step_by(256);
    let plain = ends.map(|end| archive[..end].to_vec());
    let compressed = [&gzip, &zstd].map(|bytes| bytes[..bytes.len() / 2].to_vec());
    let home = tempfile::tempdir().expect("a directory");
    let store = open(home.path());
    for bytes in plain.chain(compressed) {
        let error = store
            .load(file(&bytes), &silent)
            .await
            .expect_err("truncated");
        let text = error.to_string();
        assert_eq!(
            text,
            "the archive is cut off; copy it again",
            "{}",
            bytes.len()
        );
    }
}

/// Adds an image whose list is the largest part of the archive.
fn with_rows(count: usize, config: &[u8]) -> Vec<u8> {
    let row = json!({"Config": "c.json", "RepoTags": null, "Layers": null});
    let rows = Value::from(vec![row; count]).to_string();
    let archive = Layer::new().file("c.json", config);
    archive.file("manifest.json", rows.as_bytes()).bytes()
}

#[test]
fn small_archives_take_little_memory() {
    require!(require::root());
    let name = "n".repeat(1 << 20);
    let mut names = Layer::new();
    for number in 0..20 {
        let path = format!("{number}{}", &name[100..]);
        let fields = [("path", path.as_bytes())];
        names = names.extended(&fields).file("short", b"");
    }
    let mut attributes = Layer::new();
    for _ in 0..3 {
        let value = &name.as_bytes()[..700_000];
        attributes = attributes.extended(&[("SCHILY.xattr.user.a", value)]);
    }
    for (bytes, words) in [
        (names.bytes(), "names of its files are too long"),
        (attributes.file("a", b"").bytes(), "attributes above 1 MiB"),
        (with_rows(20, &[b' '; 7 << 20]), "too large"),
    ] {
        let images = contents::images(std::io::Cursor::new(bytes));
        let error = images.expect_err(words).to_string();
        assert!(error.contains(words), "{words}: {error}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, failure_persistence: None, ..ProptestConfig::default() })]
    #[test]
    fn damaged_archives_are_errors_at_most(
        changes in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..20),
        end in any::<prop::sample::Index>(),
    ) {
        let mut bytes = docker(&[("web:1", &image("one"))]);
        for (place, byte) in changes {
            let place = place.index(bytes.len());
            bytes[place] = byte;
        }
        bytes.truncate(end.index(bytes.len()) + 1);
        let _ = contents::images(std::io::Cursor::new(bytes));
    }
}
