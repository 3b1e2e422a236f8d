//! Private images with a real registry: the credentials reach the nodes that pull, and no disk.

use std::{
    fs::{self, File},
    io::{self, Write},
    os::unix::{fs::PermissionsExt, net::UnixStream},
    path::{Path, PathBuf},
};

use base64::{Engine as _, engine::general_purpose::URL_SAFE};
use muster_lab::{require, wait};
use muster_tests::{
    binary,
    cluster::Cluster,
    daemon::{Daemon, Engine},
    engine,
    registry::{self, PASSWORD, Registry, USER},
};
use serde_json::json;

use crate::secrets::found;

/// Returns a registry with the private image `app:1`, and the image's name.
fn private_image() -> (Registry, String) {
    let mut registry = Registry::start_private();
    registry.push("1.0.0", "app", "1");
    let image = registry.name("app:1");
    (registry, image)
}

/// Logs in with a password from standard input.
fn log_in(daemon: &Daemon, registry: &Registry, password: &str) -> (bool, String) {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let file = dir.path().join("password");
    fs::write(&file, format!("{password}\n")).expect("a file");
    let address = registry.address();
    let args = [
        "registry",
        "login",
        "-u",
        USER,
        "--password-stdin",
        &address,
    ];
    let output = daemon
        .muster(&args)
        .stdin(File::open(&file).expect("the file"))
        .output()
        .expect("muster runs");
    let said = [output.stdout, output.stderr].concat();
    let said = String::from_utf8(said).expect("muster prints text");
    (output.status.success(), said)
}

/// Checks that the password is in no file of the cluster, in no backup, and in no description of a
/// service or container.
fn check_disks(cluster: &Cluster) {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let path = |name: &str| dir.path().join(name).display().to_string();
    fs::write(path("passphrase"), "for the backup").expect("a file");
    let manager = &cluster[0];
    manager.ok(&[
        "backup",
        "--passphrase-file",
        &path("passphrase"),
        &path("backup"),
    ]);
    let dirs = cluster.nodes().iter().map(|node| node.dir.as_path());
    let none: [PathBuf; 0] = [];
    for dir in dirs.chain([dir.path()]) {
        assert_eq!(found(dir, PASSWORD), none);
    }
    let mut shown = manager.ok(&["service", "inspect", "web"]);
    shown += &manager.ok(&["registry", "ls", "--format", "json"]);
    for container in engine::containers(&manager.cluster_id()) {
        shown += &engine::notes(&container.id);
    }
    assert!(!shown.contains(PASSWORD), "{shown}");
}

#[muster_lab::test(full(embedded, docker))]
fn a_private_image_is_pulled_with_the_clusters_credentials() {
    require!(registry::present());
    let (registry, image) = private_image();
    let cluster = Cluster::local(binary(), &engine::real(), 1, 1);
    cluster.wait_ready(0);
    let manager = &cluster[0];
    let worker = format!("node.id=={}", cluster[1].node_id());
    let advice = format!("log in with `muster registry login {}`", registry.address());

    let mut create = vec!["service", "create", "--detach", "--name", "web"];
    create.extend(["--constraint", &worker, &image]);
    let printed = manager.run(&create);
    assert!(
        printed.status.success() && printed.stderr.contains(&advice),
        "{printed:#?}"
    );
    wait::until("the task to say what it lacks", || {
        let shown = manager.ok(&["service", "ps", "--no-trunc", "web"]);
        if shown.contains(&advice) {
            Ok(())
        } else {
            Err(shown)
        }
    });

    let (is_accepted, said) = log_in(manager, &registry, "wrong-password");
    assert!(
        !is_accepted && said.contains("rejects the credentials"),
        "{said}"
    );
    assert_eq!(manager.ok(&["registry", "ls", "--quiet"]), "");
    let (is_accepted, said) = log_in(manager, &registry, PASSWORD);
    assert!(is_accepted && !said.contains("warning"), "{said}");
    manager.wait_running("web", 1);
    check_disks(&cluster);

    manager.ok(&["service", "update", "--quiet", "--image", &image, "web"]);
    let digest = "{{.Spec.TaskTemplate.ContainerSpec.ImageDigest}}";
    let digest = manager.ok(&["service", "inspect", "--format", digest, "web"]);
    assert!(digest.starts_with("sha256:"), "{digest}");

    // A backup needs no copy of it, although the registry denies a query without credentials.
    let store = tempfile::tempdir().expect("a temporary directory");
    manager.ok(&[
        "backup-store",
        "add",
        "nas",
        &store.path().to_string_lossy(),
    ]);
    let backup = wait::until("a backup of the state", || {
        let printed = manager.run(&["backup-store", "backup", "nas"]);
        if printed.status.success() {
            Ok(printed)
        } else {
            Err(printed)
        }
    });
    assert!(!backup.stderr.contains("lacks"), "{backup:?}");
    assert_eq!(manager.ok(&["image", "ls", "--cluster", "--quiet"]), "");
    manager.ok(&["registry", "logout", &registry.address()]);
    assert_eq!(manager.ok(&["registry", "ls", "--quiet"]), "");
}

