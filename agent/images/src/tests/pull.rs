//! Pulls from a registry, good and bad.

use std::{
    fs,
    sync::{Arc, Mutex},
};

use muster_lab::require;
use muster_types::lock::MutexExt;
use serde_json::json;

use super::{
    image::{ImageParts, Layer, noise},
    impatient, open,
    registry::{AuthScheme, Fault, Registry, blob_path},
    silent, until,
};
use crate::{
    ContentError, Credentials, PullError, RegistryError, Secret, Store, digest,
    registry::{DaemonJson, Server},
};

/// An image whose layer does not compress.
fn large(bytes: usize) -> ImageParts {
    ImageParts::new(&[Layer::new().file("data", &noise(bytes)).bytes()])
}

/// Checks that a failed pull left nothing behind.
fn assert_empty(store: &Store) {
    assert_eq!(store.images().expect("a list"), []);
    for dir in ["layers", "tmp"] {
        let dir = store.layers().with_file_name(dir);
        assert_eq!(fs::read_dir(dir).expect("a directory").count(), 0);
    }
}

#[tokio::test]
async fn an_image_arrives_with_its_layers() {
    require!(require::root());
    let home = tempfile::tempdir().expect("a directory");
    let store = open(home.path());
    let registry = Registry::start();
    let image = ImageParts::new(&[
        Layer::new().dir("etc", 0o755).file("etc/a", b"one").bytes(),
        Layer::new().file("etc/b", b"two").bytes(),
    ]);
    let name = registry.push("1", &image);
    let messages = Mutex::new(Vec::new());
    let progress = |text| messages.locked().push(text);
    let pulled = store.pull(&name, None, &progress).await.expect("an image");
    assert_eq!(pulled.id, image.id());
    assert_eq!(pulled.tags, std::slice::from_ref(&name));
    let digest = digest::of(&image.manifest);
    assert_eq!(
        pulled.digests,
        [format!("{}/web@{digest}", registry.address)]
    );
    assert_eq!((pulled.layers.len(), pulled.size_bytes), (2, 6));
    let top = store.layers().join(&pulled.layers[0]);
    assert_eq!(fs::read(top.join("etc/b")).expect("a file"), b"two");
    for reference in [&name, &pulled.digests[0], &pulled.id] {
        assert_eq!(store.find(reference).as_ref(), Some(&pulled));
    }
    assert_eq!(store.resolve(&name, None).await, Ok(digest));
    assert_eq!(messages.locked()[0], format!("pulling {name}"));
}

#[tokio::test]
async fn a_broken_connection_continues_at_its_offset() {
    require!(require::root());
    let faults = [100_000, 50_000, usize::MAX].map(Fault::Break);
    // A registry without ranges begins anew each time.
    let whole = [100_000, 150_000, usize::MAX].map(Fault::Break);
    for (faults, ignores_ranges) in [(faults, false), (whole, true)] {
        let home = tempfile::tempdir().expect("a directory");
        let store = open(home.path());
        let registry = Registry::start();
        let image = large(300_000);
        let name = registry.push("1", &image);
        let path = blob_path(&image.layers[0]);
        registry.fail(&path, &faults);
        if ignores_ranges {
            registry.ignore_ranges();
        }
        store.pull(&name, None, &silent).await.expect("an image");
        let ranges = registry.requests(&path);
        let ranges: Vec<_> = ranges.iter().map(|request| request.range).collect();
        assert_eq!(ranges, [None, Some(100_000), Some(150_000)]);
    }
}

#[tokio::test]
async fn a_connection_that_hangs_is_replaced() {
    require!(require::root());
    let home = tempfile::tempdir().expect("a directory");
    // The timeout also applies to the requests that have to succeed.
    let store = super::open_with(home.path(), std::time::Duration::from_secs(3));
    let registry = Registry::start();
    let image = large(300_000);
    let name = registry.push("1", &image);
    let faults = [Fault::Hang(100_000), Fault::Break(usize::MAX)];
    registry.fail(&blob_path(&image.layers[0]), &faults);
    store.pull(&name, None, &silent).await.expect("an image");
}

