//! Layers, good and hostile, and the directories that become of them.

use std::{
    fs,
    os::unix::fs::{FileTypeExt, MetadataExt, PermissionsExt},
    path::{Path, PathBuf},
};

use muster_archive::entries::TarEntries;
use muster_lab::require;
use proptest::prelude::*;
use rustix::fs::{getxattr, lgetxattr};
use tar::EntryType;

use super::{
    archive::{docker, file},
    image::{ImageParts, Layer},
    open, silent,
};
use crate::{ContentError, LoadError, Store};

/// Loads an image and returns the directories of its layers, lowest first.
async fn unpack(store: &Store, layers: Vec<Layer>) -> Result<Vec<PathBuf>, LoadError> {
    let layers: Vec<Vec<u8>> = layers.into_iter().map(Layer::bytes).collect();
    let archive = docker(&[("web:1", &ImageParts::new(&layers))]);
    let image = store.load(file(&archive), &silent).await?.remove(0);
    let dirs = image.layers.iter().rev();
    Ok(dirs.map(|name| store.layers().join(name)).collect())
}

async fn unpack_one(home: &Path, layer: Layer) -> Result<PathBuf, LoadError> {
    Ok(unpack(&open(home), vec![layer]).await?.remove(0))
}

fn is_opaque(dir: &Path) -> bool {
    let mut value = [0; 1];
    getxattr(dir, "trusted.overlay.opaque", &mut value[..]).is_ok()
}

fn is_whiteout(path: &Path) -> bool {
    let there = fs::symlink_metadata(path).expect("a whiteout");
    there.file_type().is_char_device() && there.rdev() == 0
}

#[tokio::test]
async fn empty_numbers_are_zero() {
    require!(require::root());
    let home = tempfile::tempdir().expect("a directory");
    let empty = |header: &mut tar::Header| {
        let fields = header.as_old_mut();
        fields.uid = [0; 8];
        fields.gid = [b' '; 8];
        fields.mtime = [0; 12];
    };
    let layer = Layer::new().add(EntryType::Regular, "run", empty, b"program");
    let dir = unpack_one(home.path(), layer).await.expect("unpacked");
    let run = fs::metadata(dir.join("run")).expect("a file");
    assert_eq!((run.uid(), run.gid(), run.mtime()), (0, 0, 0));
}

#[tokio::test]
async fn files_keep_owner_mode_time_and_attributes() {
    require!(require::root());
    let home = tempfile::tempdir().expect("a directory");
    let capability = [
        1, 0, 0, 2, b'\n', b'\n', 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0,
    ];
    let long = format!("a/{}", "n".repeat(200));
    let layer = Layer::new()
        .dir("a/", 0o1777)
        .entry(EntryType::Regular, "a/run", 0o4755, b"program")
        .extended(&[
            ("SCHILY.xattr.security.capability", &capability),
            ("mtime", b"5.25"),
        ])
        .entry(EntryType::Regular, "a/ping", 0o755, b"program")
        .extended(&[
            ("path", long.as_bytes()),
            ("SCHILY.xattr.trusted.overlay.redirect", b"/"),
        ])
        .file("short", b"")
        .link(EntryType::Link, "a/same", "a/run")
        .link(EntryType::Symlink, "a/link", "/nowhere")
        .entry(EntryType::Fifo, "a/pipe", 0o600, b"")
        .entry(EntryType::Char, "a/null", 0o666, b"");
    let root = unpack_one(home.path(), layer).await.expect("a layer");
    let stat = |path: &str| fs::symlink_metadata(root.join(path)).expect("a file");
    assert_eq!(stat("").mode() & 0o7777, 0o755);
    let run = stat("a/run");
    assert_eq!((run.uid(), run.gid(), run.mode() & 0o7777), (7, 8, 0o4755));
    assert_eq!(
        (run.mtime(), run.ino()),
        (1_000_000_000, stat("a/same").ino())
    );
    assert_eq!(
        (stat("a/ping").mtime(), stat("a/ping").mtime_nsec()),
        (5, 250_000_000)
    );
    assert_eq!(
        (stat("a").mode() & 0o7777, stat("a").mtime()),
        (0o1777, 1_000_000_000)
    );
    assert_eq!(
        fs::read_link(root.join("a/link")).expect("a link"),
        Path::new("/nowhere")
    );
    assert!(stat("a/pipe").file_type().is_fifo() && !root.join("a/null").exists());
    let mut value = [0; 32];
    let length = getxattr(root.join("a/ping"), "security.capability", &mut value[..]);
    assert_eq!(&value[..length.expect("capabilities")], capability);
    assert!(lgetxattr(root.join(long), "trusted.overlay.redirect", &mut value[..]).is_err());
}

