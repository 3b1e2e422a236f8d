//! Which writers count for which purpose, and real processes with open files.

use std::{
    fs,
    io::{BufRead, BufReader},
    os::unix::fs::{MetadataExt, symlink},
    process::{Command, Stdio},
};

use rustix::fs::{major, minor};
use tempfile::TempDir;

use super::*;
use crate::volumes::open_files;

const PURPOSES: [(Purpose, char); 4] = [
    (Purpose::Task, 't'),
    (Purpose::Backup, 'b'),
    (Purpose::Replacement, 'r'),
    (Purpose::Pruning, 'p'),
];

/// Has the directories `data/part` and `database`, and the link `link` to `data`.
fn scratch() -> (TempDir, PathBuf) {
    let scratch = tempfile::tempdir().expect("a directory");
    let root = scratch.path().canonicalize().expect("a path");
    for directory in ["data/part", "database"] {
        fs::create_dir_all(root.join(directory)).expect("a directory");
    }
    symlink("data", root.join("link")).expect("a link");
    (scratch, root)
}

fn mount(volume: Option<&str>, source: PathBuf) -> ForeignMount {
    ForeignMount {
        container_id: ContainerId("c0ffee".to_owned()),
        container: "shop-db-1".to_owned(),
        volume: volume.map(str::to_owned),
        source,
        has_plugin: false,
    }
}

/// The name also stands for its cgroup.
fn process(name: &str, file: &Path, mode: OpenMode) -> Process {
    Process {
        id: 7,
        name: name.to_owned(),
        cgroups: format!("0::/{name}"),
        is_in_container: name == "podman",
        files: [(Mounts::read().locate(file), mode)].into(),
    }
}

fn on_host(path: &Path) -> Place {
    Place::OnHost(HostStorage::Bind(path.display().to_string()))
}

/// Returns the letters of the purposes for which a writer counts.
fn blocked(writers: &Writers, place: &Place) -> String {
    let found = PURPOSES
        .iter()
        .filter(|(purpose, _)| writers.find("db", Some(place), *purpose).is_some());
    found.map(|(_, letter)| letter).collect()
}

#[test]
fn a_container_is_found_by_name_path_link_and_part() {
    let (_scratch, root) = scratch();
    for (volume, source, wanted) in [
        (Some("db"), "elsewhere", "tbrp"),
        (Some("other"), "elsewhere", ""),
        (None, "data", "tbrp"),
        (None, "link", "tbrp"),
        (None, "link/part", "tbrp"),
        (None, "database", ""),
        (None, "", ""),
    ] {
        let writers = Writers::new(&[mount(volume, root.join(source))], &[], Vec::new());
        for place in [
            Place::OfEngine(root.join("data")),
            on_host(&root.join("link")),
        ] {
            assert_eq!(blocked(&writers, &place), wanted, "{volume:?} {source}");
        }
    }
}

#[test]
fn an_open_file_counts_by_its_mode_its_process_and_its_place() {
    use OpenMode::{Mount, ReadWrite, WorkingDirectory, WriteOnly};
    let (_scratch, root) = scratch();
    let tasks = [(ContainerId("beef".to_owned()), "files".to_owned())];
    for (name, file, mode, of_engine, of_path) in [
        ("postgres", "data/part/rows", ReadWrite, "tbr", "tbr"),
        ("postgres", "database/rows", ReadWrite, "", ""),
        ("nginx", "data/log", WriteOnly, "tbr", "r"),
        ("vim", "data/.app.yaml.swp", ReadWrite, "tbr", "r"),
        ("editor", "data/.app.yaml.swp", ReadWrite, "tbr", "r"),
        ("rsync", "data/.rows.UMMJQS", ReadWrite, "tbr", "r"),
        ("bash", "data", WorkingDirectory, "", ""),
        ("redis-server", "data", WorkingDirectory, "tbr", "tbr"),
        ("dockerd", "data", Mount, "", ""),
        ("podman", "data/part", Mount, "tbr", "tbr"),
        ("beef", "data", Mount, "tbr", "tbr"),
        ("c0ffee", "data/log", WriteOnly, "tbr", "tbr"),
        ("c0ffee", "data", WorkingDirectory, "tbr", "tbr"),
        ("c0ffee", "", WorkingDirectory, "", ""),
    ] {
        let processes = vec![process(name, &root.join(file), mode)];
        let writers = Writers::new(&[mount(None, root.clone())], &tasks, processes);
        let data = root.join("data");
        let found =
            [Place::OfEngine(data.clone()), on_host(&data)].map(|it| blocked(&writers, &it));
        assert_eq!(found, [of_engine, of_path], "{name} {file}");
    }
}

