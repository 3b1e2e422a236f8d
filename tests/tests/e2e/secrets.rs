//! Secrets in real containers: delivery, new content, rollback, and the places where the content must
//! not be.

use std::{
    fs,
    net::SocketAddr,
    path::{Path, PathBuf},
};

use muster_demo::load;
use muster_lab::{reserve_port, wait};
use muster_tests::{
    binary,
    cluster::Cluster,
    daemon::Daemon,
    engine::{self, Images},
};

const FIRST: &str = "first-content-6f1d0c2b";
const SECOND: &str = "second-content-b81e77a4";

fn get(target: SocketAddr, path: &str) -> Result<String, String> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    let response = runtime
        .expect("a runtime")
        .block_on(load::get_path(target, &format!("/file?path={path}")));
    response.map_err(|error| error.to_string())
}

/// Returns the files below a directory that contain the string.
pub(crate) fn found(dir: &Path, text: &str) -> Vec<PathBuf> {
    let mut with_text = Vec::new();
    for entry in fs::read_dir(dir).expect("a directory") {
        let path = entry.expect("an entry").path();
        // A file may be replaced while the daemon runs. Sockets cannot be read.
        // Links lead to the images of all tests.
        if path.is_dir() && !path.is_symlink() {
            with_text.extend(found(&path, text));
        } else if let Ok(bytes) = fs::read(&path)
            && bytes
                .windows(text.len())
                .any(|part| part == text.as_bytes())
        {
            with_text.push(path);
        }
    }
    with_text
}

/// Returns the number of files that the node has in memory for its tasks.
fn in_memory(node: &Daemon) -> usize {
    let dir = Path::new("/dev/shm").join(format!("muster-{}", node.node_id()));
    fs::read_dir(dir).map_or(0, Iterator::count)
}

/// A service on the worker of a small cluster, with a secret and a config.
struct WebService {
    // Dropped in this order.
    cluster: Cluster,
    images: Images,
    content: tempfile::TempDir,
    target: SocketAddr,
}

impl WebService {
    fn start() -> Self {
        let images = Images::make(&["1.0.0"]);
        let cluster = Cluster::local(binary(), &engine::real(), 1, 1);
        cluster.wait_ready(0);
        let port = reserve_port();
        let target = (cluster[1].address().ip(), port).into();
        let web = Self {
            cluster,
            images,
            content: tempfile::tempdir().expect("a temporary directory"),
            target,
        };
        web.store("create", FIRST);
        let site = web.content.path().join("site");
        fs::write(&site, "listen 80").expect("a file");
        let manager = &web.cluster[0];
        manager.ok(&["config", "create", "site", &site.display().to_string()]);
        let worker = format!("node.id=={}", web.cluster[1].node_id());
        let publish = format!("{port}:8000");
        let mut create = vec!["service", "create", "--quiet", "--name", "web"];
        create.extend(["--secret", "source=db,uid=7,mode=0400", "--user", "7"]);
        create.extend(["--config", "source=site,target=/etc/site", "-p", &publish]);
        create.extend(["--update-monitor", "1s", "--rollback-monitor", "1s"]);
        let image = web.images.name("1.0.0");
        create.extend(["--read-only", "--constraint", &worker, &image]);
        manager.ok(&create);
        web
    }

    /// Stores the content as the secret `db`.
    fn store(&self, verb: &str, content: &str) {
        let file = self.content.path().join("db");
        fs::write(&file, content).expect("a file");
        let file = file.display().to_string();
        self.cluster[0].ok(&["secret", verb, "db", &file]);
    }

    fn wait_for(&self, content: &str) {
        wait::until("the task to have the content", || {
            match get(self.target, "/run/secrets/db") {
                Ok(text) if text == content => Ok(()),
                other => Err(other),
            }
        });
    }

    fn check_disks(&self) {
        for node in self.cluster.nodes() {
            for content in [FIRST, SECOND] {
                let none: [PathBuf; 0] = [];
                assert_eq!(found(&node.dir, content), none);
            }
        }
        for container in engine::containers(&self.cluster[0].cluster_id()) {
            let seen = engine::notes(&container.id);
            assert!(!seen.contains(FIRST) && !seen.contains(SECOND), "{seen}");
        }
    }
}

#[muster_lab::test(gate(embedded), full(docker))]
fn a_secret_reaches_its_tasks_and_no_disk() {
    let mut web = WebService::start();
    web.wait_for(FIRST);
    assert_eq!(get(web.target, "/etc/site").as_deref(), Ok("listen 80"));
    assert_eq!(
        (in_memory(&web.cluster[0]), in_memory(&web.cluster[1])),
        (0, 2)
    );
    web.check_disks();

    web.store("update", SECOND);
    web.wait_for(SECOND);
    web.check_disks();
    web.cluster[0].ok(&[
        "service",
        "rollback",
        "--quiet",
        "--accept",
        "old-secret",
        "web",
    ]);
    web.wait_for(FIRST);

    // The container and its files outlast the daemons.
    let before = engine::containers(&web.cluster[0].cluster_id());
    for node in [0, 1] {
        web.cluster[node].kill();
        web.cluster[node].restart();
    }
    web.cluster.wait_ready(0);
    web.wait_for(FIRST);
    let after = engine::containers(&web.cluster[0].cluster_id());
    assert_eq!(after.len(), before.len());

    let manager = &web.cluster[0];
    let rejected = manager.rejected(&["secret", "rm", "db"]);
    assert!(rejected.contains("is used by service web"), "{rejected}");
    manager.ok(&["service", "rm", "web"]);
    manager.ok(&["secret", "rm", "db"]);
    wait::until("the files to be removed", || {
        match in_memory(&web.cluster[1]) {
            0 => Ok(()),
            left => Err(left),
        }
    });
}
