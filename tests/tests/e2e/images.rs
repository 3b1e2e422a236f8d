//! `muster image` with a real daemon and its engine: on a host that is in no cluster yet, and with a
//! container that uses the image.

use std::{
    fs::{self, File},
    path::PathBuf,
};

use muster_demo::image::Image;
use muster_lab::wait;
use muster_tests::{binary, daemon::Daemon, engine};
use tempfile::TempDir;

/// A daemon, and an archive with an image that its engine does not have.
struct ArchiveFixture {
    daemon: Daemon,
    dir: TempDir,
    name: String,
}

impl ArchiveFixture {
    fn start() -> Self {
        let site = Self {
            daemon: Daemon::start(binary(), engine::real()),
            dir: tempfile::tempdir().unwrap(),
            name: format!("muster-test-{:08x}:1.0.0", rand::random::<u32>()),
        };
        let archive = Image::new(&site.name).unwrap().archive(&site.name).unwrap();
        fs::write(site.archive(), archive).unwrap();
        site
    }

    fn archive(&self) -> PathBuf {
        self.dir.path().join("image.tar")
    }

    /// Returns the short id of the image, or nothing if the host does not have it.
    fn id(&self) -> String {
        let format = "{{.Repository}}:{{.Tag}} {{.ID}}";
        let listed = self.daemon.ok(&["image", "ls", "--format", format]);
        let mut lines = listed.lines();
        let found = lines.find_map(|line| line.strip_prefix(&self.name));
        found.unwrap_or_default().trim().to_owned()
    }
}

impl Drop for ArchiveFixture {
    fn drop(&mut self) {
        drop(self.daemon.run(&["image", "rm", &self.name]));
    }
}

#[muster_lab::test(gate(embedded), full(docker))]
fn an_image_is_loaded_used_and_removed() {
    let mut site = ArchiveFixture::start();
    assert_eq!(site.id(), "");
    let archive = site.archive().display().to_string();
    assert_eq!(site.daemon.ok(&["image", "load", &archive]), site.name);
    let id = site.id();
    assert_eq!(id.len(), 12, "{id}");
    // The same archive through a pipe changes nothing.
    let piped = site
        .daemon
        .muster(&["image", "load", "-"])
        .stdin(File::open(&archive).unwrap())
        .output()
        .unwrap();
    assert!(piped.status.success(), "{piped:?}");
    assert_eq!(site.id(), id);

    site.daemon.init();
    let create = ["service", "create", "--name", "web", &site.name];
    site.daemon.ok(&create);
    site.daemon.wait_running("web", 1);
    assert_eq!(
        site.id(),
        id,
        "the image outlives the beginning of a cluster"
    );
    let rejected = site.daemon.rejected(&["image", "rm", &id]);
    assert!(rejected.contains("container"), "{rejected}");
    site.daemon.ok(&["service", "rm", "web"]);
    wait::until("the image to be removed", || {
        let removed = site.daemon.run(&["image", "rm", &id]);
        if removed.status.success() {
            Ok(())
        } else {
            Err(removed.stderr)
        }
    });
    assert_eq!(site.id(), "");
}

#[muster_lab::test(full(embedded), release(docker))]
fn what_is_no_image_is_rejected() {
    let site = ArchiveFixture::start();
    let file = |name: &str, content: &[u8]| {
        let path = site.dir.path().join(name);
        fs::write(&path, content).unwrap();
        path.display().to_string()
    };
    let archive = fs::read(site.archive()).unwrap();
    let mut other = tar::Builder::new(Vec::new());
    let mut header = tar::Header::new_gnu();
    header.set_size(5);
    other
        .append_data(&mut header, "notes", &b"hello"[..])
        .unwrap();
    for (path, words) in [
        (file("empty", b""), "the archive is empty"),
        (file("text", b"hello"), "this is no archive of images"),
        // The daemon rejects it while the rest is still on its way.
        (
            file("noise", &[7; 20_000_000]),
            "this is no archive of images",
        ),
        (file("other", &other.into_inner().unwrap()), "; "),
        (file("cut", &archive[..600]), "; "),
        (site.dir.path().display().to_string(), "name a file in it"),
        (
            "/nowhere/image.tar".to_owned(),
            "cannot read /nowhere/image.tar",
        ),
    ] {
        let rejected = site.daemon.rejected(&["image", "load", &path]);
        assert!(rejected.contains(words), "{path}: {rejected}");
    }
    assert_eq!(site.id(), "");
    let missing = site.daemon.rejected(&["image", "rm", &site.name]);
    assert!(missing.contains("this host has no image"), "{missing}");
    let left = fs::read_dir(site.daemon.data_dir()).unwrap();
    let left = left.map(|entry| entry.unwrap().file_name());
    let expected = ["FORMAT", "LOCK", "engine"];
    assert!(
        left.into_iter()
            .all(|name| expected.contains(&&*name.to_string_lossy()))
    );
}
