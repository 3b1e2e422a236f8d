//! Directories that go through an archive, and archives that must be rejected.

use std::{
    fs::{self, File, Permissions},
    io::{ErrorKind, Write},
    os::unix::fs::{MetadataExt, PermissionsExt, lchown, symlink},
    path::Path,
};

use proptest::prelude::*;
use rustix::fs::{CWD, FileType, Mode, XattrFlags};
use tar::{Builder, EntryType, Header};

use super::{export, import};

fn exported(directory: &Path) -> Vec<u8> {
    let mut archive = Vec::new();
    export(directory, &[], &mut archive).expect("exported");
    archive
}

fn sample(root: &Path) {
    let deep = root.join("d".repeat(120)).join(".wh.name");
    fs::create_dir_all(&deep).expect("created");
    let file = deep.join("line\nbreak");
    fs::write(&file, "rows").expect("written");
    if rustix::process::geteuid().is_root() {
        lchown(&file, Some(3_000_000), Some(70)).expect("owned");
    }
    fs::set_permissions(&file, Permissions::from_mode(0o4751)).expect("mode");
    rustix::fs::setxattr(&file, "user.note", b"a\n\0b", XattrFlags::empty()).expect("attribute");
    fs::hard_link(&file, root.join("twin")).expect("linked");
    symlink("/etc", root.join("outside")).expect("linked");
    rustix::fs::mknodat(CWD, root.join("pipe"), FileType::Fifo, Mode::RUSR, 0).expect("created");
    File::create(root.join("holes"))
        .and_then(|file| file.set_len(1 << 20))
        .expect("created");
    fs::set_permissions(root, Permissions::from_mode(0o700)).expect("mode");
}

#[test]
fn a_directory_comes_back_with_owners_modes_times_links_and_attributes() {
    let scratch = tempfile::tempdir().expect("a directory");
    let source = scratch.path().join("source");
    let copy = scratch.path().join("copy");
    sample(&source);
    let archive = exported(&source);
    import(archive.as_slice(), &copy).expect("imported");
    assert!(exported(&copy) == archive, "the copy differs");

    let [before, after] =
        [&source, &copy].map(|root| fs::metadata(root.join("twin")).expect("there"));
    let facts = |file: &fs::Metadata| {
        (
            file.uid(),
            file.gid(),
            file.mode(),
            file.nlink(),
            file.mtime(),
            file.mtime_nsec(),
        )
    };
    assert_eq!(facts(&before), facts(&after));
    let mut note = [0; 4];
    rustix::fs::getxattr(copy.join("twin"), "user.note", &mut note).expect("attribute");
    assert_eq!(&note, b"a\n\0b");
    assert_eq!(
        fs::read_link(copy.join("outside")).expect("a link"),
        Path::new("/etc")
    );
    assert_eq!(fs::metadata(copy.join("holes")).expect("there").blocks(), 0);
    assert_eq!(fs::metadata(&copy).expect("there").mode() & 0o777, 0o700);
}

/// Each entry is a type, a path and the target of a link.
fn archive(entries: &[(EntryType, &str, &str)]) -> Vec<u8> {
    let mut builder = Builder::new(Vec::new());
    for (kind, path, link) in entries {
        let mut header = Header::new_gnu();
        header.set_entry_type(*kind);
        header.set_size(0);
        header.set_mode(0o755);
        header.set_uid(rustix::process::geteuid().as_raw().into());
        header.set_gid(rustix::process::getegid().as_raw().into());
        header.as_old_mut().name[..path.len()].copy_from_slice(path.as_bytes());
        header.as_old_mut().linkname[..link.len()].copy_from_slice(link.as_bytes());
        header.set_cksum();
        builder.append(&header, &[][..]).expect("appended");
    }
    builder.into_inner().expect("finished")
}

