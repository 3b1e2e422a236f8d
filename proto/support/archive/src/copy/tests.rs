//! Copies between temporary directories.

use std::os::unix::fs::{MetadataExt, symlink};

use tempfile::TempDir;

use super::*;

fn target(path: &Path, name: &str) -> io::Result<CopyTarget> {
    let open = |path: &Path| Ok(sys::open(path, OFlags::DIRECTORY, Mode::empty())?);
    CopyTarget::find(&path.to_string_lossy(), name, None, open)
}

fn packed(source: &Path) -> Vec<u8> {
    let mut archive = Vec::new();
    pack(source, &mut archive).expect("an archive");
    archive
}

/// Has the tree `site`, the file `old` and the empty directory `there`.
fn files() -> TempDir {
    let dir = tempfile::tempdir().expect("a directory");
    let path = |name| dir.path().join(name);
    fs::create_dir_all(path("site/a b")).unwrap();
    fs::create_dir(path("there")).unwrap();
    fs::write(path("site/a b/run"), "new").unwrap();
    fs::write(path("old"), "old").unwrap();
    fs::set_permissions(path("site/a b/run"), fs::Permissions::from_mode(0o4750)).unwrap();
    symlink("a b/run", path("site/link")).unwrap();
    dir
}

#[test]
fn a_copy_goes_where_cp_puts_it() {
    for (source, destination, expected) in [
        ("site/a b/run", "there", Ok("there/run")),
        ("site/a b/run", "old", Ok("old")),
        ("site/link", "new", Ok("new")),
        ("site", "there", Ok("there/site/link")),
        ("site/", "there/", Ok("there/site/a b/run")),
        ("site/.", "there", Ok("there/a b/run")),
        ("site", "new/", Ok("new/a b/run")),
        ("site/a b/run", "new/", Err("there is no such directory")),
        ("site/a b/run", "new/below", Err("No such file")),
        ("site", "old", Err("it is no directory")),
        ("old", "site/link", Err("it is a link")),
    ] {
        let dir = files();
        let path = |name| dir.path().join(name);
        let copied = target(&path(destination), name_of(source))
            .and_then(|target| target.unpack(&packed(&path(source))[..]));
        match (copied, expected) {
            (Ok(_), Ok(file)) => {
                assert_eq!(fs::read(path(file)).expect(file), b"new");
                assert_eq!(fs::metadata(path(file)).unwrap().mode() & 0o7777, 0o750);
            }
            (Err(error), Err(said)) => assert!(error.to_string().contains(said), "{error}"),
            (copied, _) => panic!("{source} to {destination}: {copied:?}"),
        }
    }
}

#[test]
fn a_cut_archive_fails_and_leaves_the_former_file() {
    let dir = files();
    let archive = packed(&dir.path().join("site/link"));
    let old = dir.path().join("old");
    for length in [0, 100, 512, 513] {
        let copied = target(&old, "run").unwrap().unpack(&archive[..length]);
        assert_eq!(
            copied.expect_err("it is cut").kind(),
            ErrorKind::UnexpectedEof
        );
        assert_eq!(fs::read(&old).unwrap(), b"old");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 3);
    }
}

#[test]
fn no_entry_reaches_outside_of_the_destination() {
    let entry = |builder: &mut Builder<Vec<u8>>, kind, name: &str, link: &str| {
        let mut header = Header::new_gnu();
        let fields = header.as_old_mut();
        fields.name[..name.len()].copy_from_slice(name.as_bytes());
        fields.linkname[..link.len()].copy_from_slice(link.as_bytes());
        header.set_entry_type(kind);
        header.set_mode(0o644);
        header.set_size(0);
        header.set_cksum();
        builder.append(&header, io::empty()).unwrap();
    };
    for (kind, name, link) in [
        (EntryType::Regular, "../old", ""),
        (EntryType::Regular, "up/old", ""),
        (EntryType::Regular, "file", ""),
        (EntryType::Link, "second", "../old"),
        (EntryType::Link, "second", "up/old"),
        (EntryType::Directory, "up", ""),
    ] {
        let dir = files();
        let mut builder = Builder::new(Vec::new());
        entry(&mut builder, EntryType::Symlink, "up", "..");
        entry(&mut builder, EntryType::Symlink, "file", "../old");
        entry(&mut builder, kind, name, link);
        let there = target(&dir.path().join("there"), CONTENTS).unwrap();
        drop(there.unpack(&builder.into_inner().unwrap()[..]));
        let old = fs::metadata(dir.path().join("old")).unwrap();
        assert_eq!((old.len(), old.nlink()), (3, 1), "{name} {link}");
    }
    assert!(target(Path::new("/"), "../etc").is_err());
}

#[test]
fn a_fifo_is_named_and_left_out() {
    let dir = files();
    let made = std::process::Command::new("mkfifo")
        .arg(dir.path().join("site/pipe"))
        .status();
    assert!(made.expect("mkfifo").success());
    let new = dir.path().join("new");
    let archive = packed(&dir.path().join("site"));
    let left_out = target(&new, "site").unwrap().unpack(&archive[..]).unwrap();
    assert_eq!(left_out, [new.join("pipe")]);
}