#[tokio::test]
async fn bad_layers_leave_nothing_and_say_why() {
    require!(require::root());
    let good = large(10_000);
    let path = blob_path(&good.layers[0]);
    let short = good.layers[0][..5_000].to_vec();
    let long = [&good.layers[0][..], b"more"].concat();
    for (fault, words) in [
        (Fault::Break(10), "cannot be reached"),
        (Fault::Hang(10), "cannot be reached"),
        (Fault::Lie(short), "sent 5000 of"),
        (Fault::Lie(long), "larger than its manifest says"),
        (
            Fault::Lie(vec![7; good.layers[0].len()]),
            "layer has the digest",
        ),
        (Fault::Status(404, ""), "does not have it"),
        (Fault::Status(500, "<html>"), "status 500"),
        (Fault::Status(401, ""), "requires credentials"),
    ] {
        let home = tempfile::tempdir().expect("a directory");
        let store = match fault {
            Fault::Hang(_) => impatient(home.path()),
            _ => open(home.path()),
        };
        let registry = Registry::start();
        let name = registry.push("1", &good);
        registry.fail(&path, &[fault]);
        let error = store.pull(&name, None, &silent).await.expect_err(words);
        assert!(error.to_string().contains(words), "{words}: {error}");
        assert_empty(&store);
    }
}

#[tokio::test]
async fn images_that_lie_about_themselves_are_rejected() {
    require!(require::root());
    let layer = Layer::new().file("a", b"a").bytes();
    let id = digest::of(&layer);
    let config = |ids: &[&str]| json!({"rootfs": {"diff_ids": ids}});
    let other = digest::of(b"another layer");
    let mips = json!({"os": "linux", "architecture": "mips", "rootfs": {"diff_ids": [id]}});
    let layers = [layer];
    for (image, words) in [
        (
            ImageParts::with_config(&layers, &config(&[&other])),
            "unpacked layer has the digest",
        ),
        (
            ImageParts::with_config(&layers, &config(&[&id, &id])),
            "its configuration 2",
        ),
        (ImageParts::with_config(&layers, &config(&[])), "no layers"),
        (
            ImageParts::with_config(&layers, &mips),
            "linux/mips, and this host is linux/",
        ),
        (ImageParts::new(&[b"no archive".to_vec()]), "damaged"),
    ] {
        let home = tempfile::tempdir().expect("a directory");
        let store = open(home.path());
        let registry = Registry::start();
        let name = registry.push("1", &image);
        let error = store.pull(&name, None, &silent).await.expect_err(words);
        assert!(matches!(error, PullError::Content(_)), "{error:?}");
        assert!(error.to_string().contains(words), "{words}: {error}");
        assert_empty(&store);
    }
}

#[tokio::test]
async fn wrong_and_endless_documents_are_rejected() {
    let home = tempfile::tempdir().expect("a directory");
    let store = open(home.path());
    let registry = Registry::start();
    let image = large(10);
    registry.push("1", &image);
    let digest = digest::of(&image.manifest);
    let name = format!("{}/web@{digest}", registry.address);
    let path = format!("/v2/web/manifests/{digest}");
    registry.fail(&path, &[Fault::Lie(b"{}".to_vec())]);
    let error = store
        .pull(&name, None, &silent)
        .await
        .expect_err("another manifest");
    assert!(
        error.to_string().contains("manifest has the digest"),
        "{error}"
    );
    registry.fail(&path, &[Fault::Lie(vec![b' '; 9 << 20])]);
    let error = store
        .pull(&name, None, &silent)
        .await
        .expect_err("a long manifest");
    assert!(error.to_string().contains("larger than"), "{error}");
    registry.fail(&path, &[]);
    registry.fail(
        &blob_path(&image.config),
        &[Fault::Lie(vec![b' '; 9 << 20])],
    );
    let error = store
        .pull(&name, None, &silent)
        .await
        .expect_err("a long configuration");
    assert!(error.to_string().contains("larger than"), "{error}");
}

#[tokio::test]
async fn an_index_leads_to_the_image_of_this_platform() {
    require!(require::root());
    let home = tempfile::tempdir().expect("a directory");
    let store = open(home.path());
    let registry = Registry::start();
    let image = large(10);
    registry.push("own", &image);
    let member = |architecture: &str, digest: &str| {
        json!({
            "digest": digest, "size": 1, "platform": {"os": "linux", "architecture": architecture}
        })
    };
    let own = match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    };
    let mips = member("mips", &digest::of(b"mips"));
    let members = [mips.clone(), member(own, &digest::of(&image.manifest))];
    let index = json!({"schemaVersion": 2, "manifests": members}).to_string();
    let name = registry.put_manifest("1", index.as_bytes());
    let pulled = store.pull(&name, None, &silent).await.expect("an image");
    assert_eq!(pulled.id, image.id());
    let digest = digest::of(index.as_bytes());
    assert_eq!(
        pulled.digests,
        [format!("{}/web@{digest}", registry.address)]
    );
    assert_eq!(store.resolve(&name, None).await, Ok(digest));
    let foreign = json!({"schemaVersion": 2, "manifests": [mips]}).to_string();
    let name = registry.put_manifest("2", foreign.as_bytes());
    let error = store
        .pull(&name, None, &silent)
        .await
        .expect_err("another platform");
    assert!(
        matches!(error, PullError::Content(ContentError::Platform { .. })),
        "{error:?}"
    );
    let members = [member("mips", &digest::of(&image.manifest))];
    let foreign = json!({"schemaVersion": 2, "manifests": members}).to_string();
    let name = registry.put_manifest("3", foreign.as_bytes());
    assert_eq!(
        store
            .remote_config(&name, None)
            .await
            .expect("its settings"),
        pulled.config
    );
}

