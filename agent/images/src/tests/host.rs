//! A host that fails: its daemon is killed, or its disk is full.

use std::{
    fs,
    path::Path,
    process::{Command, Stdio},
};

use muster_lab::require;
use nix::{
    mount::{MsFlags, mount},
    sched::{CloneFlags, unshare},
};

use super::{
    archive::file,
    image::{ImageParts, Layer, gzip, noise},
    open,
    registry::{Fault, Registry, blob_path},
    silent, until,
};
use crate::{ContentError, LoadError, PullError};

/// A daemon that pulls an image. Its arguments are the directory and the name. Without them this test
/// does nothing.
#[test]
fn daemon_process() {
    let mut args = std::env::args().skip_while(|arg| arg != "--").skip(1);
    if let (Some(dir), Some(name)) = (args.next(), args.next()) {
        let runtime = tokio::runtime::Runtime::new().expect("a runtime");
        let store = open(dir.as_ref());
        let _ = runtime.block_on(store.pull(&name, None, &silent));
    }
}

#[tokio::test]
async fn a_killed_daemon_leaves_nothing_but_whole_layers() {
    require!(require::root());
    let image = ImageParts::new(&[
        Layer::new().file("one", &noise(300_000)).bytes(),
        Layer::new().file("two", &noise(200_000)).bytes(),
    ]);
    let one = blob_path(&image.layers[0]);
    let two = blob_path(&image.layers[1]);
    // The first layer hangs, or has been kept and the second one hangs.
    for (path, kept) in [(&one, 0), (&two, 1)] {
        let home = tempfile::tempdir().expect("a directory");
        let registry = Registry::start();
        let name = registry.push("1", &image);
        registry.fail(path, &[Fault::Hang(150_000)]);
        let mut daemon = Command::new("/proc/self/exe")
            .args(["--exact", "tests::host::daemon_process", "--"])
            .arg(home.path())
            .arg(&name)
            .stdout(Stdio::null())
            .spawn()
            .expect("a daemon");
        let store = home.path().join("store");
        let layers = || match fs::read_dir(store.join("layers")) {
            Ok(entries) => entries
                .flatten()
                .filter(|entry| entry.path().is_dir())
                .count(),
            Err(_) => 0,
        };
        until(|| !registry.requests(path).is_empty() && layers() == kept).await;
        daemon.kill().expect("killed");
        daemon.wait().expect("exited");
        // A child of the daemon shares its locks until it has started its own program.
        let is_free = |entry: fs::DirEntry| {
            fs::File::open(entry.path())
                .is_ok_and(|dir| dir.try_lock().is_ok() && dir.unlock().is_ok())
        };
        let scratch = || fs::read_dir(store.join("tmp")).expect("a directory");
        until(|| scratch().flatten().all(is_free)).await;
        registry.fail(path, &[]);
        let before = registry.requests(&one).len();
        let store = open(home.path());
        let tmp = store.layers().with_file_name("tmp");
        assert_eq!(fs::read_dir(tmp).expect("a directory").count(), 0);
        assert_eq!(store.images().expect("a list"), []);
        store.pull(&name, None, &silent).await.expect("an image");
        assert_eq!(registry.requests(&one).len() - before, 1 - kept);
    }
}

/// Mounts a small disk in a namespace of this thread, with which it disappears.
fn mount_disk(dir: &Path, size: &str) {
    unshare(CloneFlags::CLONE_NEWNS).expect("a namespace");
    let nothing = None::<&str>;
    let private = MsFlags::MS_PRIVATE | MsFlags::MS_REC;
    mount(nothing, "/", nothing, private, nothing).expect("private");
    let kind = Some("tmpfs");
    let flags = MsFlags::empty();
    mount(nothing, dir, kind, flags, Some(size)).expect("a disk");
}

#[tokio::test]
async fn an_archive_that_unpacks_to_much_leaves_space_on_the_disk() {
    require!(require::root());
    let home = tempfile::tempdir().expect("a directory");
    mount_disk(home.path(), "size=100m");
    let store = open(home.path());
    fs::write(home.path().join("state"), vec![7; 90 << 20]).expect("a file");
    let large = Layer::new().file("data", &vec![0; 20 << 20]).bytes();
    let archive = file(&gzip(&large));
    let error = store.load(archive, &silent).await.expect_err("no space");
    // Two percent of the disk.
    let is_full = matches!(
        error,
        LoadError::Content(ContentError::Full { free_mb: 2.., .. })
    );
    assert!(is_full, "{error}");
}

#[tokio::test]
async fn a_full_disk_is_named_and_gets_its_space_back() {
    require!(require::root());
    let home = tempfile::tempdir().expect("a directory");
    mount_disk(home.path(), "size=1m");
    let store = open(home.path());
    let registry = Registry::start();
    let small = registry.push(
        "small",
        &ImageParts::new(&[Layer::new().file("a", b"a").bytes()]),
    );
    let large = registry.push(
        "large",
        &ImageParts::new(&[Layer::new().file("a", &noise(2 << 20)).bytes()]),
    );
    let error = store
        .pull(&large, None, &silent)
        .await
        .expect_err("a full disk");
    assert!(
        matches!(error, PullError::Content(ContentError::Full { .. })),
        "{error:?}"
    );
    let dir = home.path().display().to_string();
    assert!(error.to_string().contains(&dir), "{error}");
    store
        .pull(&small, None, &silent)
        .await
        .expect("there is space again");
}
