//! Registries, indexes and layers that are unusual, and that other engines accept.

use std::{fs, os::unix::fs::MetadataExt};

use muster_lab::require;
use serde_json::json;
use tar::EntryType;

use super::{
    image::{ImageParts, Layer},
    open,
    registry::{AuthScheme, Fault, Registry, blob_path},
    silent,
};
use crate::{Credentials, RegistryError, Secret, digest};

fn image(content: &[u8]) -> ImageParts {
    ImageParts::new(&[Layer::new().file("a", content).bytes()])
}

/// Makes the registry reject the next request for the path, and demand a delay of an hour.
fn limit(registry: &Registry, path: &str) {
    registry.fail(path, &[Fault::Header(429, "Retry-After: 3600".to_owned())]);
}

async fn pull(name: &str, access: Option<&Credentials>) -> String {
    let home = tempfile::tempdir().expect("a directory");
    open(home.path())
        .pull(name, access, &silent)
        .await
        .expect("an image")
        .id
}

#[tokio::test]
async fn the_challenge_of_each_request_gets_a_response() {
    require!(require::root());
    let parts = image(b"a");
    let anna = Credentials {
        username: "anna".to_owned(),
        secret: Secret::Password("a".to_owned()),
    };
    let token = AuthScheme::Token {
        credentials: String::new(),
        token: "t".to_owned(),
    };
    for (guard, access) in [
        (token.clone(), None),
        (AuthScheme::Basic("Basic YW5uYTph".to_owned()), Some(&anna)),
    ] {
        for root in [200, 404] {
            let registry = Registry::start();
            registry.guard(guard.clone());
            registry.open_root();
            registry.fail("/v2/", &[Fault::Status(root, "")]);
            assert_eq!(pull(&registry.push("1", &parts), access).await, parts.id());
        }
    }

    let front = Registry::start();
    let back = Registry::start();
    back.push("1", &parts);
    back.guard(token);
    let manifests =
        ["1", &digest::of(&parts.manifest)].map(|version| format!("/v2/web/manifests/{version}"));
    for path in manifests
        .into_iter()
        .chain([&parts.config, &parts.layers[0]].map(|blob| blob_path(blob)))
    {
        front.fail(
            &path,
            &[Fault::Header(
                307,
                format!("Location: http://{}{path}", back.address),
            )],
        );
    }
    assert_eq!(pull(&front.name("1"), None).await, parts.id());
    // The second pull has the manifest already, and begins with a layer.
    let home = tempfile::tempdir().expect("a directory");
    let store = open(home.path());
    let pinned = format!("{}/web@{}", front.address, digest::of(&parts.manifest));
    for _ in 0..2 {
        store.pull(&pinned, None, &silent).await.expect("an image");
        store.prune(true, &Default::default()).expect("pruned");
    }
}

#[tokio::test]
async fn a_registry_without_head_still_returns_the_digest() {
    let home = tempfile::tempdir().expect("a directory");
    let registry = Registry::start();
    let parts = image(b"a");
    let name = registry.push("1", &parts);
    registry.fail(
        "/v2/web/manifests/1",
        &[Fault::Status(405, ""), Fault::Lie(parts.manifest.clone())],
    );
    let resolved = open(home.path())
        .resolve(&name, None)
        .await
        .expect("a digest");
    assert!(format!("{resolved:?}").contains(&digest::of(&parts.manifest)));
}

#[tokio::test]
async fn failing_pulls_spare_the_allowance_of_the_registry() {
    let home = tempfile::tempdir().expect("a directory");
    let registry = Registry::start();
    let parts = image(b"a");
    let store = open(home.path());
    let digest = digest::of(&parts.manifest);
    let tagged = registry.push("1", &parts);
    registry.fail(&blob_path(&parts.layers[0]), &[Fault::Status(500, "")]);
    limit(&registry, "/v2/web/manifests/1");
    for _ in 0..3 {
        store
            .pull(&format!("{}/web@{digest}", registry.address), None, &silent)
            .await
            .expect_err("no layer");
    }
    for _ in 0..3 {
        assert!(matches!(
            store.resolve(&tagged, None).await,
            Err(RegistryError::Limited(_))
        ));
    }
    for version in [digest.as_str(), "1"] {
        assert_eq!(
            registry
                .requests(&format!("/v2/web/manifests/{version}"))
                .len(),
            1,
            "{version}"
        );
    }
}