#[tokio::test]
async fn removed_files_become_whiteouts() {
    require!(require::root());
    let home = tempfile::tempdir().expect("a directory");
    let layer = Layer::new()
        .file("a/.wh.old", b"")
        .dir("kept/", 0o755)
        .file("kept/.wh..wh..opq", b"")
        .file(".wh.first", b"")
        .file("first/new", b"")
        .file("second/new", b"")
        .file(".wh.second", b"")
        .file(".wh.file", b"")
        .file("file", b"new")
        .file(".wh..wh.plnk", b"");
    let root = unpack_one(home.path(), layer).await.expect("a layer");
    assert!(is_whiteout(&root.join("a/old")));
    for dir in ["kept", "first", "second"] {
        assert!(is_opaque(&root.join(dir)), "{dir}");
    }
    assert!(!is_opaque(&root.join("a")));
    assert_eq!(fs::read(root.join("file")).expect("a file"), b"new");
    assert_eq!(fs::read_dir(&root).expect("a directory").count(), 5);
}

#[tokio::test]
async fn unlisted_directories_look_like_those_below() {
    require!(require::root());
    let home = tempfile::tempdir().expect("a directory");
    let store = open(home.path());
    let below = Layer::new()
        .dir("./", 0o700)
        .dir("tmp/", 0o1777)
        .dir("gone/", 0o1777)
        .dir("out/", 0o1777)
        .dir("sub/", 0o700)
        .dir("sub/sub/", 0o711);
    let middle = Layer::new().file(".wh.gone", b"").file("sub/file", b"");
    // A link must not lead the search out of the layer.
    let middle = middle.link(EntryType::Symlink, "out", "/etc");
    let top = Layer::new()
        .file("tmp/a", b"")
        .file("gone/a", b"")
        .file("out/a", b"")
        .file("sub/sub/a", b"")
        .file("new/a", b"");
    let layers = unpack(&store, vec![below, middle, top])
        .await
        .expect("layers");
    let mode = |path: &str| {
        let there = fs::metadata(layers[2].join(path)).expect("a directory");
        (there.mode() & 0o7777, there.uid())
    };
    assert_eq!(mode(""), (0o700, 7));
    assert_eq!(mode("tmp"), (0o1777, 7));
    assert_eq!((mode("sub"), mode("sub/sub")), ((0o700, 7), (0o711, 7)));
    for fresh in ["gone", "out", "new"] {
        assert_eq!(mode(fresh), (0o755, 0), "{fresh}");
    }
}

#[tokio::test]
async fn nothing_leaves_the_directory_of_a_layer() {
    require!(require::root());
    let home = tempfile::tempdir().expect("a directory");
    let outside = home.path().join("outside");
    fs::create_dir(&outside).expect("a directory");
    fs::write(outside.join("secret"), "secret").expect("a file");
    let target = outside.to_str().expect("UTF-8");
    let inside = |path: &str| format!("{}/{path}", &target[1..]);
    for layer in [
        Layer::new().file("../../../../../../../../x", b"x"),
        Layer::new().file(&format!("{target}/x"), b"x"),
        Layer::new()
            .dir(&inside(""), 0o755)
            .link(EntryType::Symlink, "l", target)
            .file("l/x", b"x"),
        Layer::new()
            .link(EntryType::Symlink, "l", "../../../../../..")
            .file(&format!("l/{}", inside("x")), b"x"),
        Layer::new().link(EntryType::Link, "l", &format!("{target}/secret")),
        Layer::new().link(EntryType::Link, "l", "../../../outside/secret"),
        Layer::new().link(EntryType::Symlink, "x", target).entry(
            EntryType::Directory,
            "x",
            0o777,
            b"",
        ),
        Layer::new().file(".wh..", b""),
        Layer::new().file(".wh...", b""),
    ] {
        let store = tempfile::tempdir_in(home.path()).expect("a directory");
        let _ = unpack_one(store.path(), layer).await;
        let names = fs::read_dir(&outside).expect("a directory").count();
        assert_eq!(names, 1);
        let mode = fs::metadata(&outside)
            .expect("a directory")
            .permissions()
            .mode();
        assert_eq!(mode & 0o777, 0o755);
    }
}