fn credentials(secret: Secret) -> Credentials {
    Credentials {
        username: "anna".to_owned(),
        secret,
    }
}

#[tokio::test]
async fn all_kinds_of_credentials_are_accepted() {
    require!(require::root());
    // "anna:hunter2" in base64.
    let basic = "Basic YW5uYTpodW50ZXIy".to_owned();
    let token = |credentials: &str| AuthScheme::Token {
        credentials: credentials.to_owned(),
        token: "t0k3n".to_owned(),
    };
    let password = Secret::Password("hunter2".to_owned());
    let identity = Secret::IdentityToken("id/1".to_owned());
    for (guard, secret) in [
        (AuthScheme::Basic(basic.clone()), password.clone()),
        (token(&basic), password),
        (token("refresh_token=id%2F1"), identity),
    ] {
        let home = tempfile::tempdir().expect("a directory");
        let store = open(home.path());
        let registry = Registry::start();
        let name = registry.push("1", &large(10));
        registry.guard(guard);
        let good = credentials(secret);
        let wrong = credentials(Secret::Password("wrong".to_owned()));
        let host = registry.address.to_string();
        assert_eq!(store.check_credentials(&host, &good).await, Ok(()));
        let rejected = store.check_credentials(&host, &wrong).await;
        assert!(
            matches!(rejected, Err(RegistryError::Denied(_))),
            "{rejected:?}"
        );
        for access in [None, Some(&wrong)] {
            let error = store
                .pull(&name, access, &silent)
                .await
                .expect_err("no credentials");
            let is_denied = matches!(error, PullError::Registry(RegistryError::Denied(_)));
            assert!(is_denied, "{error:?}");
        }
        assert!(store.resolve(&name, Some(&good)).await.is_ok());
        store
            .pull(&name, Some(&good), &silent)
            .await
            .expect("an image");
    }
}

#[tokio::test]
async fn an_overloaded_token_server_does_not_reject_credentials() {
    let home = tempfile::tempdir().expect("a directory");
    let store = open(home.path());
    let registry = Registry::start();
    let name = registry.push("1", &large(10));
    registry.guard(AuthScheme::Busy);
    let response = store.resolve(&name, None).await;
    assert!(
        matches!(response, Err(RegistryError::Unknown(_))),
        "{response:?}"
    );
}

#[tokio::test]
async fn insecure_registries_need_no_tls() {
    let registry = Registry::start();
    // An address of this host that is not on loopback.
    let host = format!("0.0.0.0:{}", registry.address.port());
    let home = tempfile::tempdir().expect("a directory");
    let timeouts = open(home.path()).shared.retry_policy.timeouts;
    let access = credentials(Secret::Password("hunter2".to_owned()));
    for (listed, is_usable) in [("0.0.0.0/32", true), (&*host, true), ("10.0.0.0/8", false)] {
        let file = home.path().join("daemon.json");
        let text = json!({"insecure-registries": [listed]}).to_string();
        fs::write(&file, text).expect("written");
        let server =
            Server::connect(&host, Some(&access), timeouts, &DaemonJson::read(&file)).await;
        let server = server.expect("a client");
        assert_eq!(server.check().await.is_ok(), is_usable, "{listed}");
    }
}

#[tokio::test]
async fn a_busy_registry_does_not_seem_to_require_credentials() {
    for status in [429, 503] {
        let home = tempfile::tempdir().expect("a directory");
        let store = open(home.path());
        let registry = Registry::start();
        let name = registry.push("1", &large(10));
        registry.fail("/v2/", &[Fault::Status(status, "slow down")]);
        registry.fail("/v2/web/manifests/1", &[Fault::Status(status, "slow down")]);
        let is_busy = |error: RegistryError| match error {
            RegistryError::Limited(_) => status == 429,
            error => matches!(error, RegistryError::Unknown(_)),
        };
        assert!(is_busy(store.resolve(&name, None).await.expect_err("busy")));
        let access = credentials(Secret::Password("hunter2".to_owned()));
        let host = registry.address.to_string();
        assert!(is_busy(
            store
                .check_credentials(&host, &access)
                .await
                .expect_err("busy")
        ));
    }
}