/// Sends a request to Docker's API of the daemon, and returns the whole response.
fn call_api(daemon: &Daemon, request: &str, credentials: &str, body: &str) -> String {
    let socket = daemon.socket().with_file_name("docker.sock");
    let mut stream = UnixStream::connect(socket).expect("the daemon listens");
    let credentials = URL_SAFE.encode(credentials);
    let length = body.len();
    let headers = format!("X-Registry-Auth: {credentials}\r\nContent-Length: {length}");
    write!(stream, "{request} HTTP/1.0\r\n{headers}\r\n\r\n{body}").expect("the daemon reads");
    io::read_to_string(stream).expect("a response")
}

#[muster_lab::test(full(embedded), release(docker))]
fn a_docker_client_logs_in_and_looks_up_an_image() {
    require!(registry::present());
    let (registry, image) = private_image();
    let daemon = Daemon::cluster(binary(), engine::real());
    let credentials = |password: &str| {
        let address = registry.address();
        json!({"username": USER, "password": password, "serveraddress": address}).to_string()
    };
    let look_up = format!("GET /v1.41/distribution/{image}/json");
    for (password, is_right) in [(PASSWORD, true), ("wrong-password", false)] {
        let said = call_api(&daemon, "POST /v1.41/auth", "", &credentials(password));
        assert_eq!(said.contains("Login Succeeded"), is_right, "{said}");
        let said = call_api(&daemon, &look_up, &credentials(password), "");
        assert_eq!(said.contains(r#""digest":"sha256:"#), is_right, "{said}");
    }
}

/// Writes a docker configuration whose credentials are in a credential helper.
fn write_config(dir: &Path, registry: &Registry) {
    let address = registry.address();
    let config = format!(r#"{{"credHelpers": {{"{address}": "muster-test"}}}}"#);
    fs::write(dir.join("config.json"), config).expect("a file");
    let helper = dir.join("docker-credential-muster-test");
    let script = format!(
        "#!/bin/sh\n[ \"$1 $(cat)\" = 'get {address}' ] || exit 1\necho '{{\"Username\": \"{USER}\", \"Secret\": \
         \"{PASSWORD}\"}}'\n"
    );
    fs::write(&helper, script).expect("a file");
    fs::set_permissions(&helper, fs::Permissions::from_mode(0o700)).expect("an executable");
}

#[muster_lab::test(gate(embedded), release(docker))]
fn a_service_brings_the_credentials_of_the_docker_command() {
    require!(registry::present());
    let (registry, image) = private_image();
    let daemon = Daemon::cluster(binary(), engine::real());
    let dir = tempfile::tempdir().expect("a temporary directory");
    write_config(dir.path(), &registry);
    let path = std::env::var("PATH").unwrap_or_default();
    let mut create = vec!["service", "create", "--quiet", "--name", "web"];
    create.extend(["--with-registry-auth", &image]);
    let output = daemon
        .muster(&create)
        .env("DOCKER_CONFIG", dir.path())
        .env("PATH", format!("{}:{path}", dir.path().display()))
        .output()
        .expect("muster runs");
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(
        output.status.success() && !said.contains("warning"),
        "{said}"
    );
    daemon.wait_running("web", 1);
    assert_eq!(
        daemon.ok(&["registry", "ls", "--quiet"]),
        "",
        "the credentials are the service's own"
    );
}

#[muster_lab::test(full(embedded), release(docker))]
fn credentials_of_a_deployment_belong_to_its_service() {
    require!(registry::present());
    let (mut registry, image) = private_image();
    registry.push("2.0.0", "other", "1");
    let daemon = Daemon::cluster(binary(), engine::real());
    let credentials = json!({"username": USER, "password": PASSWORD}).to_string();
    let spec = json!({"Name": "web", "TaskTemplate": {"ContainerSpec": {"Image": image}}});
    let created = call_api(
        &daemon,
        "POST /v1.41/services/create",
        &credentials,
        &spec.to_string(),
    );
    assert!(created.contains(" 201 "), "{created}");
    daemon.wait_running("web", 1);
    assert_eq!(daemon.ok(&["registry", "ls", "--quiet"]), "");
    let other = daemon.run(&[
        "service",
        "create",
        "--detach",
        "--name",
        "other",
        &registry.name("other:1"),
    ]);
    assert!(other.stderr.contains("requires credentials"), "{other:?}");
}

#[muster_lab::test(full(embedded), release(docker))]
fn an_image_that_runs_is_found_by_its_tag_while_its_registry_is_away() {
    require!(registry::present());
    let mut registry = Registry::start();
    let pushed = registry.push("1.0.0", "app", "1");
    let daemon = Daemon::cluster(binary(), engine::real());
    let image = registry.name("app:1");
    let create = |name| {
        daemon.run(&[
            "service",
            "create",
            "--quiet",
            "--health-tcp",
            "8000",
            "--name",
            name,
            &image,
        ])
    };
    assert!(create("first").status.success());
    registry.stop();
    // The cluster knows the digest from the first service. Later only the embedded engine does.
    let names = if engine::real() == Engine::Embedded {
        &["second", "third"][..]
    } else {
        &["second"]
    };
    for name in names {
        let created = create(name);
        assert!(
            created.status.success() && created.stderr.contains(&pushed.digest),
            "{created:?}"
        );
        for service in daemon.ok(&["service", "ls", "--quiet"]).lines() {
            daemon.ok(&["service", "rm", service]);
        }
    }
}