#[tokio::test]
async fn hostile_layers_fail_with_a_message() {
    require!(require::root());
    let endless = |kind| Layer::new().add(kind, "x", |header| header.set_size(1 << 40), b"");
    for (layer, words) in [
        (endless(EntryType::GNULongName), "above 1 MiB"),
        (endless(EntryType::XHeader), "above 1 MiB"),
        (endless(EntryType::Regular), "unexpected end of file"),
        (endless(EntryType::GNUSparse), "sparse file"),
        (Layer::new().file("a", b"").file("a/b", b""), "\"a/b\""),
        (Layer::new().link(EntryType::Link, "a", "b"), "\"a\""),
        (
            Layer::new()
                .link(EntryType::Symlink, "a", "a")
                .file("a/b", b""),
            "\"a/b\"",
        ),
    ] {
        let home = tempfile::tempdir().expect("a directory");
        let error = unpack_one(home.path(), layer).await.expect_err(words);
        let is_damage = matches!(error, LoadError::Content(ContentError::Damaged(_)));
        assert!(
            is_damage && error.to_string().contains(words),
            "{words}: {error}"
        );
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 500, failure_persistence: None, ..ProptestConfig::default() })]
    #[test]
    fn damaged_layers_are_errors_at_most(
        changes in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..10),
        end in any::<prop::sample::Index>(),
    ) {
        let layer = Layer::new()
            .extended(&[("path", b"a"), ("mtime", b"1.5"), ("SCHILY.xattr.user.a", b"\n")])
            .file("b", b"content")
            .link(EntryType::Symlink, "c", "a");
        let mut bytes = layer.bytes();
        for (place, byte) in changes {
            let place = place.index(bytes.len());
            bytes[place] = byte;
        }
        bytes.truncate(end.index(bytes.len()) + 1);
        let mut entries = TarEntries::new(&bytes[..]);
        while let Ok(Some(_)) = entries.next_entry() {
            let _ = entries.whole();
        }
    }
}

/// Reads the first entry, and checks that its extents stay inside of the file.
fn has_valid_entry(layer: Layer) -> bool {
    let bytes = layer.bytes();
    let mut entries = TarEntries::new(&bytes[..]);
    let Ok(Some(entry)) = entries.next_entry() else {
        return false;
    };
    assert!(entry.modified.1 < 1_000_000_000);
    if let Some(map) = entry.sparse {
        assert!(
            map.extents
                .iter()
                .all(|(offset, length)| offset + length <= map.size)
        );
    }
    entries.next_entry().is_ok()
}

/// Lengths and checksums are computed after the mutation, so it reaches the parsers of the values.
#[test]
fn fuzz_extended_headers() {
    let samples = [
        "path=a/b\nsize=4\nuid=7\nmtime=1.5\nSCHILY.xattr.user.a=b",
        "GNU.sparse.size=99\nGNU.sparse.map=0,1,50,3",
    ];
    muster_fuzz::text(&samples, |input| {
        let pairs = input.lines().filter_map(|line| line.split_once('='));
        let fields: Vec<_> = pairs.map(|(key, value)| (key, value.as_bytes())).collect();
        has_valid_entry(Layer::new().extended(&fields).file("a", b"data"))
    });
    muster_fuzz::bytes(&["12 path=a/b\n13 mtime=1.5\n"], |input| {
        let layer = Layer::new().entry(EntryType::XHeader, "x", 0o644, input);
        has_valid_entry(layer.file("a", b"data"))
    });
}

#[test]
fn fuzz_sparse_maps() {
    muster_fuzz::bytes(&["2\n0\n1\n50\n3\n"], |input| {
        let mut content = input.to_vec();
        content.resize(512, 0);
        content.extend(b"data");
        let layer =
            Layer::new().extended(&[("GNU.sparse.major", b"1"), ("GNU.sparse.realsize", b"99")]);
        has_valid_entry(layer.file("a", &content))
    });
}

#[tokio::test]
async fn a_saved_image_has_the_same_files_and_hides_the_same() {
    require!(require::root());
    let homes = [(); 2].map(|()| tempfile::tempdir().expect("a directory"));
    let long = "n".repeat(95);
    let base = Layer::new()
        .file(&long, b"gone")
        .dir("etc", 0o750)
        .file("etc/old", b"old");
    let top = Layer::new()
        .file(&format!(".wh.{long}"), b"")
        .file("etc/.wh..wh..opq", b"")
        .entry(EntryType::Regular, "etc/new", 0o4711, b"new")
        .link(EntryType::Link, "etc/same", "etc/new");
    let [first, second] = [0, 1].map(|at| open(homes[at].path()));
    unpack(&first, vec![base, top]).await.expect("an image");
    let original = first.find("web:1").expect("an image");
    let path = homes[0].path().join("saved.tar");
    let saved = first.save(&original, fs::File::create(&path).expect("a file"));
    saved.expect("an archive");

    let loaded = second
        .load(fs::File::open(&path).expect("a file"), &silent)
        .await;
    let copy = loaded.expect("an image").remove(0);
    assert_eq!(copy.config, original.config);
    let [top, base] = [0, 1].map(|at| second.layers().join(&copy.layers[at]));
    assert_eq!(fs::read(base.join("etc/old")).expect("a file"), b"old");
    assert!(is_whiteout(&top.join(&long)) && is_opaque(&top.join("etc")));
    let [etc, new] = ["etc", "etc/new"].map(|path| fs::metadata(top.join(path)).expect("there"));
    assert_eq!(etc.mode() & 0o7777, 0o750);
    assert_eq!(
        (new.mode() & 0o7777, new.uid(), new.nlink()),
        (0o4711, 7, 2)
    );
}
