//! What several processes do with one store, and the removal of images.

use std::{collections::BTreeSet, fs, io};

use muster_lab::require;

use super::{
    archive::{docker, file},
    image::{ImageParts, Layer},
    open, silent,
};
use crate::{Image, RemoveError, Store, store::Scratch};

/// Loads two images with a common layer.
async fn two(store: &Store) -> (Image, Image) {
    let base = Layer::new().file("base", b"base").bytes();
    let image = |name: &str| {
        let top = Layer::new().file(name, name.as_bytes()).bytes();
        ImageParts::new(&[base.clone(), top])
    };
    let archive = docker(&[("web:1", &image("one")), ("web:2", &image("second"))]);
    let mut loaded = store.load(file(&archive), &silent).await.expect("images");
    (loaded.remove(0), loaded.remove(0))
}

fn layers(store: &Store) -> BTreeSet<String> {
    let entries = fs::read_dir(store.layers()).expect("a directory");
    let dirs = entries.map(|entry| entry.expect("an entry"));
    let dirs = dirs.filter(|entry| entry.file_type().expect("a type").is_dir());
    dirs.map(|entry| entry.file_name().into_string().expect("UTF-8"))
        .collect()
}

fn set(ids: &[&String]) -> BTreeSet<String> {
    ids.iter().copied().cloned().collect()
}

#[tokio::test]
async fn removal_spares_shared_layers_and_used_images() {
    require!(require::root());
    let home = tempfile::tempdir().expect("a directory");
    let store = open(home.path());
    let (one, two) = two(&store).await;
    let used = store.remove("web:1", &set(&[&one.id]));
    assert!(matches!(used, Err(RemoveError::Used)));
    let removed = store.remove("web:1", &set(&[&two.id])).expect("removed");
    assert_eq!(removed, ["web:1".to_owned(), one.id.clone()]);
    assert!(matches!(
        store.remove("web:1", &set(&[])),
        Err(RemoveError::Missing)
    ));
    assert!(matches!(
        store.remove(&one.id, &set(&[])),
        Err(RemoveError::Missing)
    ));
    assert_eq!(layers(&store), two.layers.iter().cloned().collect());
    assert_eq!(store.images().expect("a list"), std::slice::from_ref(&two));
    store.remove(&two.id, &set(&[])).expect("removed");
    assert!(layers(&store).is_empty());
}

#[tokio::test]
async fn prune_removes_images_without_tags_or_all() {
    require!(require::root());
    let home = tempfile::tempdir().expect("a directory");
    let store = open(home.path());
    let (one, two) = two(&store).await;
    let config = fs::read(home.path().join("store/configs").join(&two.id[7..])).expect("a file");
    // The tag moves, and the first image has none any more.
    let name = crate::name::Name::parse("web:1").expect("a name");
    store.record(&two.id, &config, &[name]).expect("recorded");
    assert_eq!(
        store.prune(false, &set(&[&one.id])).expect("pruned"),
        Default::default()
    );
    let pruned = store.prune(false, &set(&[])).expect("pruned");
    assert_eq!((pruned.images, pruned.bytes), (vec![one.id], 3));
    let removed = store
        .remove("web:1", &set(&[&two.id]))
        .expect("another tag remains");
    assert_eq!(removed, ["web:1"]);
    let pruned = store.prune(true, &set(&[])).expect("pruned");
    assert_eq!((pruned.images, pruned.bytes), (vec![two.id], 10));
    assert!(layers(&store).is_empty());
}

#[tokio::test]
async fn layers_of_a_running_pull_are_not_pruned() {
    require!(require::root());
    let home = tempfile::tempdir().expect("a directory");
    let store = open(home.path());
    let (one, _) = two(&store).await;
    let config = fs::read(home.path().join("store/configs").join(&one.id[7..])).expect("a file");
    let pull = Scratch::new(&store).expect("a directory");
    pull.reserve_layers(&store, &one.id, &config)
        .expect("written");
    store.prune(true, &set(&[])).expect("pruned");
    assert_eq!(layers(&store), one.layers.iter().cloned().collect());
    pull.remove().expect("removed");
    store.prune(true, &set(&[])).expect("pruned");
    assert!(layers(&store).is_empty());
}

#[tokio::test]
async fn a_second_opener_removes_only_the_work_of_the_dead() {
    require!(require::root());
    let home = tempfile::tempdir().expect("a directory");
    let store = open(home.path());
    let (one, _) = two(&store).await;
    let live = Scratch::new(&store).expect("a directory");
    let tmp = home.path().join("store/tmp");
    fs::create_dir_all(tmp.join("1-0/0/root/etc")).expect("a directory");
    fs::create_dir_all(tmp.join("1-1.removed/5")).expect("a directory");
    fs::write(home.path().join("store/names/half.new"), "{").expect("a file");
    let second = open(home.path());
    let left: Vec<_> = fs::read_dir(tmp)
        .expect("a directory")
        .collect::<io::Result<_>>()
        .expect("entries");
    assert_eq!(left.len(), 1);
    assert_eq!(left[0].path(), live.path());
    assert!(!home.path().join("store/names/half.new").exists());
    assert_eq!(second.find("web:1"), Some(one));
}

#[tokio::test]
async fn an_image_without_all_of_its_layers_does_not_exist() {
    require!(require::root());
    let home = tempfile::tempdir().expect("a directory");
    let store = open(home.path());
    let (one, two_) = two(&store).await;
    fs::rename(
        store.layers().join(&one.layers[0]),
        home.path().join("lost"),
    )
    .expect("moved");
    assert_eq!(store.find("web:1"), None);
    assert_eq!(store.images().expect("a list"), [two_]);
    // Another load brings it back.
    let (again, _) = two(&store).await;
    assert_eq!(store.find("web:1"), Some(again));
}

#[tokio::test]
async fn the_names_are_the_only_extra_fact() {
    require!(require::root());
    let home = tempfile::tempdir().expect("a directory");
    let store = open(home.path());
    let (one, _) = two(&store).await;
    fs::remove_dir_all(home.path().join("store/names")).expect("removed");
    let store = open(home.path());
    assert_eq!(store.images().expect("a list").len(), 2);
    assert_eq!(store.find(&one.id).expect("an image").layers, one.layers);
}
