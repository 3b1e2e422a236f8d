//! Claims against the files of a volume, also after a crash in the middle of one.

use std::{
    fs,
    path::{Path, PathBuf},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use muster_types::{
    id::{UploadId, VolumeId},
    volume::{Claim, ExpectedContent, Marker, VolumeCopy},
};
use tempfile::TempDir;

use super::{
    directory::{VolumeDirectory, VolumeRejection},
    measure,
    sizes::changed_ms,
};

const UPLOAD: UploadId = UploadId::from_bits(7);

fn claim(generation: u64, content: ExpectedContent) -> Claim {
    Claim {
        name: "db".to_owned(),
        marker: Marker {
            id: VolumeId::from_bits(1),
            generation,
        },
        content,
        storage: None,
    }
}

/// Returns a volume of generation 1 with the file `rows`.
fn used() -> (TempDir, PathBuf, VolumeDirectory) {
    let scratch = tempfile::tempdir().expect("a directory");
    let data = scratch.path().join("db/files");
    let directory = VolumeDirectory::new(data.clone());
    directory
        .claim(&claim(1, ExpectedContent::New), true)
        .expect("claimed");
    assert_eq!(
        fs::read_dir(&data).expect("there").count(),
        0,
        "initdb needs an empty directory"
    );
    fs::write(data.join("rows"), "first").expect("written");
    (scratch, data, directory)
}

fn delete_former(directory: &VolumeDirectory) {
    for path in directory.former() {
        directory.delete(&path).expect("deleted");
    }
}

fn former_rows(directory: &VolumeDirectory) -> Vec<String> {
    directory
        .former()
        .iter()
        .map(|former| fs::read_to_string(former.join("rows")).expect("there"))
        .collect()
}

#[test]
fn data_that_was_removed_or_created_again_is_rejected() {
    for removed in ["db", "db/files", "db/muster.json"] {
        let (scratch, _, directory) = used();
        let path = scratch.path().join(removed);
        fs::remove_dir_all(&path)
            .or_else(|_| fs::remove_file(&path))
            .expect("removed");
        assert!(
            matches!(
                directory.claim(&claim(1, ExpectedContent::Marked), false),
                Err(VolumeRejection::Missing)
            ),
            "{removed}"
        );
        assert_ne!(
            directory.copy(),
            Some(VolumeCopy::Marked(claim(1, ExpectedContent::Marked).marker))
        );
    }
}

#[test]
fn another_generation_is_never_mounted() {
    let (_scratch, _, directory) = used();
    assert!(matches!(
        directory.claim(&claim(2, ExpectedContent::Marked), false),
        Err(VolumeRejection::Missing)
    ));
    directory
        .claim(&claim(2, ExpectedContent::Existing), false)
        .expect("adopted");
    for content in [
        ExpectedContent::New,
        ExpectedContent::Reset,
        ExpectedContent::Existing,
        ExpectedContent::Marked,
    ] {
        assert!(matches!(
            directory.claim(&claim(1, content), false),
            Err(VolumeRejection::Newer)
        ));
    }
}

#[test]
fn a_reset_sets_the_data_aside_once() {
    let (_scratch, data, directory) = used();
    directory
        .claim(&claim(2, ExpectedContent::Reset), false)
        .expect("claimed");
    assert!(!data.join("rows").exists());
    fs::write(data.join("rows"), "second").expect("written");
    directory
        .claim(&claim(2, ExpectedContent::Reset), false)
        .expect("claimed again");
    assert_eq!(
        fs::read_to_string(data.join("rows")).expect("there"),
        "second"
    );
    assert_eq!(former_rows(&directory), ["first"]);
    delete_former(&directory);
    assert!(directory.former().is_empty() && data.join("rows").exists());
}

#[test]
fn an_import_is_completed_after_a_crash_at_any_step() {
    for steps in 0..=3 {
        let (scratch, data, directory) = used();
        let parent = scratch.path().join("db");
        let wanted = claim(2, ExpectedContent::Imported(UPLOAD));
        fs::create_dir(directory.upload(UPLOAD)).expect("created");
        fs::write(directory.upload(UPLOAD).join("rows"), "imported").expect("written");
        if steps >= 1 {
            fs::rename(
                directory.upload(UPLOAD),
                parent.join(format!("next-{}-2", wanted.marker.id)),
            )
            .expect("renamed");
        }
        if steps >= 2 {
            fs::write(
                parent.join("muster.json"),
                serde_json::to_vec(&wanted.marker).expect("JSON"),
            )
            .expect("written");
        }
        if steps >= 3 {
            fs::rename(&data, parent.join("former-1")).expect("renamed");
        }
        // The managers may have seen the marker.
        let content = if steps >= 2 {
            ExpectedContent::Marked
        } else {
            wanted.content
        };
        directory.claim(&claim(2, content), false).expect("claimed");
        assert_eq!(
            fs::read_to_string(data.join("rows")).expect("there"),
            "imported"
        );
        assert_eq!(former_rows(&directory), ["first"]);
    }
}

#[test]
fn a_file_with_two_names_counts_once_and_links_are_not_followed() {
    let (_scratch, data, _) = used();
    fs::hard_link(data.join("rows"), data.join("twin")).expect("linked");
    std::os::unix::fs::symlink("/", data.join("root")).expect("linked");
    assert_eq!(measure(&data, 3).map(|size| size.bytes), Some(6));
    assert_eq!(measure(&data, 2), None);
}

#[test]
fn only_the_generation_that_a_move_has_left_behind_expires() {
    let (_scratch, data, directory) = used();
    let marker = |generation| claim(generation, ExpectedContent::Marked).marker;
    directory
        .record_last_pass(SystemTime::now())
        .expect("recorded");
    fs::create_dir(directory.staging(UPLOAD, 1)).expect("a directory");
    fs::write(directory.staging(UPLOAD, 1).join("rows"), "third").expect("written");
    let returned = claim(3, ExpectedContent::Imported(UPLOAD));
    assert!(
        directory.claim(&returned, false).is_err(),
        "the copy is incomplete"
    );
    directory.complete(UPLOAD, 1).expect("renamed");
    directory.claim(&returned, false).expect("claimed");
    let expired = |generation| -> Vec<String> {
        let paths = directory.expire(marker(generation)).expect("set aside");
        paths
            .iter()
            .map(|path| fs::read_to_string(path.join("rows")).expect("there"))
            .collect()
    };
    assert!(expired(2).is_empty());
    assert_eq!(expired(1), ["first"]);
    assert!(data.join("rows").exists());
    assert_eq!(expired(3), ["third"]);
    assert!(!directory.is_unused());
    delete_former(&directory);
    assert!(directory.is_unused());
}

/// Changes the file until its `ctime` is after this moment. Like `rsync -a`, it sets an old `mtime`.
fn change_later(path: &Path) {
    let file = fs::File::open(path).expect("there");
    let now = SystemTime::now();
    let changed =
        || UNIX_EPOCH + Duration::from_millis(changed_ms(&file.metadata().expect("there")));
    let is_later = |_| {
        file.set_modified(UNIX_EPOCH).expect("a time");
        changed() > now
    };
    assert!((0..10_000_000).any(is_later));
}

#[test]
fn the_source_of_a_move_expires_only_if_it_is_known_to_be_unchanged() {
    let claim = claim(1, ExpectedContent::Marked);
    // A full disk takes no record. A claim after the last pass means that the move has failed.
    for (steps, expires) in [
        ("pass supersede", true),
        ("pass", true),
        ("write pass supersede", true),
        ("pass write supersede", false),
        ("pass supersede write", false),
        ("pass write", false),
        ("write supersede", false),
        ("write", false),
        ("pass claim supersede", false),
    ] {
        let (_scratch, data, directory) = used();
        for step in steps.split(' ') {
            match step {
                "pass" => directory
                    .record_last_pass(SystemTime::now())
                    .expect("recorded"),
                "write" => change_later(&data.join("rows")),
                "claim" => directory.claim(&claim, false).expect("claimed"),
                _ => directory
                    .supersede(claim.marker, "host2".to_owned(), false, None)
                    .expect("recorded"),
            }
        }
        assert_eq!(
            directory.may_have_late_writes(claim.marker),
            !expires,
            "{steps}"
        );
    }
}

#[test]
fn a_copy_has_missed_writes_only_if_its_host_was_away_and_no_move_has_them() {
    for (steps, has_missed_writes) in [
        ("away", true),
        ("present", false),
        ("present away", false),
        ("pass away", false),
        ("pass write away", true),
        ("write move away", false),
        ("move write away", true),
        ("empty away", false),
        ("away reset", true),
        ("away adopt", false),
        ("away export", false),
        ("away reset delete", false),
    ] {
        let (_scratch, data, directory) = used();
        let marker = claim(1, ExpectedContent::Marked).marker;
        let mut moved_at = None;
        for step in steps.split(' ') {
            match step {
                "pass" => directory
                    .record_last_pass(SystemTime::now())
                    .expect("recorded"),
                // The disk has taken no record of this move.
                "move" => {
                    let now = UNIX_EPOCH.elapsed().expect("a time");
                    moved_at = u64::try_from(now.as_millis()).ok();
                }
                "write" => change_later(&data.join("rows")),
                "empty" => fs::remove_file(data.join("rows")).expect("removed"),
                "reset" => directory
                    .claim(&claim(3, ExpectedContent::Reset), false)
                    .expect("claimed"),
                "adopt" => directory
                    .claim(&claim(3, ExpectedContent::Existing), false)
                    .expect("claimed"),
                "export" => directory.dismiss_missed_writes(&data),
                "delete" => delete_former(&directory),
                _ => directory
                    .supersede(marker, "host2".to_owned(), step == "away", moved_at)
                    .expect("recorded"),
            }
        }
        assert_eq!(
            directory.has_any_missed_writes(),
            has_missed_writes,
            "{steps}"
        );
    }
}

#[test]
fn former_data_can_become_the_current_data_again() {
    for (_scratch, data, directory) in [used(), used_path(false), used_path(true)] {
        let rows = if data.is_file() {
            data.clone()
        } else {
            data.join("rows")
        };
        let before = fs::read_to_string(&rows).expect("there");
        directory
            .claim(&claim(2, ExpectedContent::Reset), false)
            .expect("claimed");
        fs::write(&rows, "second").expect("written");
        let former = directory.former().pop().expect("former data");
        let id = directory.id_of("db", &former);
        directory.stage(&former, id).expect("staged");
        directory
            .claim(&claim(3, ExpectedContent::Imported(id)), false)
            .expect("claimed");
        assert_eq!(fs::read_to_string(&rows).expect("there"), before);
        assert_eq!(directory.former().len(), 1);
    }
}

#[test]
fn former_data_without_a_record_is_compared_with_the_time_in_its_name() {
    for (age_ms, end, is_kept) in [(0, "", false), (0, "-a-1", false), (60_000, "-a-1", true)] {
        for (_scratch, _, directory) in [used(), used_path(false)] {
            let unnamed = directory.upload(UPLOAD);
            fs::create_dir(&unnamed).expect("a directory");
            fs::write(unnamed.join("rows"), "").expect("a file");
            // The rename below is a change, too, however late it comes.
            let time = UNIX_EPOCH.elapsed().expect("a time").as_millis() + 30_000 - age_ms;
            let name = format!("former-{time}{end}");
            let former = unnamed
                .to_string_lossy()
                .replace(&format!("upload-{UPLOAD}"), &name);
            fs::rename(unnamed, &former).expect("renamed");
            directory
                .delete_unchanged(&directory.former())
                .expect("deleted");
            assert_eq!(Path::new(&former).exists(), is_kept, "{name}");
        }
    }
}

#[test]
fn a_changed_copy_does_not_expire_after_it_was_set_aside() {
    let (_scratch, data, directory) = used();
    let marker = claim(1, ExpectedContent::Marked).marker;
    directory
        .record_last_pass(SystemTime::now())
        .expect("recorded");
    change_later(&data.join("rows"));
    directory
        .claim(&claim(3, ExpectedContent::Reset), false)
        .expect("claimed");
    assert_eq!(former_rows(&directory), ["first"]);
    assert!(directory.expire(marker).expect("no change").is_empty());
}

#[test]
fn former_data_expires_only_if_it_has_not_changed_since() {
    for is_changed in [false, true] {
        let (_scratch, _, directory) = used();
        directory
            .record_last_pass(SystemTime::now())
            .expect("recorded");
        let returned = claim(3, ExpectedContent::Reset);
        directory.claim(&returned, false).expect("claimed");
        let expired = directory
            .expire(claim(1, ExpectedContent::Marked).marker)
            .expect("listed");
        if is_changed {
            change_later(&expired[0].join("rows"));
        }
        directory.delete_unchanged(&expired).expect("deleted");
        assert_eq!(expired[0].exists(), is_changed);
    }
}

#[test]
fn only_a_pending_reset_or_import_replaces_the_data() {
    let (_scratch, _, directory) = used();
    for (generation, content, expected) in [
        (1, ExpectedContent::Marked, false),
        (1, ExpectedContent::Reset, false),
        (2, ExpectedContent::Existing, false),
        (2, ExpectedContent::Reset, true),
        (2, ExpectedContent::Imported(UPLOAD), true),
    ] {
        let claim = claim(generation, content);
        assert_eq!(directory.is_replaced_by(&claim), expected, "{claim:?}");
    }
}

#[test]
fn a_superseded_copy_is_mounted_only_as_a_new_generation() {
    let (_scratch, data, directory) = used();
    let [first, second] = [1, 2].map(|generation| claim(generation, ExpectedContent::Existing));
    directory
        .supersede(second.marker, "host2".to_owned(), false, None)
        .expect("no change");
    directory.claim(&first, false).expect("claimed");
    directory
        .supersede(first.marker, "host2".to_owned(), false, None)
        .expect("written");
    assert!(matches!(
        directory.claim(&first, false),
        Err(VolumeRejection::Superseded)
    ));
    directory.claim(&second, false).expect("adopted");
    assert!(directory.successor().is_none() && data.join("rows").exists());
}

/// Returns a path of the host with the file `rows`, which generation 1 has claimed.
fn used_path(is_file: bool) -> (TempDir, PathBuf, VolumeDirectory) {
    let scratch = tempfile::tempdir().expect("a directory");
    let data = scratch.path().join("project/data");
    let rows = if is_file {
        data.clone()
    } else {
        data.join("rows")
    };
    fs::create_dir_all(rows.parent().expect("a parent")).expect("created");
    fs::write(&rows, "first").expect("written");
    let directory = VolumeDirectory::of_path(scratch.path().join("records"), data);
    directory
        .claim(&claim(1, ExpectedContent::Existing), false)
        .expect("claimed");
    (scratch, rows, directory)
}

#[test]
fn a_path_is_missing_only_if_nothing_or_an_empty_directory_has_its_place() {
    let (scratch, rows, directory) = used_path(false);
    let is_there = || {
        directory
            .claim(&claim(1, ExpectedContent::Marked), false)
            .is_ok()
            && directory.copy().is_some()
    };
    fs::remove_file(&rows).expect("removed");
    assert!(is_there(), "an application may empty its directory");
    fs::rename(directory.data(), scratch.path().join("aside")).expect("renamed");
    assert!(!is_there());
    fs::create_dir(directory.data()).expect("created");
    assert!(!is_there());
    fs::write(&rows, "by hand").expect("written");
    assert!(is_there());
    directory.forget().expect("forgotten");
    assert_eq!((directory.copy(), rows.exists()), (None, true));
}

#[test]
fn a_directory_or_a_file_of_the_host_is_set_aside_for_other_data() {
    use std::os::unix::fs::PermissionsExt;
    for is_file in [false, true] {
        let (_scratch, rows, directory) = used_path(is_file);
        let upload = directory.upload(UPLOAD);
        fs::create_dir(&upload).expect("created");
        fs::write(upload.join("rows"), "second").expect("written");
        let mode = if is_file {
            muster_proto::volume_process::SINGLE_FILE_MODE
        } else {
            0o700
        };
        fs::set_permissions(&upload, fs::Permissions::from_mode(mode)).expect("changed");
        directory
            .check_swap("data", Some(&upload))
            .expect("its own files");
        for _ in 0..2 {
            directory
                .claim(&claim(2, ExpectedContent::Imported(UPLOAD)), false)
                .expect("claimed");
        }
        assert_eq!(
            (
                fs::read_to_string(&rows).expect("there").as_str(),
                directory.former().len()
            ),
            ("second", 1)
        );
        directory
            .claim(&claim(3, ExpectedContent::Reset), false)
            .expect("claimed");
        assert_eq!(
            (
                fs::read(&rows).unwrap_or_default(),
                directory.data().is_file()
            ),
            (Vec::new(), is_file)
        );
        delete_former(&directory);
        assert_eq!(
            fs::read_dir(directory.data().with_file_name(""))
                .expect("there")
                .count(),
            1
        );
    }
}

#[test]
fn files_that_are_not_the_volumes_give_way_only_to_a_copy_that_has_them() {
    let (_scratch, _, directory) = used_path(false);
    directory.forget().expect("forgotten");
    let reset = directory.claim(&claim(2, ExpectedContent::Reset), false);
    assert!(matches!(reset, Err(VolumeRejection::Occupied)));
    let upload = directory.upload(UPLOAD);
    fs::create_dir(&upload).expect("created");
    for (content, is_allowed) in [("other", false), ("first", true)] {
        fs::write(upload.join("rows"), content).expect("written");
        assert_eq!(
            directory.check_swap("data", Some(&upload)).is_ok(),
            is_allowed
        );
    }
}

#[test]
fn a_reset_follows_no_link_that_a_task_has_planted() {
    use std::os::unix::fs::{MetadataExt, symlink};
    let (scratch, rows, directory) = used_path(false);
    let reset = claim(2, ExpectedContent::Reset);
    let mode = || fs::metadata(scratch.path()).expect("there").mode();
    let planted = directory
        .data()
        .with_file_name(format!(".data.muster-next-{}-2", reset.marker.id));
    let before = mode();
    fs::set_permissions(
        directory.data(),
        std::os::unix::fs::PermissionsExt::from_mode(0o777),
    )
    .expect("changed");
    symlink(scratch.path(), planted).expect("a link");
    directory.claim(&reset, false).expect("claimed");
    assert_eq!((mode(), rows.exists()), (before, false));
}

#[test]
fn files_that_were_written_to_a_superseded_path_are_not_the_volumes() {
    let (_scratch, rows, directory) = used_path(false);
    directory
        .supersede(
            claim(1, ExpectedContent::Marked).marker,
            "host2".to_owned(),
            false,
            None,
        )
        .expect("recorded");
    let upload = directory.upload(UPLOAD);
    fs::create_dir(&upload).expect("created");
    directory
        .check_swap("data", Some(&upload))
        .expect("an earlier generation");
    change_later(&rows);
    directory
        .check_swap("data", Some(&upload))
        .expect_err("somebody else's files");
}

#[test]
fn a_device_that_was_formatted_again_is_missing_although_it_cannot_be_opened() {
    let scratch = tempfile::tempdir().expect("a directory");
    let [device, links] = ["sdb1", "by-uuid"].map(|name| scratch.path().join(name));
    fs::write(&device, "").expect("written");
    fs::create_dir(&links).expect("created");
    std::os::unix::fs::symlink("../sdb1", links.join("first")).expect("a link");
    let claimed = |generation, content| {
        let uuid = super::host_files::file_system_on(&device, &links);
        let directory =
            VolumeDirectory::of_device(scratch.path().join("records"), device.clone(), None, uuid);
        (
            directory.claim(&claim(generation, content), false).is_ok(),
            directory.copy().is_some(),
        )
    };
    assert_eq!(claimed(1, ExpectedContent::New), (true, true));
    assert_eq!(claimed(1, ExpectedContent::Marked), (true, true));
    fs::rename(links.join("first"), links.join("second")).expect("renamed");
    assert_eq!(claimed(1, ExpectedContent::Marked), (false, false));
    assert_eq!(claimed(2, ExpectedContent::Existing), (true, true));
}