#[tokio::test]
async fn a_limit_on_pulls_does_not_hold_back_the_digest_of_a_tag() {
    let registry = Registry::start();
    let parts = image(b"a");
    let tagged = registry.push("1", &parts);
    let digest = digest::of(&parts.manifest);
    let pinned_path = format!("/v2/web/manifests/{digest}");
    limit(&registry, &pinned_path);
    registry.fail(
        "/v2/web/manifests/1",
        &[Fault::Header(
            200,
            format!("Docker-Content-Digest: {digest}"),
        )],
    );
    let home = tempfile::tempdir().expect("a directory");
    let store = open(home.path());
    let pinned = format!("{}/web@{digest}", registry.address);
    for _ in 0..2 {
        store
            .pull(&pinned, None, &silent)
            .await
            .expect_err("a limit");
        let resolved = store.resolve(&tagged, None).await.expect("a digest");
        assert!(format!("{resolved:?}").contains(&digest));
    }
    assert_eq!(registry.requests(&pinned_path).len(), 1);
}

#[tokio::test]
async fn the_best_member_of_an_index_is_chosen() {
    require!(require::root());
    let registry = Registry::start();
    let own = image(b"own");
    let other = image(b"other");
    registry.push("own", &own);
    registry.push("other", &other);
    let architecture = if cfg!(target_arch = "x86_64") {
        "amd64"
    } else {
        "arm64"
    };
    let member = |manifest: &[u8], platform| {
        json!({
            "digest": digest::of(manifest), "size": manifest.len(), "platform": platform
        })
    };
    let index = |members| {
        json!({"schemaVersion": 2, "manifests": members})
            .to_string()
            .into_bytes()
    };
    let members = [
        member(&other.manifest, json!(null)),
        member(
            &other.manifest,
            json!({"os": "linux", "architecture": architecture, "variant": "v99"}),
        ),
        member(
            &own.manifest,
            json!({"os": "linux", "architecture": architecture}),
        ),
    ];
    let inner = index(json!(members));
    assert_eq!(
        pull(&registry.put_manifest("inner", &inner), None).await,
        own.id()
    );
    let outer = index(json!([member(&inner, json!(null))]));
    assert_eq!(
        pull(&registry.put_manifest("outer", &outer), None).await,
        own.id()
    );
}

#[tokio::test]
async fn layers_may_refer_to_those_below_and_have_sparse_files() {
    require!(require::root());
    let lower = Layer::new()
        .file("usr/lib/a", b"a")
        .link(EntryType::Symlink, "lib", "usr/lib");
    let mut sparse = b"1\n4096\n2\n".to_vec();
    sparse.resize(512, 0);
    sparse.extend(b"hi");
    let fields: [(&str, &[u8]); 4] = [
        ("GNU.sparse.major", b"1"),
        ("GNU.sparse.minor", b"0"),
        ("GNU.sparse.name", b"holes"),
        ("GNU.sparse.realsize", b"8192"),
    ];
    let upper = Layer::new()
        .link(EntryType::Link, "same", "usr/lib/a")
        .file("lib/b", b"b")
        .extended(&fields)
        .file("GNUSparseFile.0/holes", &sparse);
    let home = tempfile::tempdir().expect("a directory");
    let registry = Registry::start();
    let store = open(home.path());
    let name = registry.push("1", &ImageParts::new(&[lower.bytes(), upper.bytes()]));
    let top = store.layers().join(
        &store
            .pull(&name, None, &silent)
            .await
            .expect("an image")
            .layers[0],
    );
    let read = |path| fs::read(top.join(path)).expect(path);
    assert_eq!(
        (read("same"), read("usr/lib/b")),
        (b"a".to_vec(), b"b".to_vec())
    );
    assert!(
        !top.join("lib").exists(),
        "the link of the lower layer stays visible"
    );
    assert_eq!(
        (
            fs::metadata(top.join("holes")).expect("a file").size(),
            &read("holes")[4095..4099]
        ),
        (8192, &b"\0hi\0"[..])
    );
}