/// Returns the purposes for which the kernel of a host with these files counts: at a volume, and at a path.
fn blocked_by_kernel(root: &Path, files: &[(&str, String)]) -> [String; 2] {
    let host = tempfile::tempdir().expect("a directory");
    for (name, content) in files {
        let file = host.path().join(name);
        fs::create_dir_all(file.with_file_name("")).expect("a directory");
        fs::write(file, content).expect("a file");
    }
    let writers = Writers::new(&[], &[], Vec::new()).with_kernel(host.path());
    let data = root.join("data");
    [Place::OfEngine(data.clone()), on_host(&data)].map(|it| blocked(&writers, &it))
}

fn export(root: &Path, directory: &str, mode: &str) -> (&'static str, String) {
    let line = format!("{}\t*({mode},sync)\n", root.join(directory).display());
    ("var/lib/nfs/etab", line)
}

#[test]
fn a_client_of_nfs_4_counts_by_its_open_file() {
    let (_scratch, root) = scratch();
    let device = Mounts::read().locate(&root).device().expect("a mount");
    for (exported, file, access, wanted) in [
        ("", "data/part/rows", "rw", ["tbr", "tbr"]),
        ("data/part", "data/part/rows", "rw", ["tbr", "tbr"]),
        ("data", "data/log", "-w", ["tbr", "r"]),
        ("data", "data/log", "r-", ["", ""]),
        ("", "database/rows", "rw", ["", ""]),
    ] {
        fs::write(root.join(file), "").expect("a file");
        let inode = root.join(file).metadata().expect("a file").ino();
        let state = format!(
            "- 0x01: {{ type: open, access: {access}, deny: --, superblock: \"{:02x}:{:02x}:{inode}\" }}\n",
            major(device),
            minor(device)
        );
        let states = ("proc/fs/nfsd/clients/3/states", state);
        for (status, wanted) in [("confirmed", wanted), ("courtesy", [""; 2])] {
            let info = ("proc/fs/nfsd/clients/3/info", format!("status: {status}\n"));
            let files = [export(&root, exported, "rw"), states.clone(), info];
            let found = blocked_by_kernel(&root, &files);
            assert_eq!(found, wanted, "{exported} {file} {access} {status}");
        }
    }
}

#[test]
fn a_client_of_nfs_3_counts_by_its_mount() {
    let (_scratch, root) = scratch();
    for (exported, mode, mounted, count, writes, wanted) in [
        ("", "rw", "", 1, 5, "tbr"),
        ("", "rw", "data/part", 1, 5, "tbr"),
        ("data", "rw", "", 1, 5, "tbr"),
        ("", "rw", "database", 1, 5, ""),
        ("database", "rw", "", 1, 5, ""),
        ("", "ro", "data", 1, 5, ""),
        ("", "rw", "data", 0, 5, ""),
        ("", "rw", "data", 1, 0, ""),
    ] {
        let client = format!("fd00;;1:{}:0x{count:08x}\n", root.join(mounted).display());
        let counters = format!("io 1 1\nproc3 22 1 1 1 1 1 1 1 {writes} 1 1\n");
        let files = [
            export(&root, exported, mode),
            ("var/lib/nfs/rmtab", client),
            ("proc/1/net/rpc/nfsd", counters),
        ];
        let found = blocked_by_kernel(&root, &files);
        assert_eq!(
            found, [wanted; 2],
            "{exported} {mode} {mounted} {count} {writes}"
        );
    }
}

#[test]
fn a_writable_loop_device_counts_by_its_file() {
    let (_scratch, root) = scratch();
    for (file, read_only, wanted) in [("data/a", 0, "tbr"), ("data/a", 1, ""), ("a", 0, "")] {
        let file = format!("{}\n", root.join(file).display());
        let files = [
            ("sys/block/loop3/loop/backing_file", file),
            ("sys/block/loop3/ro", format!("{read_only}\n")),
        ];
        assert_eq!(blocked_by_kernel(&root, &files), [wanted; 2], "{files:?}");
    }
}