#[test]
fn a_path_beyond_the_limit_is_rejected_before_its_directories_exist() {
    let mut builder = Builder::new(Vec::new());
    let mut header = Header::new_gnu();
    header.set_size(0);
    header.set_mode(0o644);
    header.set_uid(0);
    header.set_gid(0);
    let path = vec!["a".repeat(255); 17].join("/");
    builder
        .append_data(&mut header, path, &[][..])
        .expect("appended");
    let scratch = tempfile::tempdir().expect("a directory");
    let archive = builder.into_inner().expect("finished");
    let volume = scratch.path().join("volume");
    let error = import(archive.as_slice(), &volume).expect_err("rejected");
    assert!(error.to_string().contains("4096 bytes"), "{error}");
    assert_eq!(fs::read_dir(volume).expect("created").count(), 0);
}

#[test]
fn paths_that_lead_outside_are_rejected() {
    use EntryType::{Directory, Link, Regular, Symlink};
    for entries in [
        &[(Regular, "../victim", "")][..],
        &[(Regular, "a/../../victim", "")],
        &[(Regular, "/victim", "")],
        &[(Symlink, "up", ".."), (Regular, "up/victim", "")],
        &[(Link, "twin", "../victim")],
        &[(Symlink, "up", ".."), (Link, "twin", "up/victim")],
        &[
            (Directory, "up", ""),
            (Regular, "up/a", ""),
            (Symlink, "up", ".."),
            (Regular, "up/victim", ""),
        ],
        &[(Symlink, ".", "..")],
    ] {
        let scratch = tempfile::tempdir().expect("a directory");
        let victim = scratch.path().join("victim");
        fs::write(&victim, "kept").expect("written");
        let error = import(archive(entries).as_slice(), &scratch.path().join("volume"))
            .expect_err("rejected");
        assert_eq!(error.kind(), ErrorKind::InvalidData, "{entries:?}: {error}");
        assert_eq!(fs::read_to_string(&victim).expect("there"), "kept");
        assert_eq!(fs::metadata(&victim).expect("there").nlink(), 1);
    }
}

#[test]
fn an_archive_that_is_truncated_or_has_a_wrong_checksum_is_rejected() {
    let scratch = tempfile::tempdir().expect("a directory");
    fs::create_dir(scratch.path().join("source")).expect("created");
    fs::write(scratch.path().join("source/rows"), "rows".repeat(300)).expect("written");
    let whole = exported(&scratch.path().join("source"));
    for length in (0..=whole.len() - 1024).step_by(256) {
        let error = import(&whole[..length], &scratch.path().join(length.to_string()))
            .expect_err("rejected");
        assert_eq!(
            error.kind(),
            ErrorKind::UnexpectedEof,
            "{length} bytes: {error}"
        );
    }
    let mut compressed = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::none());
    compressed.write_all(&whole).expect("written");
    let mut compressed = compressed.finish().expect("finished");
    import(compressed.as_slice(), &scratch.path().join("intact")).expect("imported");
    let at = compressed
        .windows(8)
        .position(|part| part == b"rowsrows")
        .expect("stored as it is");
    compressed[at] ^= 1;
    let error =
        import(compressed.as_slice(), &scratch.path().join("flipped")).expect_err("rejected");
    assert_eq!(error.kind(), ErrorKind::InvalidData);
}

proptest! {
    #![proptest_config(
        ProptestConfig {
            rng_seed: proptest::test_runner::RngSeed::Fixed(30),
            cases: 128,
            ..ProptestConfig::default()
        }
    )]

    #[test]
    fn no_archive_writes_outside(entries in prop::collection::vec((
        prop::sample::select(vec![EntryType::Regular, EntryType::Directory, EntryType::Symlink, EntryType::Link]),
        "(a|b|\\.)(/(a|b|\\.\\.)){0,2}",
        "(a|b|\\.\\.)(/(a|b|\\.\\.)){0,1}",
    ), 0..6)) {
        let scratch = tempfile::tempdir().expect("a directory");
        let outer = scratch.path().join("outer");
        fs::create_dir(&outer).expect("created");
        let entries: Vec<_> = entries.iter().map(|(kind, path, link)| (*kind, path.as_str(), link.as_str())).collect();
        let _either = import(archive(&entries).as_slice(), &outer.join("volume"));
        for directory in [scratch.path(), &outer] {
            prop_assert_eq!(fs::read_dir(directory).expect("there").count(), 1);
        }
    }
}