#[tokio::test]
async fn unresponsive_registries_are_distinguished() {
    let home = tempfile::tempdir().expect("a directory");
    let store = open(home.path());
    let registry = Registry::start();
    let missing = store.resolve(&registry.name("none"), None).await;
    assert!(
        matches!(missing, Err(RegistryError::Missing(_))),
        "{missing:?}"
    );
    registry.fail("/v2/web/manifests/1", &[Fault::Hang(0)]);
    registry.push("1", &large(10));
    drop(store);
    let store = impatient(home.path());
    let hanging = store.pull(&registry.name("1"), None, &silent).await;
    let is_away = |error| matches!(error, PullError::Registry(RegistryError::Unreachable(_)));
    assert!(hanging.is_err_and(is_away));
    let name = format!("{}/web:1", muster_lab::reserve_address());
    assert!(store.pull(&name, None, &silent).await.is_err_and(is_away));
    let error = store.pull("Web", None, &silent).await.expect_err("no name");
    assert!(matches!(error, PullError::Name(_)), "{error}");
}

#[tokio::test]
async fn everybody_who_wants_an_image_shares_one_pull() {
    require!(require::root());
    let home = tempfile::tempdir().expect("a directory");
    let store = open(home.path());
    let registry = Registry::start();
    let image = large(10_000);
    let name = registry.push("1", &image);
    let pulls = (0..20).map(|_| store.pull(&name, None, &silent));
    for pulled in futures_util::future::join_all(pulls).await {
        assert_eq!(pulled.expect("an image").id, image.id());
    }
    assert_eq!(registry.requests(&blob_path(&image.layers[0])).len(), 1);
}

#[tokio::test]
async fn images_with_a_common_layer_fetch_it_once() {
    require!(require::root());
    let home = tempfile::tempdir().expect("a directory");
    let store = open(home.path());
    let registry = Registry::start();
    let base = Layer::new().file("base", &noise(10_000)).bytes();
    let image =
        |name: &str| ImageParts::new(&[base.clone(), Layer::new().file(name, b"x").bytes()]);
    let one = registry.push("1", &image("one"));
    let two = registry.push("2", &image("two"));
    let pulls = tokio::join!(
        store.pull(&one, None, &silent),
        store.pull(&two, None, &silent)
    );
    assert_eq!(
        pulls.0.expect("an image").layers[1],
        pulls.1.expect("an image").layers[1]
    );
    assert_eq!(
        registry.requests(&blob_path(&image("one").layers[0])).len(),
        1
    );
}

#[tokio::test]
async fn a_pull_that_nobody_waits_for_stops_and_cleans_up() {
    let home = tempfile::tempdir().expect("a directory");
    let store = open(home.path());
    let registry = Registry::start();
    let image = large(300_000);
    let name = registry.push("1", &image);
    registry.fail(&blob_path(&image.layers[0]), &[Fault::Hang(200_000)]);
    let seen = Arc::new(tokio::sync::Notify::new());
    let progress = |text: String| {
        if text.contains('%') {
            seen.notify_one();
        }
    };
    tokio::select! {
        _ = store.pull(&name, None, &progress) => panic!("the registry hangs"),
        () = seen.notified() => {}
    }
    let tmp = store.layers().with_file_name("tmp");
    until(|| fs::read_dir(&tmp).expect("a directory").count() == 0).await;
    assert_empty(&store);
}

#[tokio::test]
async fn huge_sizes_of_present_layers_do_not_overflow_the_progress() {
    require!(require::root());
    let home = tempfile::tempdir().expect("a directory");
    let store = open(home.path());
    let registry = Registry::start();
    let image = ImageParts::new(&["a", "b"].map(|path| Layer::new().file(path, b"one").bytes()));
    let name = registry.push("1", &image);
    store.pull(&name, None, &silent).await.expect("an image");
    let mut manifest: serde_json::Value = serde_json::from_slice(&image.manifest).expect("JSON");
    for layer in manifest["layers"].as_array_mut().expect("layers") {
        layer["size"] = json!(u64::MAX);
    }
    let name = registry.put_manifest("2", manifest.to_string().as_bytes());
    store.pull(&name, None, &silent).await.expect("an image");
}