#[test]
fn a_storage_target_counts_by_its_file() {
    let (_scratch, root) = scratch();
    let namespace = "sys/kernel/config/nvmet/subsystems/a/namespaces/1";
    let [device_path, enable] = ["device_path", "enable"].map(|it| format!("{namespace}/{it}"));
    for (file, wanted) in [("data/a  Size: 1", "tbr"), ("link/a", "tbr"), ("a", "")] {
        let file = root.join(file).display().to_string();
        let info = format!(
            "Status: ACTIVATED\n        TCM FILEIO ID: 0        File: {file}  Size: 4096  Mode: O_DSYNC Async: 0\n"
        );
        let files = [("sys/kernel/config/target/core/fileio_0/a/info", info)];
        assert_eq!(blocked_by_kernel(&root, &files), [wanted; 2], "{file}");
        for (enabled, wanted) in [("1\n", wanted), ("0\n", "")] {
            let files = [
                (device_path.as_str(), format!("{file}\n")),
                (enable.as_str(), enabled.to_owned()),
            ];
            assert_eq!(blocked_by_kernel(&root, &files), [wanted; 2], "{files:?}");
        }
    }
}

#[test]
fn a_writable_share_of_ksmbd_counts_while_it_has_a_client() {
    let (_scratch, root) = scratch();
    for (shared, thread, command, wanted) in [
        ("", "ksmbd:49152", "ksmbd.mountd", "tbr"),
        ("link/part", "ksmbd:10.0.0.2", "ksmbd.mountd", "tbr"),
        ("database", "ksmbd:49152", "ksmbd.mountd", ""),
        ("data", "ksmbd-eth0", "ksmbd.mountd", ""),
        // The shares are unknown.
        ("database", "ksmbd:49152", "ksmbd.mountd\0-C/gone", "tbr"),
        ("database", "ksmbd:49152", "ksmbd.adduser", "tbr"),
    ] {
        let path = root.join(shared).display().to_string();
        let files = [
            ("sys/module/ksmbd/refcnt", String::new()),
            ("proc/7/comm", format!("{thread}\n")),
            ("proc/8/comm", "ksmbd.mountd\n".to_owned()),
            ("proc/8/cmdline", format!("{command}\0")),
            (
                "proc/8/root/etc/ksmbd/smb.conf",
                format!("[a]\npath = {path}\nread only = no\n"),
            ),
        ];
        assert_eq!(blocked_by_kernel(&root, &files), [wanted; 2], "{files:?}");
    }
}

#[test]
fn a_task_that_reaches_the_files_of_others_waits_only_for_the_same_mount() {
    let (volumes, log) = (Path::new("/var/lib/docker/volumes"), Path::new("/var/log"));
    let journal = process("", &log.join("journal/system"), OpenMode::ReadWrite);
    let other = mount(Some("other"), volumes.join("other/_data"));
    let containers = Path::new("/var/lib/docker/containers");
    let hosts = process("podman", &containers.join("beef/hosts"), OpenMode::Mount);
    let writers = Writers::new(&[other], &[], vec![journal, hosts]);
    assert_eq!(blocked(&writers, &on_host(containers)), "br");
    assert_eq!(blocked(&writers, &on_host(log)), "br");
    assert_eq!(blocked(&writers, &on_host(&log.join("journal"))), "br");
    assert_eq!(blocked(&writers, &on_host(volumes)), "brp");
    assert_eq!(blocked(&writers, &on_host(&volumes.join("other"))), "tbrp");
    let writers = Writers::new(&[mount(None, log.to_owned())], &[], Vec::new());
    assert_eq!(blocked(&writers, &on_host(log)), "tbrp");
}

#[test]
fn a_real_process_is_found_while_it_has_a_file_open_for_writing() {
    let (_scratch, root) = scratch();
    fs::write(root.join("data/rows"), "").expect("a file");
    let place = on_host(&root.join("data"));
    for (script, wanted) in [
        ("exec 3<>link/rows", "tbr"),
        ("exec 3>>data/part/log", "r"),
        ("exec 3<>\"data/$(printf '\\377 x')\"", "tbr"),
        ("exec 3<data/rows", ""),
        ("exec 3<>'data/a (deleted)'", "tbr"),
        ("exec 3<>database/rows; cd data", ""),
    ] {
        let mut child = Command::new("sh")
            .args(["-c", &format!("{script}; echo; read line")])
            .current_dir(&root)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("a shell");
        let mut output = BufReader::new(child.stdout.take().expect("a pipe"));
        output.read_line(&mut String::new()).expect("it is ready");
        let writers = Writers::new(&[], &[], open_files::scan(|_| false));
        let ignored = Writers::new(&[], &[], open_files::scan(|_| true));
        let shell = Writer::Foreign(ForeignWriter::new("sh", Some(child.id())));
        child.wait().expect("it exits with its input");

        assert_eq!(blocked(&writers, &place), wanted, "{script}");
        assert_eq!(blocked(&ignored, &place), "");
        let found = writers.find("db", Some(&place), Purpose::Replacement);
        assert_eq!(found, (!wanted.is_empty()).then_some(&shell));
    }
}
